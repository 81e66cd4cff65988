//! The listing state machine against a model: replicas miss rows, are damaged or distrusted, are down or hang, and send
//! pages of a few rows.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{
    ConsistencyLevel, CoordinatorOptions, Failure, List, ListAction, ListActions, ListAnswer, ListEvent, ListQuery,
    ListRequest, Now, QuorumKind, ReplyContent,
};
use rondo_ring::topology::{Change, IncomingReplica, PartitionCopied, TopologyFacts};
use rondo_ring::{
    Layout, Liveness, Member, NodeId, PartitionCount, PartitionId, PartitionSet, Random, ReplicationFactor, Token,
    TopologyMember, View,
};
use rondo_storage::engine::Order;
use rondo_storage::store::{ListPage, Listed, Selection, Store};
use rondo_storage::versions::intent::{Intent, IntentEffect, Lock, Role};
use rondo_storage::versions::{ActorId, CausalContext, Conflict, Dot, Metadata, Object, Receipt, Round, Sibling};

use crate::clusters::{at_version, bootstrapped, view_of};

mod groups;
mod searches;
mod selections;

const DEADLINE: Now = Duration::from_secs(5);
const NOW_US: u64 = 1_000;
const BUCKET: &str = "fruit";

fn view(nodes: u128, this: u128, down: Option<NodeId>) -> Arc<View> {
    let members = (1..=nodes).map(|i| Member { id: NodeId(i), zone: "z".into(), weight: 1 }).collect();
    let n = ReplicationFactor::new(3).unwrap();
    let layout = Arc::new(Layout::bootstrap(members, PartitionCount::new(16).unwrap(), n).unwrap());
    let liveness = |node| if Some(node) == down { Liveness::Down } else { Liveness::Up };
    view_of(NodeId(this), layout, liveness)
}

fn write(object: &mut Object, context: &CausalContext, dot: u64, value: Option<usize>, expires_us: u64) {
    let value = value.map(|bytes| Bytes::from(vec![b'v'; bytes]));
    let metadata = Metadata { modified_us: dot, expires_us, ..Metadata::default() };
    object.update(context, Sibling { dot: Dot { actor: ActorId(dot % 5), counter: dot }, value, metadata });
}

/// What every replica holds, and what a listing must show.
#[derive(Default)]
struct World {
    replicas: BTreeMap<NodeId, BTreeMap<String, Object>>,
    merged: BTreeMap<String, Object>,
    /// Real stores, which take the place of `replicas`.
    stores: BTreeMap<NodeId, Store>,
    damaged: BTreeSet<(NodeId, String)>,
    distrusted: BTreeSet<(NodeId, PartitionId)>,
    /// A node that returns no page.
    broken: Option<NodeId>,
    /// A node that does not answer.
    hung: Option<NodeId>,
    /// All nodes refuse pages that were planned with an older view.
    newest: Option<Arc<View>>,
    /// The number of pages that were requested.
    pages: Cell<usize>,
    /// The number of rows that were sent.
    rows: Cell<usize>,
}

impl World {
    /// Writes each key a few times. Each write reaches two or three of its three replicas.
    fn random(dice: &mut Random, view: &View, keys: usize) -> Self {
        let mut world = Self::default();
        let n = ReplicationFactor::new(3).unwrap();
        let mut dot = 1;
        for number in 0..keys {
            let key = format!("{}{}", ["a", "b", "ba", "bé", "c"][dice.index(5)], number * 7 % 101);
            let replicas = view.replicas(Token::of(BUCKET.as_bytes(), key.as_bytes()), n).to_vec();
            for _ in 0..=dice.index(3) {
                let missing = dice.index(5);
                let base =
                    world.replicas.entry(replicas[dice.index(3)]).or_default().get(&key).cloned().unwrap_or_default();
                let mut object = base;
                let seen = if dice.index(3) == 0 { CausalContext::default() } else { object.context.clone() };
                let value = (dice.index(4) > 0).then(|| dice.index(50));
                let expires_us = [0, NOW_US, NOW_US + 1][dice.index(3)];
                write(&mut object, &seen, dot, value, expires_us);
                dot += 1;
                world.merged.entry(key.clone()).or_default().merge(object.clone());
                for (index, replica) in replicas.iter().enumerate() {
                    if index != missing {
                        world
                            .replicas
                            .entry(*replica)
                            .or_default()
                            .entry(key.clone())
                            .or_default()
                            .merge(object.clone());
                    }
                }
            }
        }
        world
    }

