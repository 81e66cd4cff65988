//! C11: replicas that have no room for a write.

use super::*;

struct Writing {
    write: DrivenWrite,
    /// The other replicas of the key.
    replicas: Vec<NodeId>,
    now: Now,
}

impl Writing {
    /// Starts a write that is queued here and sent to the two other replicas.
    fn begin(w: u8) -> Self {
        let (view, _, replicas) = views(0);
        let (write, _) = put(&view, w, client());
        let mut begun = Self { write, replicas: replicas[1..].to_vec(), now: Now::ZERO };
        let actions = begun.on_event(Event::Updated(Ok(updated())));
        assert_eq!(sent_to(&actions), begun.replicas);
        begun
    }

    fn on_event(&mut self, event: Event) -> Actions {
        self.write.on_event(event, self.now)
    }

    fn merged(&mut self, replica: usize) -> Actions {
        self.on_event(reply(self.replicas[replica], ReplicaReply::Merged))
    }

    fn is_busy(&mut self, replica: usize) -> Actions {
        self.on_event(reply(self.replicas[replica], ReplicaReply::Refused(Refusal::Busy)))
    }

    /// Advances the time to the requested wake-up, and wakes the state machine.
    fn wake(&mut self, asked: &Actions) -> Actions {
        self.now = wakes_at(asked).expect("a wake-up was requested");
        self.on_event(Event::Wake)
    }
}

fn sent_to(actions: &Actions) -> Vec<NodeId> {
    merges(actions).into_iter().map(|(to, _)| to).collect()
}

fn hints(actions: &Actions) -> Vec<NodeId> {
    actions.iter().filter_map(|a| if let Action::HintHere { target, .. } = a { Some(*target) } else { None }).collect()
}

#[test]
fn one_that_w_needs_is_asked_again_until_it_has_room() {
    let mut writing = Writing::begin(3);
    writing.on_event(Event::Durable(Ok(())));
    assert_eq!(write_answer(&writing.merged(0)), None);
    let mut asked = Actions::new();
    let mut pauses = Vec::new();
    for _ in 0..6 {
        let (before, refused) = (writing.now, writing.is_busy(1));
        assert_eq!(write_answer(&refused), None, "W can still be met");
        asked = writing.wake(&refused);
        pauses.push((writing.now - before).as_millis());
        assert_eq!(sent_to(&asked), [writing.replicas[1]]);
    }
    assert_eq!(pauses, [20, 40, 80, 160, 320, 320]);
    assert_eq!(write_answer(&asked), None);
    let acks = write_answer(&writing.merged(1)).unwrap().unwrap().acks;
    assert_eq!((acks, writing.write.is_finished()), (3, true));
}

#[test]
fn one_that_w_does_not_need_gets_a_hint() {
    let mut writing = Writing::begin(2);
    writing.on_event(Event::Durable(Ok(())));
    let refused = writing.is_busy(0);
    assert_eq!(write_answer(&writing.merged(1)).unwrap().unwrap().acks, 2);

    let woken = writing.wake(&refused);
    assert_eq!((sent_to(&woken), hints(&woken)), (Vec::new(), vec![writing.replicas[0]]));

    writing.on_event(Event::Hinted(Ok(())));
    assert!(writing.write.is_finished());
}

#[test]
fn it_saves_the_write_if_the_other_replica_then_fails_or_hangs() {
    for failure in [None, Some(Err(ReplicaError::Lost)), Some(Ok(ReplicaReply::Refused(Refusal::LowDisk)))] {
        let mut writing = Writing::begin(2);
        writing.on_event(Event::Durable(Ok(())));
        let refused = writing.is_busy(0);

        if let Some(result) = failure {
            let failed = writing.on_event(Event::Reply { from: writing.replicas[1], result });
            assert_eq!(write_answer(&failed), None);
        }

        assert_eq!(sent_to(&writing.wake(&refused)), [writing.replicas[0]]);
        assert_eq!(write_answer(&writing.merged(0)).unwrap().unwrap().acks, 2);
    }
}

