//! X1 to X3: the pages of a search give what GETs from the same two replicas would, however these differ. The replicas are real
//! stores, and send pages of a few rows.

use rondo_ring::Epoch;
use rondo_storage::Key;
use rondo_storage::engine::{Durability, MemoryEngine};
use rondo_storage::index::{Bound, IndexFields, Literal, Range, Search};
use rondo_storage::store::{
    BlindPut, BucketRule, BucketRules, Change as Write, IndexId, IoMode, ReadFindings, Rebuild, WallClock,
};
use rondo_storage::versions::Round;
use rondo_storage::versions::document::{Action, Edit, Fields};
use serde_json::{Value, json};

use super::*;

mod moving;

struct Stopped;

impl WallClock for Stopped {
    fn now_us(&self) -> u64 {
        NOW_US
    }

    fn steady(&self) -> Duration {
        Duration::ZERO
    }
}

fn fields(pointers: &[&str]) -> IndexFields {
    Vec::from_iter(pointers.iter().map(ToString::to_string)).try_into().unwrap()
}

fn build(store: &Store, fields: &IndexFields) {
    store.indexes().follow([IndexId { bucket: BUCKET.into(), fields: fields.clone() }].into());
    while store.indexes().advance().unwrap() != Rebuild::Finished {}
}

/// Three replicas, of which the first two answer.
fn replicas(conflict: Conflict) -> World {
    let store = |id: u64| {
        let partitions = PartitionCount::new(16).unwrap();
        let store = Store::over(Arc::new(MemoryEngine::new()), Arc::new(Stopped), ActorId(id), partitions);
        let rule = BucketRule { holds_documents: conflict == Conflict::Merge, ..BucketRule::default() };
        store.buckets().follow(BucketRules { by_bucket: [(BUCKET.into(), rule)].into(), are_decided: true });
        (NodeId(id.into()), store)
    };
    World { stores: (1..=3).map(store).collect(), broken: Some(NodeId(3)), ..World::default() }
}

fn copy(to: &Store, key: &Key, envelope: &Bytes) {
    to.merge(key, envelope, Durability::Fsync, Epoch::ANY, IoMode::Blocking, |_| Some(Box::new(Result::unwrap)))
        .unwrap();
}

/// Writes or deletes a key at one replica, at times with the context of any, and copies the result to another. In a document, it
/// patches one field.
fn write_somewhere(world: &World, dice: &mut Random, conflict: Conflict) {
    let mut any = || match dice.index(8) {
        0 => json!([dice.index(4), dice.index(4).to_string(), [1]]),
        1 => json!(dice.index(4).to_string()),
        2 => Value::Null,
        _ => json!(dice.index(4)),
    };
    let (x, y) = (any(), any());
    let json = if conflict == Conflict::Merge && dice.chance(300) { json!({"y": y}) } else { json!({"x": x, "y": y}) };
    write_json(world, dice, conflict, &json);
}

fn write_json(world: &World, dice: &mut Random, conflict: Conflict, json: &Value) {
    let json = dice.chance(850).then_some(json);
    let key = Key::new(BUCKET, &format!("k\0{}", dice.index(20))).unwrap();
    let [at, other, read] = [(); 3].map(|()| &world.stores[&NodeId(1 + u128::from(dice.below(3)))]);
    let seen = Store::decode(&read.stored(&key)).map(|object| object.context);
    let change = change(conflict, json, seen.filter(|_| dice.chance(400)));
    let written = at.update(&key, &change, &[], Epoch::ANY, IoMode::Blocking, || Some(Box::new(Result::unwrap)));
    copy(other, &key, &written.unwrap().object);
}

/// A write of this value, which patches a document. Without a value, a delete.
fn change(conflict: Conflict, json: Option<&Value>, context: Option<CausalContext>) -> Write {
    let value = json.map(|json| Bytes::from(json.to_string()));
    let action = value.as_ref().map_or(Action::Delete, |json| Action::Patch(Fields::of_patch(json).unwrap()));
    Write {
        context,
        blind: BlindPut::Overwrite,
        conflict,
        condition: None,
        value,
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: (conflict == Conflict::Merge).then(|| Edit::new(action).into()),
        attempt: Default::default(),
        findings: ReadFindings { learnt: Some(Arc::default()), is_final: true, ..ReadFindings::default() },
        further_versions: None,
        durability: Durability::Fsync,
    }
}

/// The plain values of a field, each as its place in the order of jq.
fn ranks(value: Option<&Value>) -> Vec<(u8, u64)> {
    let rank = |value: &Value| match value {
        Value::Null => Some((0, 0)),
        Value::Number(number) => Some((1, number.as_u64()?)),
        Value::String(text) => Some((2, text.parse().ok()?)),
        _ => None,
    };
    value
        .map_or(&[][..], |it| it.as_array().map_or(std::slice::from_ref(it), Vec::as_slice))
        .iter()
        .filter_map(rank)
        .collect()
}