    /// Returns the key, the number of versions and the bytes that the model expects.
    fn expected(&self, prefix: &str) -> Vec<(String, usize, u64)> {
        let shown = self.merged.iter().filter(|(key, _)| key.starts_with(prefix)).map(|(key, object)| {
            let live: Vec<_> = object.live(NOW_US).collect();
            let bytes = live.iter().map(|sibling| sibling.value.as_ref().unwrap().len() as u64).sum();
            (key.clone(), live.len(), bytes)
        });
        shown.filter(|(_, siblings, _)| *siblings > 0).collect()
    }

    fn page(&self, node: NodeId, query: &ListQuery, rows_max: usize) -> Option<Box<ListPage>> {
        self.pages.update(|pages| pages + 1);
        if self.broken == Some(node) {
            return None;
        }
        let range = &query.range;
        if let Some(store) = self.stores.get(&node) {
            return Some(store.list(range, rondo_ring::Epoch::ANY, rows_max, 200 * rows_max).unwrap().into());
        }
        let partition = |key: &str| range.partitions.of().partition_of(Token::of(BUCKET.as_bytes(), key.as_bytes()));
        let mut untrusted = PartitionSet::empty(range.partitions.of());
        let mine = self.distrusted.iter().filter(|(distrusting, _)| *distrusting == node);
        mine.filter(|(_, p)| range.partitions.contains(*p)).for_each(|(_, p)| untrusted.insert(*p));
        let none = BTreeMap::new();
        let held = self.replicas.get(&node).unwrap_or(&none);
        let selection = &range.selection;
        let inside = |key: &String| {
            let is_after = range.after.as_ref().is_none_or(|after| selection.order.compare(key, after).is_gt());
            key.starts_with(&selection.prefix) && is_after && !selection.ends_before(key)
        };
        let is_listed = |key: &&String| match range.keys.is_empty() {
            true => inside(key) && held[*key].is_in_use(),
            false => range.keys.contains(key),
        };
        let mut keys: Vec<&String> = held.keys().filter(is_listed).collect();
        keys.sort_by(|one, other| selection.order.compare(one, other));
        let mut page = ListPage::empty(untrusted);
        let entered = range.after.as_deref().and_then(|after| selection.folder_of(after));
        let (mut skipped, mut looked_at) = (None, 0);
        for key in keys {
            let folder = selection.folder_of(key).filter(|_| range.keys.is_empty());
            if folder.is_some() && folder == skipped {
                continue;
            }
            let is_asked = range.partitions.contains(partition(key));
            let summary = (!self.damaged.contains(&(node, key.clone()))).then(|| held[key].clone().summary());
            let is_live = summary.as_ref().is_some_and(|object| object.live(NOW_US).next().is_some());
            if is_asked && !page.untrusted.contains(partition(key)) {
                page.rows.push(Listed { key: key.clone(), summary, envelope: None });
            }
            looked_at += 1;
            if looked_at == rows_max && range.keys.is_empty() {
                page.through = Some(key.clone());
                break;
            }
            if is_asked && is_live && folder.is_some() && folder != entered {
                skipped = folder;
                page.skips.push(key.clone());
            }
        }
        self.rows.update(|rows| rows + page.rows.len());
        Some(Box::new(page))
    }
}

/// Runs a listing until it answers. Replies arrive in random order. The hung node never replies.
fn run(world: &World, view: &Arc<View>, dice: &mut Random, request: ListRequest) -> (Result<ListAnswer, Failure>, Now) {
    let (mut list, mut actions) = List::start(request, view, &CoordinatorOptions::default(), Now::ZERO);
    let (mut now, mut wake_at) = (Now::ZERO, DEADLINE);
    let mut pending: VecDeque<(NodeId, usize, Box<ListQuery>)> = VecDeque::new();
    loop {
        if let Some(answer) = carry_out(actions, &mut pending, &mut wake_at) {
            assert!(list.is_finished() && list.on_event(ListEvent::Wake, DEADLINE).is_empty(), "answered twice");
            return (answer, now);
        }
        pending.retain(|(from, ..)| Some(*from) != world.hung);
        let event = match pending.len() {
            0 => {
                now = wake_at;
                ListEvent::Wake
            }
            several => {
                let (from, stream, query) = pending.remove(dice.index(several)).unwrap();
                match &world.newest {
                    Some(newest) if list.planned() < newest.topology().epoch() => {
                        // The node that lists may learn of the newest topology later than the others.
                        let view = if dice.index(2) == 0 { view.clone() } else { newest.clone() };
                        ListEvent::Moved { stream, view }
                    }
                    _ => ListEvent::Page { stream, page: world.page(from, &query, 1 + dice.index(5)) },
                }
            }
        };
        actions = list.on_event(event, now);
    }
}

