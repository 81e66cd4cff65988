//! Tests of the pages that a replica sends, and of those with hints.

use std::collections::BTreeSet;
use std::sync::Arc;

use rondo_coordinator::Bucket;
use rondo_ring::{Epoch, Layout, Liveness, Member, PartitionCount, ReplicationFactor, Token};
use rondo_storage::engine::{Batch, Durability, Engine, Keyspace, MemoryEngine, Write};
use rondo_storage::store::{BlindPut, Change, IoMode};
use rondo_storage::versions::{ActorId, Conflict, Metadata};

use super::*;
use crate::time::SystemClock;

const THIS: NodeId = NodeId(1);
const Q: u16 = 2;

fn view() -> View {
    let (partitions, one) = (PartitionCount::new(Q).unwrap(), ReplicationFactor::new(1).unwrap());
    let layout = Layout::bootstrap(vec![Member { id: THIS, zone: "z".into(), weight: 1 }], partitions, one).unwrap();
    View::of_layout(THIS, Arc::new(layout), |_| Liveness::Up)
}

fn store() -> Store {
    Store::over(Arc::new(MemoryEngine::new()), Arc::new(SystemClock), ActorId(1), PartitionCount::new(Q).unwrap())
}

fn write(store: &Store, key: &Key, value: &'static str) -> Bytes {
    let change = Change {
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
    };
    store.update(key, &change, &[], Epoch::ANY, IoMode::Blocking, || Some(Box::new(|_| ()))).unwrap().object
}

fn key(number: usize) -> Key {
    Key::new("b", &number.to_string()).unwrap()
}

fn read(
    store: &Store,
    buckets: &Buckets,
    view: &View,
    partition: PartitionId,
    request: &PageRequest,
) -> Result<Page, StoreError> {
    to_page(store, buckets, view, request, scan(store, view, partition, request)?)
}

/// Reads all pages of a partition. Each request names at most `known_max` rows, as the command line does.
fn pages(store: &Store, partition: u16, known: &[(u64, u64)], known_max: usize) -> Vec<Page> {
    let (buckets, view, mut request) = (Buckets::new(Bucket::default()), view(), PageRequest::default());
    let mut pages: Vec<Page> = Vec::new();
    loop {
        let begin = token_of(&request.after).0;
        let rest = &known[known.partition_point(|(token, _)| *token < begin)..];
        request.known = rest.iter().take(known_max).copied().collect();
        request.known_upto = request.known.last().map(|(token, _)| *token).filter(|_| rest.len() > known_max);
        let page = read(store, &buckets, &view, PartitionId(partition), &request).unwrap();
        let next = page.next.clone();
        pages.push(page);
        match next {
            Some(next) => request.after = next,
            None => return pages,
        }
    }
}

fn ids(pages: &[Page]) -> Vec<(u64, u64)> {
    let id = |row: &PageRow| match row {
        PageRow::Known(id) => *id,
        PageRow::New(row, envelope) => (token_of(row).0, Object::digest(envelope).unwrap()),
    };
    pages.iter().flat_map(|page| &page.rows).map(id).collect()
}

#[test]
fn the_pages_have_each_row_once_and_send_only_what_is_new() {
    let store = store();
    (0..1_000).for_each(|number| drop(write(&store, &key(number), "12345")));
    let first: Vec<_> = (0..Q).flat_map(|partition| pages(&store, partition, &[], 9)).collect();
    let known = ids(&first);
    assert_eq!(known.iter().collect::<BTreeSet<_>>().len(), 1_000);
    assert!(known.is_sorted() && first.len() == usize::from(Q));
    assert_eq!(first.iter().map(|page| page.buckets["b"].bytes).sum::<u64>(), 5_000);

    write(&store, &key(7), "changed");
    write(&store, &key(1_000), "new");
    let second: Vec<_> = (0..Q).flat_map(|partition| pages(&store, partition, &known, 9)).collect();
    assert!(second.len() > 100, "a page ends where the known rows end");
    assert_eq!(ids(&second).len(), 1_001);
    let roots = (0..Q).fold(0, |all, partition| all ^ store.merkle().root(PartitionId(partition)).unwrap());
    assert_eq!(second.iter().fold(0, |all, page| all ^ page.digest.unwrap()), roots, "B5");
    let is_new = |row: &&PageRow| matches!(row, PageRow::New(..));
    assert_eq!(second.iter().flat_map(|page| &page.rows).filter(is_new).count(), 2);
}

