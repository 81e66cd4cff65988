//! The kept changes of a bucket on one disk (S11).

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use bytes::Bytes;
use rondo_ring::PartitionId;
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{
    Batch, BatchCallback, Durability, Engine, EngineError, EngineStatus, Keyspace, MemoryEngine, Rows,
};
use rondo_storage::store::feed::{FeedPage, FeedRequest, FeedStart, Origin};
use rondo_storage::store::{
    BucketRule, BucketRules, Change, IoMode, StableContext, Store, StoredKey, Ttl, WriteObserver,
};

use crate::store_disk::{put_durably, start};
use crate::store_support::{
    ANY, NOW_US, TestClock, WriteResults, delete, key, object, put, q, seconds, store_at, store_on, store_over, write,
};

const SECOND_US: u64 = 1_000_000;
const HOUR_US: u64 = 3_600 * SECOND_US;

fn keep(store: &Store, time: Option<&str>) {
    let feed_start = FeedStart { began_us: 1, after_us: 1 };
    let rule = BucketRule { keep_changes: time.map(|it| it.parse().unwrap()), feed_start, ..BucketRule::default() };
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
}

fn keeping() -> (Arc<MemoryEngine>, Arc<TestClock>, Store) {
    let (engine, clock) = (Arc::default(), TestClock::at(NOW_US));
    let store = store_at(&engine, &clock, 1);
    keep(&store, Some("1h"));
    (engine, clock, store)
}

fn question(after: u64) -> FeedRequest {
    FeedRequest { bucket: "fruit".into(), began_us: 1, after, floor: 0, agreed: 0, planned: ANY, copies: Vec::new() }
}

fn answer(store: &Store, question: &FeedRequest) -> FeedPage {
    store.change_feed().page(question, store.change_feed().promise(question).unwrap()).unwrap()
}

fn page(store: &Store, after: u64) -> FeedPage {
    answer(store, &question(after))
}

fn keys(page: &FeedPage) -> Vec<&str> {
    page.changes.iter().map(|change| &*change.key).collect()
}

/// The rows of kept changes, without the ledger.
fn rows(engine: &MemoryEngine) -> usize {
    engine.scan(Keyspace::Names, &[2, 1], Some(&[3]), usize::MAX).unwrap().len()
}

fn wait_until(store: &Store, clock: &TestClock, time_us: u64) {
    clock.set(time_us);
    seconds(store, 11);
}

#[test]
fn a_bucket_without_the_property_has_no_entries() {
    let (engine, _, store) = keeping();
    write(&store, &key("a"), put("1"));
    page(&store, 0);
    keep(&store, None);
    write(&store, &key("b"), put("1"));
    assert_eq!(rows(&engine), 2, "the entry of the first write, and the record");
    assert!(store.change_feed().promise(&question(0)).is_err());
    seconds(&store, 11);
    assert_eq!(rows(&engine), 0);
}

#[test]
fn pages_have_what_has_changed_and_each_key_keeps_one_entry() {
    let (engine, clock, store) = keeping();
    (0..1_200).for_each(|number| drop(write(&store, &key(&format!("k{number}")), put("1"))));
    let (mut last, mut sizes) = (FeedPage { has_more: true, ..FeedPage::default() }, Vec::new());
    while last.has_more {
        last = page(&store, last.upto);
        sizes.push(last.changes.len());
    }
    assert_eq!(sizes, [500, 500, 200]);
    for _ in 0..5 {
        write(&store, &key("k7"), put("2"));
    }
    write(&store, &key("k3"), delete());
    wait_until(&store, &clock, NOW_US + 10 * SECOND_US);
    assert_eq!(keys(&page(&store, last.upto)), ["k7", "k3"]);
    assert_eq!(rows(&engine), 2 * 1_200 + 1, "each key has an entry and its stamp");

    wait_until(&store, &clock, NOW_US + 2 * HOUR_US);
    assert_eq!(rows(&engine), 1);
    clock.set(NOW_US);
    assert!(page(&store, last.upto).since > last.upto, "what was removed stays missing if the clock is set back");
}