fn carry_out(
    actions: ListActions,
    pending: &mut VecDeque<(NodeId, usize, Box<ListQuery>)>,
    wake_at: &mut Now,
) -> Option<Result<ListAnswer, Failure>> {
    for action in actions {
        match action {
            ListAction::Ask { from, stream, query, .. } => pending.push_back((from, stream, query)),
            ListAction::WakeAt(at) => *wake_at = at,
            ListAction::Answer(answer) => return Some(answer),
        }
    }
    None
}

fn request(prefix: &str, after: Option<String>, limit: usize, r: ConsistencyLevel) -> ListRequest {
    let n = ReplicationFactor::new(3).unwrap();
    let (bucket, selection) = (BUCKET.to_string(), Selection::with_prefix(prefix));
    let conflict = Conflict::Siblings;
    ListRequest {
        bucket,
        selection,
        only_siblings: false,
        progress: None,
        after,
        limit,
        n: n.into(),
        r,
        quorum: QuorumKind::Strict,
        conflict,
        now_us: NOW_US,
        deadline: DEADLINE,
    }
}

/// Reads all pages of a listing. Returns key, number of versions and bytes.
fn walk(
    world: &World,
    view: &Arc<View>,
    dice: &mut Random,
    prefix: &str,
    r: ConsistencyLevel,
) -> Vec<(String, usize, u64)> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        let limit = 1 + dice.index(9);
        let (answer, _) = run(world, view, dice, request(prefix, after, limit, r));
        let ListAnswer { items, next, .. } = answer.unwrap();
        assert!(items.len() <= limit);
        assert!(next.is_none() || items.len() == limit, "a short page although more keys follow");
        all.extend(items.into_iter().map(|item| (item.key, item.siblings, item.bytes)));
        match next {
            Some(key) => after = Some(key),
            None => return all,
        }
    }
}

/// C8: with R + W > N a listing has every acknowledged write, whatever one replica lacks, and no deleted or expired
/// ones. This holds at any node and for any order of the replies.
#[test]
fn every_page_walk_gives_what_the_model_holds() {
    for seed in 0..60_u8 {
        let mut dice = Random::new(seed.into());
        let view = view(3 + u128::from(seed % 4), 1 + u128::from(seed % 3), None);
        let world = World::random(&mut dice, &view, 120);
        for prefix in ["", "b", "bé", "zz"] {
            assert_eq!(
                walk(&world, &view, &mut dice, prefix, ConsistencyLevel::Quorum),
                world.expected(prefix),
                "{seed}"
            );
        }
        assert_eq!(walk(&world, &view, &mut dice, "", ConsistencyLevel::All), world.expected(""), "{seed}");
    }
}

/// One node that is down, refuses, hangs, is damaged or is distrusted does not change the listing.
#[test]
fn one_node_is_never_missed() {
    for seed in 0..60_u8 {
        let mut dice = Random::new(seed.into());
        let nodes = 3 + usize::from(seed % 4);
        let victim = NodeId(1 + dice.index(nodes) as u128);
        let down = (seed % 5 == 0).then_some(victim);
        let view = view(nodes as u128, 1 + dice.index(nodes) as u128, down);
        let mut world = World::random(&mut dice, &view, 80);
        match seed % 5 {
            0 | 1 => world.broken = Some(victim),
            2 => world.hung = Some(victim),
            3 => {
                let mine = world.replicas.get(&victim).into_iter().flat_map(BTreeMap::keys);
                world.damaged = mine.filter(|_| dice.index(4) == 0).map(|key| (victim, key.clone())).collect();
            }
            _ => {
                let some = (0..16).map(PartitionId).filter(|_| dice.index(3) == 0);
                world.distrusted = some.map(|partition| (victim, partition)).collect();
                // The node has lost some of what it acknowledged in these partitions.
                let of = view.partitions();
                let partition = |key: &str| of.partition_of(Token::of(BUCKET.as_bytes(), key.as_bytes()));
                let lost = world.distrusted.clone();
                let held = world.replicas.entry(victim).or_default();
                held.retain(|key, _| !lost.contains(&(victim, partition(key))));
            }
        }
        // Each write reached at least two replicas, so at least one of the two remaining replicas holds it.
        let expected = world.expected("");
        assert_eq!(walk(&world, &view, &mut dice, "", ConsistencyLevel::Quorum), expected, "seed {seed}, {victim}");
    }
}