/// The keys whose `y` is at least `from`, and whose `x` is `equal` if that is given, by what GETs show.
fn expected(world: &World, request: &ListRequest, equal: Option<u64>, from: u64) -> Vec<String> {
    let has_x = |json: &Value| equal.is_none_or(|x| ranks(json.get("x")).iter().any(|it| it.0 > 0 && it.1 == x));
    sorted_by(world, [1, 2], request, |json| {
        ranks(json.get("y")).into_iter().filter(|it| has_x(json) && it.0 > 0 && it.1 >= from).collect()
    })
}

/// The keys by the first of the positions that their values have in the merge of two replicas.
fn sorted_by<T: Ord>(
    world: &World,
    replicas: [u128; 2],
    request: &ListRequest,
    positions: impl Fn(&Value) -> Vec<T>,
) -> Vec<String> {
    let order = request.selection.order;
    let position = |key: String| {
        let stored = |node| Store::decode(&world.stores[&NodeId(node)].stored(&Key::new(BUCKET, &key).unwrap()));
        let mut merged = stored(replicas[0]).unwrap_or_default();
        merged.merge(stored(replicas[1]).unwrap_or_default());
        merged.render();
        let shown = merged
            .shown(NOW_US, request.conflict)
            .map(|it| serde_json::from_slice(it.value.as_ref().unwrap()).unwrap());
        let inside = shown.flat_map(|json: Value| positions(&json));
        Some((inside.min_by(|one, other| order.compare(one, other))?, key))
    };
    let mut hits = Vec::from_iter((0..20).filter_map(|number| position(format!("k\0{number}"))));
    hits.sort_by(|one, other| order.compare(one, other));
    hits.into_iter().map(|(_, key)| key).collect()
}

fn searching(search: Search, order: Order, limit: usize) -> ListRequest {
    let selection = Selection { search: Some(search.into()), order, ..Selection::default() };
    ListRequest { selection, ..request("", None, limit, ConsistencyLevel::Quorum) }
}

#[test]
#[ignore = "takes long: make test-all"]
fn long_the_pages_of_a_search_equal_the_gets_of_the_same_replicas() {
    let meanings =
        |number: u64| [Literal::of_json, Literal::of_text].map(|read| read(&number.to_string()).unwrap()).to_vec();
    let (view, mut hits) = (view(3, 1, None), 0);
    for seed in 0..300 {
        let (dice, conflict) =
            (&mut Random::new(seed), [Conflict::Siblings, Conflict::Lww, Conflict::Merge][seed as usize % 3]);
        // A combination of the fields of a document may be on no single replica.
        let equal = (conflict != Conflict::Merge && dice.chance(500)).then(|| dice.below(4));
        let (world, fields) = (replicas(conflict), fields(if equal.is_some() { &["/x", "/y"] } else { &["/y"] }));
        (0..40).for_each(|_| write_somewhere(&world, dice, conflict));
        world.stores.values().for_each(|store| build(store, &fields));
        (0..60).for_each(|_| write_somewhere(&world, dice, conflict));

        let (from, order) = (dice.below(3), [Order::Ascending, Order::Descending][dice.index(2)]);
        let range = Range::Between(Some(Bound { meanings: meanings(from), is_inclusive: true }), None);
        let search = Search::new(fields, equal.map(meanings).as_slice(), &range);
        let mut request = ListRequest { conflict, ..searching(search, order, 1 + dice.index(6)) };
        let mut found = Vec::new();
        loop {
            let ListAnswer { items, next, .. } = run(&world, &view, dice, request.clone()).0.unwrap();
            found.extend(items.into_iter().map(|item| item.key));
            let Some(next) = next else { break };
            request.after = Some(next);
        }
        assert_eq!(found, expected(&world, &request, equal, from), "seed {seed}");
        hits += found.len();
    }
    assert!(hits > 2_000, "{hits}");
}

/// Each value has the same `x`. It lacks `/y/k`, has it in an object, or has it in the items of an array.
#[test]
fn an_index_with_options_finds_what_gets_show() {
    let index = IndexFields::try_from(json!({"fields": ["/x", "/y/k"], "ignore_case": true})).unwrap();
    let parts = json!([null, 1, {}, {"k": null}, {"k": "B"}, {"k": "a"}, [{"k": "b"}, {"k": "C"}], [{"j": 1}]]);
    let mut displaced = 0;
    for seed in 0..45 {
        let (dice, conflict) =
            (&mut Random::new(seed), [Conflict::Siblings, Conflict::Lww, Conflict::Merge][seed as usize % 3]);
        let (world, order) = (replicas(conflict), [Order::Ascending, Order::Descending][dice.index(2)]);
        world.stores.values().for_each(|store| build(store, &index));
        for _ in 0..100 {
            let json = json!({"x": "Open", "y": parts[dice.index(8)]});
            write_json(&world, dice, conflict, &json);
        }
        let open = vec![index.compared(Literal::of_text("OPEN").unwrap()).unwrap()];
        let search = Search::new(index.clone(), &[open], &Range::Between(None, None));
        let mut request = ListRequest { conflict, ..searching(search, order, 1 + dice.index(6)) };
        let mut found = Vec::new();
        loop {
            let ListAnswer { items, next, .. } = run(&world, &view(3, 1, None), dice, request.clone()).0.unwrap();
            found.extend(items.into_iter().map(|item| item.key));
            let Some(next) = next else { break };
            request.after = Some(next);
        }
        let mut expected = sorted_by(&world, [1, 2], &request, folded_texts);
        let sorted = |keys: &[String]| BTreeSet::from_iter(keys.to_vec());
        assert_eq!((sorted(&found), found.len()), (sorted(&expected), expected.len()), "seed {seed}");
        // A document that lacks the field only in the merge keeps the place that it has at a replica.
        let lack = |json: &Value| Vec::from_iter(folded_texts(json).into_iter().filter(Option::is_none));
        let [merged, one, other] = [[1, 2], [1, 1], [2, 2]].map(|replicas| sorted_by(&world, replicas, &request, lack));
        let has_its_place = |key: &String| !merged.contains(key) || one.contains(key) || other.contains(key);
        displaced += found.extract_if(.., |key| !has_its_place(key)).count();
        expected.retain(has_its_place);
        assert_eq!(found, expected, "seed {seed}");
    }
    assert!(displaced > 0);
}