/// Counts the rows that are read.
#[derive(Default)]
struct Counting(MemoryEngine, AtomicUsize);

impl Engine for Counting {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(keyspace, key)
    }

    fn scan_bytes(
        &self,
        of: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
        rows: usize,
        bytes: usize,
    ) -> Result<Rows, EngineError> {
        let rows = self.0.scan_bytes(of, from, to, rows, bytes)?;
        self.1.fetch_add(rows.len(), Ordering::Relaxed);
        Ok(rows)
    }

    fn generation(&self) -> u64 {
        self.0.generation()
    }

    fn submit(
        &self,
        generation: u64,
        batch: Batch,
        durability: Durability,
        done: BatchCallback,
    ) -> Result<(), EngineError> {
        self.0.submit(generation, batch, durability, done)
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        self.0.checkpoint(dir)
    }

    fn status(&self) -> EngineStatus {
        self.0.status()
    }

    fn close(&self) -> Result<(), EngineError> {
        self.0.close()
    }
}

#[test]
fn ten_changes_cost_ten_rows_however_many_keys_there_are() {
    let rows_read = |stored: usize| {
        let (engine, clock) = (Arc::<Counting>::default(), TestClock::at(NOW_US));
        let store = store_on(engine.clone(), clock.clone(), 1);
        keep(&store, Some("1h"));
        let write_first =
            |count| (0..count).for_each(|number| drop(write(&store, &key(&format!("k{number}")), put("1"))));
        write_first(stored);
        let read = page(&store, u64::MAX).upto;
        (0..20).for_each(|_| write_first(10));
        wait_until(&store, &clock, NOW_US + 10 * SECOND_US);
        engine.1.store(0, Ordering::Relaxed);
        assert_eq!(page(&store, read).changes.len(), 10);
        engine.1.load(Ordering::Relaxed)
    };
    assert_eq!([100, 3_000].map(rows_read), [10, 10]);
}

#[test]
fn a_page_waits_for_writes_that_are_queued() {
    let (engine, _, store) = keeping();
    page(&store, 0);
    engine.hold();
    let acks = WriteResults::default();
    store.update(&key("slow"), &put("1"), &[], ANY, IoMode::Blocking, || Some(acks.done())).unwrap();
    let promise = store.change_feed().promise(&question(0)).unwrap();
    assert!(store.change_feed().page(&question(0), promise).is_err());
    engine.release();
    assert_eq!(keys(&store.change_feed().page(&question(0), promise).unwrap()), ["slow"]);
}

#[test]
fn no_stamp_is_below_a_page_after_a_power_loss_with_a_clock_that_is_set_back() {
    let (engine, _, store) = keeping();
    let read = page(&store, 0).upto;
    let store = store_at(&Arc::new(engine.crash(CrashLoss::Power)), &TestClock::at(NOW_US - HOUR_US), 2);
    keep(&store, Some("1h"));
    write(&store, &key("later"), put("1"));
    let later = page(&store, read);
    assert_eq!((keys(&later), later.since <= read), (vec!["later"], true));
}

#[test]
fn stamps_follow_most_members_beyond_the_clock_and_give_up_earlier_entries() {
    let (_, _, store) = keeping();
    let (ahead, since) = (NOW_US + HOUR_US, page(&store, 0).since);
    let one = answer(&store, &FeedRequest { floor: ahead, ..question(0) });
    assert_eq!((one.upto < ahead, one.since), (true, since), "one wrong clock does not spread");
    for agreed in [ahead, ahead + SECOND_US] {
        let most = answer(&store, &FeedRequest { floor: agreed, agreed, ..question(0) });
        assert_eq!((most.upto > agreed, most.since), (true, ahead));
    }
}

#[test]
fn a_disk_vouches_only_for_the_time_in_which_it_knew_the_rule() {
    let store = store_over(&Arc::default(), 1);
    write(&store, &key("unnoted"), put("1"));
    keep(&store, Some("1h"));
    assert!(page(&store, 0).since >= NOW_US);
    assert!(page(&keeping().2, 0).since < NOW_US, "an empty disk gets all earlier changes as copies");
}