#[test]
fn a_damaged_row_is_not_left_out() {
    let engine = Arc::new(MemoryEngine::new());
    let store = Store::over(engine.clone(), Arc::new(SystemClock), ActorId(1), PartitionCount::new(Q).unwrap());
    let page = |store: &Store| {
        let (buckets, request) = (Buckets::new(Bucket::default()), PageRequest::default());
        (0..Q).map(|partition| read(store, &buckets, &view(), PartitionId(partition), &request)).collect::<Vec<_>>()
    };
    write(&store, &key(1), "v");
    assert!(page(&store).iter().all(Result::is_ok));
    let damaged = Write { keyspace: Keyspace::Objects, key: key(2).row().clone(), value: Some("x".into()) };
    let (done, wait) = std::sync::mpsc::channel();
    let written = Box::new(move |result| done.send(result).unwrap());
    engine.submit(engine.generation(), Batch::from_vec(vec![damaged]), Durability::Fsync, written).unwrap();
    wait.recv().unwrap().unwrap();
    assert_eq!(page(&store).iter().filter(|page| matches!(page, Err(StoreError::Damaged))).count(), 1);
}

#[test]
fn a_cursor_of_another_partition_leads_nowhere() {
    let store = store();
    (0..100).for_each(|number| drop(write(&store, &key(number), "v")));
    let request = PageRequest { after: cursor_after(Token(u64::MAX)), ..PageRequest::default() };
    let page = read(&store, &Buckets::new(Bucket::default()), &view(), PartitionId(0), &request).unwrap();
    assert_eq!((page.rows, page.next), (vec![], None));
}

#[test]
fn all_hints_of_a_partition_are_found_page_by_page() {
    let (origin, store, q) = (store(), store(), PartitionCount::new(Q).unwrap());
    let count = ROWS_MAX + 2_000;
    for number in 0..2 * count {
        let (key, target) = (key(number), NodeId(7 + number as u128 % 2));
        let object = write(&origin, &key, "v");
        store.hints().keep(target, &key, &object, Durability::Fsync, || Some(Box::new(|_| ()))).unwrap();
    }
    let mut found = BTreeSet::new();
    for partition in (0..Q).map(PartitionId) {
        let (tokens, mut from) = (q.tokens(partition), None);
        loop {
            let page = hints(&store, tokens, from).unwrap();
            assert!(page.rows.iter().all(|(row, _)| q.partition_of(token_of(row)) == partition));
            found.extend(page.rows.into_iter().map(|(row, _)| row));
            from = page.next;
            if from.is_none() {
                break;
            }
        }
    }
    assert_eq!(found.len(), 2 * count);
    let (mut ranges, mut from) = (&[0, 1].map(|partition| q.tokens(PartitionId(partition)))[..], None);
    while !ranges.is_empty() {
        let (done, page) = many_hints(&store, ranges, from).unwrap();
        assert!(page.rows.len() < 2 * ROWS_MAX && page.rows.iter().all(|(row, _)| found.remove(row)));
        (ranges, from) = (&ranges[done..], page.next);
    }
    assert!(found.is_empty(), "one question covers both partitions");
}

#[test]
fn hints_that_could_not_be_counted_are_not_left_out() {
    let engine = Arc::new(MemoryEngine::new());
    let open = |actor| Store::over(engine.clone(), Arc::new(SystemClock), actor, PartitionCount::new(Q).unwrap());
    let object = write(&store(), &key(1), "v");
    open(ActorId(2)).hints().keep(NodeId(7), &key(1), &object, Durability::Fsync, || Some(Box::new(drop))).unwrap();
    engine.refuse_reads();
    let store = open(ActorId(3));
    engine.answer_reads();
    let found = || hints(&store, (Token(0), Token(u64::MAX)), None).map(|page| page.rows.len());
    assert_eq!(found(), Err(StoreError::Damaged));
    store.tick();
    assert_eq!(found(), Ok(1));
}
