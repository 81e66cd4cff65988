//! C19: writes with `local-quorum` in two regions.

use rondo_coordinator::{Bucket, Conditions, Visibility};
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, Topology, TopologyMember};

use super::*;

/// Each region has three replicas of the key, and then one other node.
struct Regions {
    topology: Arc<Topology>,
    eu: Vec<NodeId>,
    us: Vec<NodeId>,
}

fn six() -> ReplicationFactor {
    ReplicationFactor::new(6).unwrap()
}

impl Regions {
    fn new() -> Self {
        Self::named(["eu", "us"])
    }

    fn named(names: [&str; 2]) -> Self {
        let member = |id: u128| {
            let zone = format!("{}/z{id}", names[id as usize % 2]);
            TopologyMember { id: NodeId(id), name: id.to_string(), zone, weight: 1, role: Role::Normal }
        };
        let topology = Arc::new(bootstrapped((0..8).map(member).collect(), PartitionCount::new(8).unwrap(), six()));
        let view = View::new(NodeId(0), topology.clone(), |_| Liveness::Up);
        let nodes = view.replicas(key().token(), six()).iter().copied().chain(view.fallbacks(key().token(), six()));
        let (eu, us) = nodes.partition(|node| node.0 % 2 == 0);
        Self { topology, eu, us }
    }

    fn view(&self, this: NodeId, down: &[NodeId]) -> Arc<View> {
        let liveness = |node| if down.contains(&node) { Liveness::Down } else { Liveness::Up };
        Arc::new(View::new(this, self.topology.clone(), liveness))
    }
}

fn start(view: &Arc<View>, change: impl FnOnce(&mut WriteRequest)) -> (DrivenWrite, Actions) {
    let mut request = WriteRequest {
        n: six().into(),
        w: ConsistencyLevel::LocalQuorum,
        ..write_request(1, QuorumKind::Strict, client())
    };
    change(&mut request);
    DrivenWrite::start(request, view)
}

/// Answers the read before the write. Returns the other replicas that it has asked, and what the store gets then.
fn catch_up(write: &mut DrivenWrite, mut actions: Actions) -> (Vec<NodeId>, Change) {
    let Some(Action::CatchUp(_, mut read)) = actions.pop() else { panic!("no read in {actions:?}") };
    let asked = sends(&read.begin(|_| None, Now::ZERO)).into_iter().map(|(to, _)| to).collect();
    let answer = voted(Object::default(), 2, 6);
    let mut actions = write.on_read(Event::CaughtUp(Box::new(Ok(answer))), ms(1));
    let Some(Action::UpdateHere { change, .. }) = actions.pop() else { panic!("no update in {actions:?}") };
    (asked, *change)
}

#[test]
fn a_far_judge_reads_and_waits_for_the_region_of_the_client() {
    let regions @ Regions { eu, us, .. } = &Regions::new();
    // The judge does not know the second node yet.
    for forwarder in [us[3], NodeId(99)] {
        let (mut write, actions) = start(&regions.view(eu[0], &[]), |request| {
            request.origin = Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE };
            (request.change.condition, request.locality.forwarded_by) = (Some(Condition::Absent), Some(forwarder));
        });
        let (asked, change) = catch_up(&mut write, actions);
        assert_eq!((asked.iter().filter(|node| us.contains(node)).count(), change.findings.is_local), (2, false));
        write.on_event(Event::Updated(Ok(updated())), ms(2));
        write.on_event(Event::Durable(Ok(())), ms(3));
        let succeeds =
            |from| matches!(write_answer(&write.on_event(reply(from, ReplicaReply::Merged), ms(4))), Some(Ok(_)));
        assert_eq!([eu[1], eu[2], us[0], us[1]].map(succeeds), [false, false, false, true]);
    }
}