/// C15: many partitions have other replicas than the listing knows at first. It is complete all the same, and soon.
#[test]
fn a_listing_follows_its_partitions() {
    let member = |id| {
        let role = rondo_ring::topology::Role::Normal;
        TopologyMember { id: NodeId(id), name: id.to_string(), zone: "z".into(), weight: 1, role }
    };
    let (n, q) = (ReplicationFactor::new(3).unwrap(), PartitionCount::new(16).unwrap());
    for seed in 0..40_u8 {
        let old = bootstrapped((1..=4).map(member).collect(), q, n);
        let changes = vec![Change::Join(member(5)), Change::Join(member(6))];
        let installed = (1..=6).map(|id| (NodeId(id), old.epoch())).collect();
        let join = TopologyFacts { changes, installed, ..TopologyFacts::default() };
        let filling = old.advance(&join).unwrap();
        let copied = |partition| {
            let since = filling.placement(partition, n).since;
            let copied = move |h: IncomingReplica| PartitionCopied { receiver: h.receiver, partition, since };
            filling.handovers(partition).into_iter().map(copied)
        };
        let complete = (0..q.get()).map(PartitionId).flat_map(copied).collect();
        let new = filling.advance(&TopologyFacts { complete, ..TopologyFacts::default() }).unwrap();
        let [old, new] =
            [old, new].map(|topology| Arc::new(View::new(NodeId(1), Arc::new(topology), |_| Liveness::Up)));
        let mut dice = Random::new(seed.into());
        let world = World { newest: Some(new.clone()), ..World::random(&mut dice, &new, 100) };
        assert_eq!(walk(&world, &old, &mut dice, "", ConsistencyLevel::Quorum), world.expected(""), "{seed}");
        let (answer, took) = run(&world, &old, &mut dice, request("", None, 10, ConsistencyLevel::All));
        assert!(answer.is_ok() && took < Duration::from_millis(400), "{took:?}");
    }
}

/// A hung replica delays an answer once by `page_patience_ms`, not until the deadline.
#[test]
fn a_hung_replica_is_no_visible_stall() {
    let mut dice = Random::new(7);
    let view = view(3, 1, None);
    let mut world = World::random(&mut dice, &view, 200);
    world.hung = Some(NodeId(2));
    let (answer, took) = run(&world, &view, &mut dice, request("", None, 50, ConsistencyLevel::Quorum));
    assert_eq!(answer.unwrap().items.len(), 50);
    assert!(took <= Duration::from_millis(CoordinatorOptions::default().page_patience_ms.into()), "{took:?}");
}

/// Deleted keys cost no request. Those that one replica has not deleted yet cost one more, however many they are.
#[test]
fn deleted_keys_cost_nothing() {
    let view = view(3, 1, None);
    let mut world = World::default();
    for (number, dot) in (1..=200).zip((1..).step_by(2)) {
        let mut object = Object::default();
        write(&mut object, &CausalContext::default(), dot, Some(1), 0);
        let before = object.clone();
        write(&mut object, &before.context, dot + 1, None, 0);
        for node in 1..=3 {
            let held = if node == 3 && number <= 20 { &before } else { &object };
            world.replicas.entry(NodeId(node)).or_default().insert(format!("k{number:03}"), held.clone());
        }
    }
    let pages_of = |world: &World| {
        let all = request("", None, 10, ConsistencyLevel::All);
        let mut list = List::start(all, &view, &CoordinatorOptions::default(), Now::ZERO);
        while !list.0.is_finished() {
            let mut next = ListActions::new();
            for action in list.1 {
                if let ListAction::Ask { from, stream, query, .. } = action {
                    let page = world.page(from, &query, 2_048);
                    next.extend(list.0.on_event(ListEvent::Page { stream, page }, Now::ZERO));
                } else if let ListAction::Answer(answer) = action {
                    assert_eq!(answer.unwrap().items, []);
                }
            }
            list.1 = next;
        }
        world.pages.take()
    };
    assert_eq!(pages_of(&world), 3 + 2, "n1 and n2 are asked for their tombstones, once");
    let converged = world.replicas[&NodeId(1)].clone();
    world.replicas.insert(NodeId(3), converged);
    assert_eq!(pages_of(&world), 3);
}