#[test]
fn copies_are_read_only_on_request() {
    let ((_, _, source), (_, _, store)) = (keeping(), keeping());
    let row = write(&source, &key("a"), put("1")).object;
    store.merge_copy(&key("a"), &row, Durability::Fsync, Box::new(drop)).unwrap();
    let (without, partition) = (page(&store, 0), q(8).partition_of(key("a").token()));
    assert_eq!((keys(&without), &without.copied), (vec![], &vec![partition]));
    let with = |partition| answer(&store, &FeedRequest { copies: vec![partition], ..question(0) }).changes.len();
    assert_eq!([with(partition), with(PartitionId(partition.0 ^ 1))], [1, 0]);
}

/// Copies a row with its origin, as in a move.
fn hand_over(name: &str, from: &Store, to: &Store) {
    let origin = from.change_feed().origins(&[key(name)])[0];
    assert!(origin.is_some());
    to.merge_moved(&key(name), &object(from, &key(name)).encode(), origin, Durability::Fsync, Box::new(drop)).unwrap();
}

#[test]
fn a_row_that_moves_twice_keeps_its_place_among_the_changes() {
    let (_, clock, first) = keeping();
    write(&first, &key("tidied"), put("1"));
    wait_until(&first, &clock, NOW_US + 10 * SECOND_US);
    write(&first, &key("recent"), put("1"));
    let id = page(&first, 0).upto;
    write(&first, &key("later"), delete());
    let mut source = first;
    for minutes in [1, 2] {
        let (_, clock, receiver) = keeping();
        write(&receiver, &key("own"), put("1"));
        wait_until(&receiver, &clock, NOW_US + minutes * 60 * SECOND_US);
        ["tidied", "recent", "later"].into_iter().for_each(|name| hand_over(name, &source, &receiver));
        let after = page(&receiver, id);
        assert_eq!((keys(&after), after.copied.len(), page(&receiver, 0).changes.len()), (vec!["later"], 0, 4));
        source = receiver;
    }
}

#[test]
fn a_row_that_may_have_changed_later_takes_a_later_stamp() {
    let (_, clock, source) = keeping();
    let brief = Change { ttl: Some(Ttl::new(10).unwrap().into()), ..put("1") };
    write(&source, &key("expired"), brief);
    let first = write(&source, &key("known"), put("1")).object;
    write(&source, &key("known"), put("2"));
    let id = page(&source, 0).upto;
    clock.set(NOW_US + 60 * SECOND_US);
    source.merge_copy(&key("refilled"), &first, Durability::Fsync, Box::new(drop)).unwrap();

    let (_, clock, receiver) = keeping();
    receiver.merge_moved(&key("known"), &first, Some(Origin::NEW), Durability::Fsync, Box::new(drop)).unwrap();
    assert_eq!(keys(&page(&receiver, 0)), ["known"]);
    clock.set(NOW_US + 70 * SECOND_US);
    ["refilled", "expired", "known"].into_iter().for_each(|name| hand_over(name, &source, &receiver));
    assert_eq!(keys(&page(&receiver, id)), ["refilled", "expired", "known"]);
}

#[test]
fn a_page_does_not_end_among_entries_with_one_stamp() {
    let ((_, _, source), (_, _, receiver)) = (keeping(), keeping());
    let row = write(&source, &key("a"), put("1")).object;
    let origin = source.change_feed().origins(&[key("a")])[0];
    for number in 0..510 {
        receiver.merge_moved(&key(&format!("k{number}")), &row, origin, Durability::Fsync, Box::new(drop)).unwrap();
    }
    assert_eq!(page(&receiver, 0).changes.len(), 510);
}

