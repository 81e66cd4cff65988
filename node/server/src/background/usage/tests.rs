//! Tests of the counts, and of their sum.

use rondo_coordinator::Bucket;
use rondo_ring::{Epoch, Layout, Member, ReplicationFactor};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, MemoryEngine};
use rondo_storage::store::{BlindPut, Change, IoMode, Ttl};
use rondo_storage::versions::{ActorId, Conflict, Metadata};

use rondo_storage::store::WallClock;

use super::*;
use crate::time::SystemClock;

/// A number of partitions for all tests.
const Q: u16 = 8;
/// Limits that no test reaches.
const UNLIMITED: CountLimits = CountLimits { rows: usize::MAX, bytes: usize::MAX, time: Duration::from_secs(3_600) };

fn q() -> PartitionCount {
    PartitionCount::new(Q).unwrap()
}

fn store() -> Store {
    Store::over(Arc::new(MemoryEngine::new()), Arc::new(SystemClock), ActorId(1), q())
}

fn put(value: &'static str) -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: Some(value.into()),
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
        durability: Durability::Fsync,
    }
}

fn sibling(value: &'static str) -> Change {
    Change { blind: BlindPut::Sibling, ..put(value) }
}

fn write(store: &Store, bucket: &str, key: &str, change: &Change) {
    let key = Key::new(bucket, key).unwrap();
    store.update(&key, change, &[], Epoch::ANY, IoMode::Blocking, || Some(Box::new(|_| ()))).unwrap();
}

fn all() -> PartitionSet {
    of((0..Q).map(PartitionId))
}

fn of(partitions: impl IntoIterator<Item = PartitionId>) -> PartitionSet {
    let mut set = PartitionSet::empty(q());
    partitions.into_iter().for_each(|partition| set.insert(partition));
    set
}

/// Counts with these defaults of buckets, a number of seconds after now.
fn count_in(store: &Store, defaults: Bucket, seconds: u64) -> BTreeMap<String, BucketUsage> {
    let (now_us, partitions) = (SystemClock.now_us() + seconds * 1_000_000, all());
    let counted =
        PartitionsCount::new(store, &Buckets::new(defaults), now_us, &partitions).run(&mut PartitionId(3), UNLIMITED);
    counted.unwrap().into_iter().map(|(name, usage)| (name, shown(usage))).collect()
}

/// What clients are told.
fn shown(usage: BucketUsage) -> BucketUsage {
    BucketUsage { stored: 0, ..usage }
}

fn usage(keys: u64, bytes: u64, tombstones: u64, siblings: u64) -> BucketUsage {
    BucketUsage { keys, bytes, tombstones, siblings, stored: 0 }
}

#[test]
fn long_keys_and_tombstones_are_stored_bytes_which_an_earlier_release_ignores() {
    let (store, properties) = (store(), Buckets::new(Bucket::default()));
    write(&store, "b", &"k".repeat(1_000), &Change { value: None, ..put("") });
    let buckets = PartitionsCount::new(&store, &properties, 1, &all()).run(&mut PartitionId(0), UNLIMITED).unwrap();
    assert!(buckets["b"].stored > 2_000, "{buckets:?}");
    let counted = NodeUsage { partitions: Q, age: Duration::ZERO, buckets };
    assert_eq!(NodeUsage::decode(&counted.encode()).as_ref(), Some(&counted));
    let earlier: NodeUsage = postcard::from_bytes(&counted.encode()).unwrap();
    assert_eq!(NodeUsage::decode(&encode(&earlier)).unwrap().buckets["b"], usage(0, 0, 1, 0));
}

#[test]
fn keys_are_counted_as_a_reader_sees_them() {
    let store = store();
    for key in ["a", "b", "c", "d"] {
        write(&store, "mixed", key, &put("12345"));
    }
    write(&store, "mixed", "b", &Change { value: None, ..put("") });
    write(&store, "mixed", "c", &sibling("123"));
    write(&store, "mixed", "d", &Change { ttl: Ttl::new(60).ok().map(Into::into), ..put("1") });
    write(&store, "gone", "a", &Change { value: None, ..put("") });
    let counted = count_in(&store, Bucket::default(), 0);
    assert_eq!(counted, [("gone".into(), usage(0, 0, 1, 0)), ("mixed".into(), usage(3, 5 + 8 + 1, 1, 1))].into());
    let later = count_in(&store, Bucket::default(), 61);
    assert_eq!(later["mixed"], usage(2, 5 + 8, 2, 1), "one value has expired");
    let lww = count_in(&store, Bucket { conflict: Conflict::Lww, ..Bucket::default() }, 0);
    assert_eq!(lww["mixed"], usage(3, 5 + 3 + 1, 1, 0), "the last writer wins");
}

#[test]
fn a_sample_stands_for_the_rest_and_small_buckets_are_exact() {
    let store = store();
    (0..8_000).for_each(|number| write(&store, "large", &number.to_string(), &put("0123456789")));
    (0..7).for_each(|number| write(&store, "small", &number.to_string(), &put("1")));
    let (properties, partitions, mut next) = (Buckets::new(Bucket::default()), all(), PartitionId(6));
    let limits = CountLimits { rows: 2_500, ..UNLIMITED };
    let mut began = Vec::new();
    for _ in 0..4 {
        began.push(next.0);
        let counted = PartitionsCount::new(&store, &properties, 1, &partitions).run(&mut next, limits).unwrap();
        assert_eq!(shown(counted["small"]), usage(7, 7, 0, 0));
        let large = counted["large"];
        assert!((7_200..=8_800).contains(&large.keys), "{large:?}");
        assert!(
            large.bytes.abs_diff(large.keys * 10) <= 5 && (large.tombstones, large.siblings) == (0, 0),
            "{large:?}"
        );
    }
    assert_eq!(began, [6, 1, 4, 7], "each partition gets its turn");
    let nothing = CountLimits { rows: 0, ..UNLIMITED };
    assert_eq!(PartitionsCount::new(&store, &properties, 1, &partitions).run(&mut next, nothing), None);
}

