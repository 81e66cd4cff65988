//! The extra lines of a wide batch, which hold no large old value.

use super::*;

fn extra(view: &Arc<View>, quorum: QuorumKind) -> (DrivenWrite, Actions) {
    let mut request = write_request(2, quorum, client());
    (request.change.metadata.write_id, request.change.attempt.is_extra) = (1 << 63, true);
    DrivenWrite::start(request, view)
}

/// The read of such a line, which has asked this node and the second replica.
fn begun_read() -> Box<Read> {
    let (view, _, replicas) = views(0);
    let Some(Action::CatchUp(_, mut read)) = extra(&view, QuorumKind::Strict).1.pop() else { panic!() };
    let actions = read.begin(|node| Some(ms(if node == replicas[1] { 1 } else { 50 })), Now::ZERO);
    assert_eq!(reads(&actions, ReplyContent::Digest), [replicas[1]]);
    read
}

fn of_size(bytes: usize) -> Object {
    let (dot, value) = (Dot { actor: ActorId(1), counter: 1 }, Some(vec![0; bytes].into()));
    let mut object = Object::default();
    object.update(&CausalContext::default(), Sibling { dot, value, metadata: Metadata::default() });
    object
}

#[test]
fn a_read_takes_a_small_object_on_which_the_replicas_agree() {
    let (mut read, object) = (begun_read(), of_size(10_000));
    read.on_event(Event::ReadHere(StoredKey::Found(object.encode())), ms(1));
    let actions = read.on_event(value(views(0).2[1], digest(&object)), ms(1));
    assert_eq!(*read_answer(&actions).unwrap().unwrap().object, object);
}

#[test]
fn a_read_gives_up_a_large_object_at_once() {
    let (mut read, object) = (begun_read(), of_size(20_000));
    let actions = read.on_event(Event::ReadHere(StoredKey::Found(object.encode())), ms(1));
    assert_eq!(read_answer(&actions).unwrap().unwrap_err(), Failure::Busy);
    assert!(read.on_event(value(views(0).2[1], digest(&object)), ms(1)).is_empty() && read.is_finished());
}

#[test]
fn a_read_fetches_no_object_whose_size_it_does_not_know() {
    let mut read = begun_read();
    read.on_event(Event::ReadHere(StoredKey::Missing), ms(1));
    let hedged = read.on_event(Event::Wake, ms(300));
    assert_eq!(
        (reads(&hedged, ReplyContent::Digest), reads(&hedged, ReplyContent::Object)),
        (vec![views(0).2[2]], vec![])
    );
    let actions = read.on_event(value(views(0).2[1], digest(&of_size(1))), ms(301));
    assert_eq!((read_answer(&actions).unwrap().unwrap_err(), sends(&actions).len()), (Failure::Busy, 0));
}

#[test]
fn a_line_whose_read_is_turned_away_writes_nothing() {
    for quorum in [QuorumKind::Strict, QuorumKind::Sloppy] {
        let (mut write, _) = extra(&views(0).0, quorum);
        let actions = write.on_event(Event::CaughtUp(Box::new(Err(Failure::Busy))), ms(1));
        assert_eq!((change_here(&actions).is_some(), write_answer(&actions)), (false, Some(Err(Failure::Busy))));
    }
}

#[test]
fn a_line_that_one_replica_turns_away_goes_to_no_other() {
    let (_, view, replicas) = views(0);
    let (mut write, actions) = extra(&view, QuorumKind::Strict);
    assert!(forwards(&actions)[0].1.change.attempt.is_extra);
    let actions = write.on_event(reply(replicas[0], ReplicaReply::Forwarded(Err(Failure::Busy))), ms(1));
    assert_eq!((forwards(&actions).len(), write_answer(&actions)), (0, Some(Err(Failure::Busy))));
}

/// A refusal would leave the line with an unknown outcome, and then it gets no second turn.
#[test]
fn the_attempt_after_a_silence_is_an_ordinary_one() {
    let (_, view, replicas) = views(0);
    let (mut write, _) = extra(&view, QuorumKind::Strict);
    assert!(!forwards(&write.on_event(Event::Wake, ms(400)))[0].1.change.attempt.is_extra);
    let refused = write.on_event(reply(replicas[0], ReplicaReply::Forwarded(Err(Failure::Busy))), ms(410));
    assert_eq!(write_answer(&refused), None);
    let actions = write.on_event(reply(replicas[1], ReplicaReply::Forwarded(Ok(success()))), ms(900));
    assert_eq!(write_answer(&actions), Some(Ok(success())));
}