#[test]
fn a_gap_concerns_its_bucket_and_stays_until_the_rule_has_it() {
    let (engine, clock, store) = keeping();
    let id = page(&store, 0).upto;
    store.change_feed().note_gaps(vec!["other".into()]);
    assert_eq!((page(&store, id).gap_upto, store.change_feed().unshared_gaps().len()), (0, 0));
    store.change_feed().note_gaps(vec!["fruit".into()]);
    let store = store_at(&Arc::new(engine.crash(CrashLoss::Power)), &clock, 2);
    keep(&store, Some("1h"));
    let gap = store.change_feed().unshared_gaps()["fruit"];
    assert_eq!((gap > id, page(&store, id).gap_upto), (true, gap));
    let feed_start = FeedStart { began_us: 1, after_us: gap };
    let rule = BucketRule { keep_changes: "1h".parse().ok(), feed_start, ..BucketRule::default() };
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
    assert_eq!((store.change_feed().unshared_gaps().len(), page(&store, id).since), (0, gap));
}

/// Reads each key as soon as it learns of its write, and notes whether it has found that write.
#[derive(Default)]
struct Rereading(OnceLock<Weak<Store>>, Mutex<Vec<bool>>);

impl WriteObserver for Rereading {
    fn written(&self, row: &Bytes, envelope: &Bytes) {
        let stored = self.0.get().and_then(Weak::upgrade).unwrap().stored(&Key::from_row(row.clone()).unwrap());
        self.1.lock().unwrap().push(stored == StoredKey::Found(envelope.clone()));
    }

    fn observes(&self, _: &str) -> bool {
        true
    }

    fn expired(&self, _: &Key, _: &Bytes, _: u64) {}
}

#[test]
fn a_read_shows_a_write_by_the_time_that_it_is_reported() {
    // Only a store with a directory has a cache of values.
    let directory = tempfile::tempdir().unwrap();
    let (store, observer) = (Arc::new(start(directory.path())), Arc::<Rereading>::default());
    assert!(observer.0.set(Arc::downgrade(&store)).is_ok());
    store.observe(observer.clone());
    ["1", "2"].into_iter().for_each(|value| put_durably(&store, "a", value));
    assert_eq!(*observer.1.lock().unwrap(), [true, true]);
}

#[test]
fn an_expiry_gets_its_entry_also_after_a_long_stop() {
    let (engine, _, store) = keeping();
    write(&store, &key("a"), Change { ttl: Some(Ttl::new(10).unwrap().into()), ..put("1") });
    let read = page(&store, 0).upto;
    let store = store_at(&Arc::new(engine.crash(CrashLoss::Power)), &TestClock::at(NOW_US + HOUR_US / 2), 2);
    keep(&store, Some("1h"));
    seconds(&store, 11);
    let expiries = Vec::from_iter(page(&store, read).changes.iter().map(|change| change.expired_us));
    assert_eq!((expiries, object(&store, &key("a")).has_value()), (vec![Some(NOW_US + 10 * SECOND_US)], false));
}

#[test]
fn a_tombstone_stays_for_as_long_as_its_change_is_kept() {
    let (_, clock, store) = keeping();
    write(&store, &key("a"), put("1"));
    write(&store, &key("a"), delete());
    let is_there_at = |expired_us| {
        let stable = StableContext { seen: object(&store, &key("a")).context, expired_us, gone: Vec::new() };
        let contexts = vec![(q(8).partition_of(key("a").token()), stable)];
        store.stability().join(contexts, store.stability().moment(), Box::new(drop)).unwrap();
        wait_until(&store, &clock, expired_us);
        store.stored(&key("a")) != StoredKey::Missing
    };
    assert_eq!([HOUR_US / 2, HOUR_US, 2 * HOUR_US].map(|age| is_there_at(NOW_US + age)), [true, true, false]);
}

#[test]
fn damaged_entries_are_never_passed_over() {
    let (engine, _, store) = keeping();
    let before = page(&store, 0).upto;
    write(&store, &key("a"), put("1"));
    let entries = engine.scan(Keyspace::Names, b"\x02fruit\0w", Some(&[3]), 1).unwrap();
    engine.damage_row(Keyspace::Names, &entries[0].0);
    assert!(
        store.change_feed().page(&question(before), store.change_feed().promise(&question(before)).unwrap()).is_err()
    );
    seconds(&store, 3);
    assert!(page(&store, before).since > before);
}