#[test]
fn a_large_group_is_neither_missed_nor_taken_for_typical() {
    let (store, bucket) = (store(), "chat~grouped");
    (0..6_000).for_each(|number| write(&store, bucket, &format!("lobby/{number}"), &put("1")));
    (0..400).for_each(|number| write(&store, bucket, &format!("room{}/{number}", number % 100), &put("1")));
    let (properties, partitions) = (Buckets::new(Bucket::default()), all());
    let survey = |rows| {
        let surveyor = Surveyor { store: &store, properties: &properties, now_us: 1 };
        surveyor.run(&partitions, CountLimits { rows, ..UNLIMITED }).unwrap().buckets
    };
    assert_eq!(shown(survey(usize::MAX)[bucket]), usage(6_400, 6_400, 0, 0));
    for first in partitions.iter() {
        let count = PartitionsCount::new(&store, &properties, 1, &partitions).with_estimates(survey(1_500));
        let keys = count.run(&mut { first }, CountLimits { rows: 100, ..UNLIMITED }).unwrap()[bucket].keys;
        assert!((5_760..=7_040).contains(&keys), "{keys} keys in a count from {first:?}");
    }
}

#[test]
fn a_bucket_is_named_even_if_other_nodes_count_its_keys() {
    let (store, properties) = (store(), Buckets::new(Bucket::default()));
    write(&store, "b", "k", &put("1"));
    let elsewhere = q().partition_of(Key::new("b", "k").unwrap().token());
    let partitions = of(all().iter().filter(|partition| *partition != elsewhere));
    let counted = PartitionsCount::new(&store, &properties, 1, &partitions).run(&mut PartitionId(0), UNLIMITED);
    assert_eq!(counted, Some([("b".into(), usage(0, 0, 0, 0))].into()));
}

#[test]
fn the_first_buckets_stay_with_all_their_keys() {
    let store = store();
    let name = |number: usize| format!("b{number:05}");
    for number in (0..BUCKETS_MAX + 9).rev() {
        write(&store, &name(number), "1", &put("1"));
    }
    (0..99).for_each(|number| write(&store, &name(number), "2", &put("1")));
    let counted = count_in(&store, Bucket::default(), 0);
    assert_eq!((counted.len(), counted.last_key_value().unwrap().0), (BUCKETS_MAX, &name(BUCKETS_MAX - 1)));
    assert!(counted.values().enumerate().all(|(number, usage)| usage.keys == if number < 99 { 2 } else { 1 }));
}

/// The view of one of three nodes.
fn view(this: u128, down: Option<u128>) -> View {
    let members = (1..=3).map(|id| Member { id: NodeId(id), zone: "z".into(), weight: 1 }).collect();
    let layout = Layout::bootstrap(members, q(), ReplicationFactor::new(3).unwrap()).unwrap();
    let liveness = |node: NodeId| if down == Some(node.0) { Liveness::Down } else { Liveness::Up };
    View::of_layout(NodeId(this), Arc::new(layout), liveness)
}

#[test]
fn each_partition_is_counted_by_one_node() {
    for (down, up) in [(None, vec![1, 2, 3]), (Some(2), vec![1, 3])] {
        let led: Vec<_> = up.iter().flat_map(|&node| led(&view(node, down), &[]).iter().collect::<Vec<_>>()).collect();
        assert_eq!((led.len(), of(led)), (usize::from(Q), all()), "{down:?}");
    }
    let first = led(&view(1, None), &[]).iter().next().unwrap();
    assert!(!led(&view(1, None), &[first]).contains(first), "an owner without its data does not count");
}

#[test]
fn missing_partitions_are_estimated_from_the_others() {
    let node = |partitions, seconds, keys| NodeUsage {
        partitions,
        age: Duration::from_secs(seconds),
        buckets: [("b".to_string(), usage(keys, 10 * keys, 0, 1))].into(),
    };
    let sum = |counts| ClusterUsage::sum(counts, q(), ["set".to_string()].into_iter());
    let whole = sum(vec![node(3, 1, 30), node(3, 7, 31), node(2, 2, 20)]);
    let buckets = [("b".into(), usage(81, 810, 0, 3)), ("set".into(), BucketUsage::default())].into();
    assert_eq!(whole, ClusterUsage { buckets, age: Duration::from_secs(7), is_incomplete: false });
    let part = sum(vec![node(3, 0, 30), node(3, 0, 30)]);
    assert_eq!((part.buckets["b"], part.is_incomplete), (usage(80, 800, 0, 3), true));
    let twice = sum(vec![node(5, 0, 50), node(5, 0, 50)]);
    assert_eq!((twice.buckets["b"].keys, twice.is_incomplete), (80, false));
    let none = sum(Vec::new());
    assert_eq!((none.buckets.len(), none.is_incomplete), (1, true));
}