#[test]
fn of_two_that_have_no_room_either_is_enough() {
    for first_with_room in [0, 1] {
        let mut writing = Writing::begin(2);
        writing.on_event(Event::Durable(Ok(())));
        writing.is_busy(0);
        let refused = writing.is_busy(1);
        assert_eq!((write_answer(&refused), hints(&refused)), (None, Vec::new()));

        assert_eq!(sent_to(&writing.wake(&refused)), writing.replicas);
        assert_eq!(write_answer(&writing.merged(first_with_room)).unwrap().unwrap().acks, 2);
    }
}

#[test]
fn when_time_is_over_it_has_missed_the_write() {
    let mut writing = Writing::begin(3);
    writing.on_event(Event::Durable(Ok(())));
    writing.merged(0);
    writing.is_busy(1);
    writing.now = DEADLINE;
    let ended = writing.on_event(Event::Wake);
    assert!(matches!(write_answer(&ended), Some(Err(Failure::TimedOut { required: 3, acked: 2, .. }))));
    assert_eq!(hints(&ended), [writing.replicas[1]]);
    writing.on_event(Event::Hinted(Ok(())));
    assert!(writing.write.is_finished());
}

/// The disk failed in the second round of a blind write. The replica that had no room gets the version of that round, because
/// its acknowledgement counts for it.
#[test]
fn after_a_failed_second_round_it_gets_the_last_version() {
    let mut writing = Writing::begin(2);
    writing.on_event(Event::Durable(Ok(())));
    let kept: CausalContext = [Dot { actor: ActorId(9), counter: 9 }].into_iter().collect();
    let concurrent =
        ReplicaReply::MergedConcurrent(Box::new(ConcurrentValues { dots: kept, values: 1, document: None }));
    writing.on_event(reply(writing.replicas[0], concurrent));
    let second = Updated { object: written(&Object::default(), 1, 2).encode(), ..updated() };
    writing.on_event(Event::Updated(Ok(second)));
    writing.on_event(Event::Durable(Err(EngineError::Write("gone".into()))));
    // The first reply of this replica belongs to the first round.
    writing.merged(1);
    let refused = writing.is_busy(1);
    let sent = merges(&writing.wake(&refused));
    assert!(sent.len() == 1 && sent[0].1 == written(&Object::default(), 1, 2), "{sent:?}");
}

#[test]
fn of_a_write_that_failed_here_it_hears_nothing() {
    let mut writing = Writing::begin(3);
    writing.merged(0);
    let refused = writing.is_busy(1);
    let failed = writing.on_event(Event::Durable(Err(EngineError::Write("gone".into()))));
    assert!(write_answer(&failed).unwrap().is_err());
    let woken = writing.wake(&refused);
    assert_eq!((sent_to(&woken), hints(&woken)), (Vec::new(), Vec::new()));
    assert!(writing.write.is_finished());
}

fn busy(replica: NodeId) -> Event {
    reply(replica, ReplicaReply::Refused(Refusal::Busy))
}

#[test]
fn a_read_asks_a_busy_replica_again_until_its_deadline() {
    let (_, view, replicas) = views(0);
    let (mut read, _) = get(&view, 3, None);
    read.on_event(value(replicas[0], ReplicaValue::Missing), ms(1));
    read.on_event(value(replicas[1], ReplicaValue::Missing), ms(1));
    let (mut now, mut asked) = (ms(100), 0);
    read.on_event(Event::Wake, now);
    let failure = loop {
        if let Some(answer) = read_answer(&read.on_event(busy(replicas[2]), now)) {
            break answer.unwrap_err();
        }
        assert!(sends(&read.on_event(Event::Wake, now + ms(99))).is_empty());
        now += ms(100);
        asked += sends(&read.on_event(Event::Wake, now)).len();
    };
    assert_eq!((asked, now), (48, ms(4_900)));
    assert_eq!(failure, Failure::Unavailable { required: 3, acked: 2, n: 3, outcome: Outcome::NotApplied });
}