/// What a value has at `/y/k`, in the order of an index: nothing, `null`, or texts.
fn folded_texts(json: &Value) -> Vec<Option<String>> {
    let items = json["y"].as_array().map_or(std::slice::from_ref(&json["y"]), Vec::as_slice);
    let texts = items.iter().filter_map(|item| Some(item.get("k")?.as_str().unwrap_or_default().to_lowercase()));
    let texts = Vec::from_iter(texts.map(Some));
    if texts.is_empty() && json["x"].is_string() { vec![None] } else { texts }
}

fn everything() -> ListRequest {
    searching(Search::new(fields(&[""]), &[], &Range::Between(None, None)), Order::Ascending, 10)
}

#[test]
fn a_replica_that_has_not_finished_the_index_has_no_vote() {
    let (mut world, view, dice) = (replicas(Conflict::Siblings), view(3, 1, None), &mut Random::new(0));
    world.broken = None;
    build(&world.stores[&NodeId(2)], &fields(&[""]));
    assert_eq!(run(&world, &view, dice, everything()).0, Err(Failure::IndexBuilding(0)));
    build(&world.stores[&NodeId(3)], &fields(&[""]));
    let empty_page = ListAnswer { now_us: NOW_US, ..ListAnswer::default() };
    assert_eq!(run(&world, &view, dice, everything()).0, Ok(empty_page));
}

#[test]
fn a_register_is_left_to_a_get_unless_a_majority_has_its_last_version() {
    let world = replicas(Conflict::Siblings);
    let accept = |node: u128, key: &str, counter: u32| {
        let (mut object, value) = (Object::default(), Some(counter.to_string().into()));
        let mut earlier = CausalContext::default();
        (1..counter).for_each(|counter| earlier.insert(Round(1).dot(counter)));
        object.update(&earlier, Sibling { dot: Round(1).dot(counter), value, metadata: Metadata::default() });
        copy(&world.stores[&NodeId(node)], &Key::new(BUCKET, key).unwrap(), &object.encode());
    };
    world.stores.values().for_each(|store| build(store, &fields(&[""])));
    for (node, key, counter) in
        [(1, "agreed", 1), (2, "agreed", 1), (1, "disputed", 2), (2, "disputed", 3), (2, "single", 4)]
    {
        accept(node, key, counter);
    }
    for (first_n, view) in [(3, view(3, 1, None)), (1, resized_to_three(1))] {
        let request = ListRequest { n: ReplicationFactor::new(first_n).unwrap().into(), ..everything() };
        let answer = run(&world, &view, &mut Random::new(0), request).0.unwrap();
        let unsettled = Vec::from_iter(answer.items.iter().filter(|item| item.is_unsettled).map(|item| &item.key[..]));
        assert_eq!((answer.items.len(), unsettled), (3, vec!["disputed", "single"]), "N was {first_n}");
    }
}

/// The view of three nodes after the bucket has gone from another N to 3.
fn resized_to_three(first_n: u8) -> Arc<View> {
    let [before, after] = [first_n, 3].map(|n| ReplicationFactor::new(n).unwrap());
    let mut topology = rondo_ring::Topology::clone(view(3, 1, None).topology());
    loop {
        let copies = |partition| {
            let (since, copies) = (topology.placement(partition, after).since, (1..=3).map(NodeId));
            copies.map(move |receiver| PartitionCopied { receiver, partition, since })
        };
        let facts = TopologyFacts {
            factors: [(BUCKET.into(), rondo_ring::Replication { before, after })].into(),
            installed: (1..=3).map(|id| (NodeId(id), topology.epoch())).collect(),
            complete: (0..16).map(PartitionId).flat_map(copies).collect(),
            ..TopologyFacts::default()
        };
        let Some(next) = topology.advance(&facts) else { break };
        topology = next;
    }
    assert_eq!(topology.replication(BUCKET, before), after.into());
    Arc::new(View::new(NodeId(1), Arc::new(topology), |_| Liveness::Up))
}