#[test]
fn only_a_global_condition_leaves_the_region() {
    let regions @ Regions { eu, us, .. } = &Regions::new();
    let coordinator = |condition, conditions, down| {
        let change = |it: &mut WriteRequest| (it.change.condition, it.locality.conditions) = (condition, conditions);
        forwards(&start(&regions.view(us[3], down), change).1).pop().map(|(to, write)| (to, write.is_local))
    };
    assert_eq!(coordinator(Some(Condition::Absent), Conditions::Global, &[]), Some((eu[0], false)));
    assert_eq!(coordinator(Some(Condition::Absent), Conditions::Regional, &[]), Some((us[0], true)));
    assert_eq!(coordinator(None, Conditions::Global, &us[..1]), Some((us[1], true)));
    assert_eq!(coordinator(None, Conditions::Global, &us[..3]), None);
}

#[test]
fn a_write_with_a_key_reads_its_region_and_the_store_is_told_so() {
    let regions @ Regions { us, .. } = &Regions::new();
    let (mut write, actions) = start(&regions.view(us[0], &[]), |request| request.change.metadata.write_id = u64::MAX);
    let (asked, Change { findings, metadata, .. }) = catch_up(&mut write, actions);
    assert_eq!((&asked[..], findings.is_local), (&us[1..3], true));
    assert_eq!((metadata.is_overwrite, metadata.site), (true, Some(Metadata::mark_of("us"))));
    let actions = write.on_event(Event::Updated(Err(StoreError::Behind(CausalContext::default()))), ms(1));
    let (asked, change) = catch_up(&mut write, actions);
    assert_eq!((asked.len(), change.findings.is_local), (5, false), "a key that is full needs all regions");
}

#[test]
fn a_local_overwrite_is_not_marked_if_another_site_has_the_same_mark() {
    assert_eq!(Metadata::mark_of("r29165"), Metadata::mark_of("r83413"));
    for (other, is_marked) in [("r83413", false), ("r83414", true)] {
        let regions @ Regions { us, .. } = &Regions::named([other, "r29165"]);
        let (_, actions) = start(&regions.view(us[0], &[]), |_| {});
        assert_eq!(change_here(&actions).unwrap().metadata.is_overwrite, is_marked, "beside {other}");
    }
}

/// A mark without its site would hide the overwrites of the other region, which this write has not seen.
#[test]
fn a_local_overwrite_is_not_marked_before_the_version_that_knows_sites() {
    let regions @ Regions { us, .. } = &Regions::new();
    let (_, actions) = start(&at_version(&regions.view(us[0], &[]), ClusterVersion::OVERWRITES), |_| {});
    let metadata = &change_here(&actions).unwrap().metadata;
    assert_eq!((metadata.is_overwrite, metadata.site), (false, None));
}

#[test]
fn a_fallback_is_in_the_region_of_its_replica_and_only_for_one_that_counts() {
    let regions @ Regions { eu, us, .. } = &Regions::new();
    for own in [eu, us] {
        let (mut write, _) = start(&regions.view(own[0], &[eu[1], us[1]]), |it| it.quorum = QuorumKind::Sloppy);
        let sent = sends(&write.on_event(Event::Updated(Ok(updated())), ms(1)));
        let hint =
            |(to, request)| if let ReplicaRequest::Hint { target, .. } = request { Some((to, target)) } else { None };
        assert_eq!(Vec::from_iter(sent.into_iter().filter_map(hint)), [(own[3], own[1])]);
    }
}

#[test]
fn a_watch_waits_only_for_the_reads_of_its_region() {
    let regions @ Regions { eu, us, .. } = &Regions::new();
    let bucket = Bucket { n: six(), r: ConsistencyLevel::LocalQuorum, ..Bucket::default() };
    let seen_by = |node| Visibility::of(&regions.view(node, &[]), &bucket, &key(), &us[..2]);
    assert_eq!([us[3], eu[3]].map(seen_by), [Visibility::Everywhere, Visibility::Partial]);
}