#[test]
fn a_read_does_not_wait_for_a_busy_replica_that_cannot_help() {
    let (_, view, replicas) = views(0);
    let (mut read, _) = get(&view, 3, None);
    assert_eq!(read_answer(&read.on_event(busy(replicas[0]), ms(1))), None);
    let actions = read.on_event(Event::Reply { from: replicas[1], result: Err(ReplicaError::Lost) }, ms(2));
    assert!(matches!(read_answer(&actions), Some(Err(Failure::Unavailable { .. }))));
}

#[test]
fn a_read_waits_for_the_busy_replica_that_has_what_the_client_has_seen() {
    let (_, view, replicas) = views(0);
    let object = written(&Object::default(), 1, 1);
    let (mut read, _) = get(&view, 1, Some(object.context.clone()));
    read.on_event(value(replicas[0], ReplicaValue::Missing), ms(1));
    read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2));
    assert_eq!(read_answer(&read.on_event(busy(replicas[2]), ms(3))), None);
    assert_eq!(reads(&read.on_event(Event::Wake, ms(103)), ReplyContent::Object), [replicas[2]]);
    let actions = read.on_event(value(replicas[2], ReplicaValue::Object(object.encode())), ms(104));
    assert_eq!(read_answer(&actions).unwrap().unwrap().object, Box::new(object));
}

/// Lets the disk of this node be too slow, and the two other replicas be unreachable. Returns the last actions.
fn refused_everywhere(write: &mut DrivenWrite, replicas: &[NodeId], now: Now) -> Actions {
    write.on_event(Event::Updated(Err(StoreError::GivenUp)), now);
    write.on_event(Event::Reply { from: replicas[1], result: Err(ReplicaError::NotSent) }, now);
    write.on_event(Event::Reply { from: replicas[2], result: Err(ReplicaError::NotSent) }, now)
}

fn updates_here(actions: &Actions) -> bool {
    actions.iter().any(|action| matches!(action, Action::UpdateHere { .. }))
}

#[test]
fn a_write_begins_again_only_while_its_client_certainly_waits() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    assert_eq!(wakes_at(&refused_everywhere(&mut write, &replicas, ms(200))), Some(ms(300)));
    assert!(updates_here(&write.on_event(Event::Wake, ms(300))));
    let actions = refused_everywhere(&mut write, &replicas, ms(1_900));
    assert_eq!(write_answer(&actions), unavailable(0, Outcome::NotApplied));

    let (mut write, _) = put(&view, 2, client());
    refused_everywhere(&mut write, &replicas, ms(200));
    write.abandon();
    let actions = write.on_event(Event::Wake, ms(300));
    assert!(!updates_here(&actions) && write.is_finished(), "{actions:?}");
}

#[test]
fn a_write_waits_for_the_fence_of_its_bucket_and_goes_on_with_the_new_n() {
    let (view, _, replicas) = views(0);
    let fenced = || Event::Updated(Err(StoreError::OtherGeneration));
    let (mut forwarded, _) = put(&view, 2, Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE });
    let refusal = write_answer(&forwarded.on_event(fenced(), ms(1))).unwrap();

    let (mut write, _) = put(&view, 2, client());
    write.on_event(fenced(), ms(1));
    write.on_event(reply(replicas[1], ReplicaReply::Forwarded(refusal.clone())), ms(2));
    let actions = write.on_event(reply(replicas[2], ReplicaReply::Forwarded(refusal)), ms(3));
    assert_eq!((write_answer(&actions), wakes_at(&actions)), (None, Some(ms(103))));
    assert!(updates_here(&write.on_event(Event::Wake, ms(103))));

    let one = ReplicationFactor::new(1).unwrap().into();
    let actions = write.on_event(Event::OtherN(one), ms(104));
    assert!(actions.iter().any(|action| matches!(action, Action::UpdateHere { n, .. } if *n == one)), "{actions:?}");
    assert_eq!(sent_to(&write.on_event(Event::Updated(Ok(updated())), ms(105))), []);
    let answer = write_answer(&write.on_event(Event::Durable(Ok(())), ms(106))).unwrap().unwrap();
    assert_eq!((answer.acks, answer.n), (1, 1));
}