/// C4: with fewer than R votes the listing fails at once.
#[test]
fn two_replicas_that_do_not_vote_make_it_fail() {
    let mut dice = Random::new(3);
    let view = view(3, 1, None);
    let mut world = World::random(&mut dice, &view, 50);
    world.broken = Some(NodeId(2));
    world.distrusted = [(NodeId(3), PartitionId(4))].into();
    let (answer, took) = run(&world, &view, &mut dice, request("", None, 10, ConsistencyLevel::Quorum));
    let Err(Failure::Unavailable { required, n, .. }) = answer else { panic!("{answer:?}") };
    assert_eq!((required, n, took), (2, 3, Now::ZERO));
    let (answer, _) = run(&world, &view, &mut dice, request("", None, 10, ConsistencyLevel::One));
    assert!(answer.is_ok(), "{answer:?}");
}

/// C6: a listing that cannot go on fails at its deadline, with the votes that it has.
#[test]
fn a_listing_that_cannot_go_on_ends_at_its_deadline() {
    let mut dice = Random::new(3);
    let view = view(3, 1, None);
    let mut world = World::random(&mut dice, &view, 50);
    (world.broken, world.hung) = (Some(NodeId(2)), Some(NodeId(3)));
    let (answer, took) = run(&world, &view, &mut dice, request("", None, 10, ConsistencyLevel::Quorum));
    let Err(Failure::TimedOut { required, acked, n, .. }) = answer else { panic!("{answer:?}") };
    assert_eq!((required, acked, n, took), (2, 1, 3, DEADLINE));
}

/// An invalid page counts as no page: keys out of order, keys that were not requested, or no progress.
#[test]
fn a_replica_that_makes_no_sense_is_not_believed() {
    let view = view(3, 1, None);
    let row = |key: &str| Listed { key: key.into(), summary: Some(Object::default()), envelope: None };
    let of = view.partitions();
    let page = |keys: &[&str], through: Option<&str>, q: PartitionCount| ListPage {
        index: None,
        departed: None,
        rows: keys.iter().map(|key| row(key)).collect(),
        through: through.map(str::to_owned),
        untrusted: PartitionSet::empty(q),
        skips: Vec::new(),
    };
    let bad = [
        page(&["kb", "ka"], None, of),
        page(&["kb", "kb"], None, of),
        page(&["x"], None, of),
        page(&["k"], None, of),
        page(&["kb"], Some("ka"), of),
        page(&[], Some("k"), of),
        page(&[], None, PartitionCount::new(8).unwrap()),
        ListPage { skips: vec!["kb".into()], ..page(&["kb"], None, of) },
    ];
    for page in bad {
        let asked = request("k", Some("k".into()), 10, ConsistencyLevel::All);
        let (mut list, actions) = List::start(asked, &view, &CoordinatorOptions::default(), Now::ZERO);
        assert!(matches!(actions[0], ListAction::Ask { stream: 0, .. }));
        let shown = format!("{page:?}");
        let actions = list.on_event(ListEvent::Page { stream: 0, page: Some(Box::new(page)) }, Now::ZERO);
        let failed = |action: &ListAction| matches!(action, ListAction::Answer(Err(Failure::Unavailable { .. })));
        assert!(actions.iter().any(failed), "accepted an invalid page: {shown}");
    }
}

#[test]
fn a_key_with_only_an_intent_is_reported_but_not_listed() {
    let (dot, lock) = (Round(1).dot(1), Lock { serial: Default::default(), role: Role::Undecided });
    let intent = Intent {
        lock,
        attempt: 1,
        receipt: Receipt::new(1, dot, 0),
        effect: IntentEffect::Nothing,
        blocks_reads: false,
    };
    let (mut object, metadata) =
        (Object::default(), Metadata { intent: Some(Arc::new(intent)), ..Metadata::default() });
    object.update(&CausalContext::default(), Sibling { dot, value: None, metadata });
    let replicas = [2, 3].map(|node| (NodeId(node), BTreeMap::from([("pear".to_owned(), object.clone())])));
    let world = World { replicas: replicas.into(), ..World::default() };
    let request = request("", None, 1, ConsistencyLevel::Quorum);
    let answer = run(&world, &view(3, 1, None), &mut Random::new(1), request).0.unwrap();
    assert_eq!((answer.items, answer.locked), (Vec::new(), Some("pear".to_owned())));
}
