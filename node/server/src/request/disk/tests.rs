//! Tests of the disk threads, with an engine whose reads hang for as long as a test needs.

#[path = "../../../../../storage/tests/storage/engine_hooks.rs"]
mod engine_hooks;

use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use rondo_ring::{Epoch, PartitionCount};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, Engine, Keyspace, MemoryEngine};
use rondo_storage::store::{BlindPut, BucketRule, BucketRules, Change, IoMode, StoredKey, Updated, WriteCallback};
use rondo_storage::versions::document::LARGE_JSON_BYTES;
use rondo_storage::versions::{ActorId, Conflict, Metadata};
use smallvec::SmallVec;

use self::engine_hooks::{Hooks, hooked};
use super::*;
use crate::time::SystemClock;

/// Time limit far above what any step here takes on a busy machine.
const SOON: Duration = Duration::from_secs(20);

/// Polls until the condition holds. The better helper of the `tests` package is not available here.
fn until(holds: impl Fn() -> bool) {
    let began = std::time::Instant::now();
    while !holds() {
        assert!(began.elapsed() < SOON, "the condition did not become true in time");
        std::thread::yield_now();
    }
}

/// An engine with a gate before its reads. It never answers from memory alone.
#[derive(Default)]
struct Gated {
    engine: MemoryEngine,
    shut: Mutex<bool>,
    opened: Condvar,
}

impl Gated {
    fn open(&self) {
        *self.shut.lock() = false;
        self.opened.notify_all();
    }
}

impl Hooks for Gated {
    fn inner(&self) -> &dyn Engine {
        &self.engine
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.opened.wait_while(&mut self.shut.lock(), |shut| *shut);
        self.engine.get(keyspace, key)
    }
}

/// An answer of a job.
#[derive(Debug, PartialEq)]
enum JobAnswer {
    Read(usize, Result<StoredKey, StoreError>),
    Merged(Result<(), StoreError>),
    Updated(Result<(), StoreError>),
    Durable(Result<(), EngineError>),
}

struct Bench {
    engine: Arc<Gated>,
    store: Arc<Store>,
    disk: Arc<Disk>,
    answers: (Sender<JobAnswer>, Receiver<JobAnswer>),
}

impl Bench {
    fn new(threads: usize, patience: Duration) -> Self {
        let (engine, partitions) = (Arc::new(Gated::default()), PartitionCount::new(8).unwrap());
        let store = Arc::new(Store::over(hooked(engine.clone()), Arc::new(SystemClock), ActorId(1), partitions));
        let disk = Disk::with_pool("disk", threads, patience, store.clone(), Clock::start(), Handle::current())
            .unwrap()
            .into();
        Self { engine, store, disk, answers: channel() }
    }

    /// Closes the gate, and waits until it blocks every thread.
    fn hang(&self) {
        *self.engine.shut.lock() = true;
        for number in 0..self.disk.pool.running.len() {
            self.read(number);
        }
        until(|| self.disk.pool.queue.lock().waiting.is_empty());
    }

    fn read(&self, number: usize) {
        let answer = self.answers.0.clone();
        self.disk
            .submit(ReadJob::new(key(), Epoch::ANY, move |read| answer.send(JobAnswer::Read(number, read)).unwrap()));
    }

    fn update(&self) {
        let (answer, durable) = (self.answers.0.clone(), self.answers.0.clone());
        let updated = move |updated: Result<Updated, _>| answer.send(JobAnswer::Updated(updated.map(drop))).unwrap();
        let durable = move |result| durable.send(JobAnswer::Durable(result)).unwrap();
        self.disk.submit(UpdateJob::new(key(), change(), SmallVec::new(), updated, durable));
    }

    fn merge(&self, object: Bytes) {
        let answer = self.answers.0.clone();
        let merged = move |result: Result<_, _>| answer.send(JobAnswer::Merged(result.map(drop))).unwrap();
        self.disk.submit(MergeJob::new(key(), object, None, Durability::Fsync, Epoch::ANY, merged));
    }

    fn next(&self) -> JobAnswer {
        self.answers.1.recv_timeout(SOON).expect("a job was not answered")
    }

    /// Returns `count` answers. There must be no others.
    fn all(self, count: usize) -> Vec<JobAnswer> {
        let answers: Vec<_> = (0..count).map(|_| self.next()).collect();
        until(|| self.disk.pool.is_idle());
        drop(self.disk);
        assert_eq!(self.answers.1.try_iter().next(), None, "a job was answered twice");
        answers
    }
}

fn key() -> Key {
    Key::new("fruit", "apple").unwrap()
}

fn change() -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: Some("red".into()),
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

fn given_up(answer: &JobAnswer) -> bool {
    let why = match answer {
        JobAnswer::Read(_, Err(why)) | JobAnswer::Merged(Err(why)) | JobAnswer::Updated(Err(why)) => why,
        _ => return false,
    };
    *why == StoreError::GivenUp
}

/// A time limit that no test reaches.
const AGES: Duration = Duration::from_secs(3_600);

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_job_is_answered_once() {
    let bench = Bench::new(3, AGES);
    bench.update();
    assert_eq!((bench.next(), bench.next()), (JobAnswer::Updated(Ok(())), JobAnswer::Durable(Ok(()))));
    (0..500).for_each(|number| bench.read(number));
    let read = |answer| match answer {
        JobAnswer::Read(number, Ok(StoredKey::Found(_))) => number,
        other => panic!("{other:?}"),
    };
    let mut numbers: Vec<_> = bench.all(500).into_iter().map(read).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..500).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn single_jobs_keep_to_one_thread_and_a_burst_wakes_all() {
    let bench = Bench::new(8, AGES);
    let sleeping = || bench.disk.pool.queue.lock().sleeping.clone();
    bench.hang();
    bench.engine.open();
    until(|| sleeping().len() == 8);

    let order = sleeping();
    bench.read(8);
    until(|| sleeping().len() == 8);
    assert_eq!(sleeping(), order);

    // No job ends behind the gate, so the queue becomes empty only if each thread wakes the next.
    bench.hang();
    bench.engine.open();
    bench.all(17);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_threads_work_on_small_rows_but_only_a_few_on_large_ones() {
    for (bytes, at_once) in [(10 << 10, THREADS), (LARGE_ROW_BYTES, LARGE_ROWS_AT_ONCE)] {
        let bench = Bench::new(THREADS, AGES);
        let change = Change { value: Some(vec![0; bytes].into()), ..change() };
        bench.store.update(&key(), &change, &[], Epoch::ANY, IoMode::Blocking, || Some(Box::new(drop))).unwrap();

        let (hold, running) = (Arc::new(parking_lot::RwLock::new(())), Arc::new(AtomicU64::new(0)));
        let held = hold.write();
        for _ in 0..THREADS {
            let (hold, running) = (hold.clone(), running.clone());
            let call = move |_: &Store, _, _: &dyn Fn() -> bool| {
                running.fetch_add(1, Ordering::SeqCst);
                drop(hold.read());
                Ok(())
            };
            bench.disk.submit(CallJob::new(call, drop).on(key()));
        }

        until(|| bench.disk.pool.queue.lock().waiting.is_empty());
        until(|| running.load(Ordering::SeqCst) >= at_once as u64);
        assert_eq!(running.load(Ordering::SeqCst), at_once as u64);

        drop(held);
        until(|| running.load(Ordering::SeqCst) == THREADS as u64);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn what_does_not_fit_is_refused_at_once() {
    let bench = Bench::new(2, AGES);
    bench.hang();
    (0..WAITING_MAX).for_each(|_| bench.read(7));
    assert!(bench.answers.1.try_recv().is_err(), "the queue takes WAITING_MAX jobs");
    bench.read(8);
    assert_eq!(bench.answers.1.try_recv(), Ok(JobAnswer::Read(8, Err(EngineError::Busy.into()))));
    bench.engine.open();
    assert!(
        bench.all(2 + WAITING_MAX).iter().all(|answer| matches!(answer, JobAnswer::Read(_, Ok(StoredKey::Missing))))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn what_the_disk_does_not_answer_is_given_up_and_writes_nothing() {
    let bench = Bench::new(3, Duration::from_millis(20));
    *bench.engine.shut.lock() = true;
    let object = object_of_another();
    bench.read(0);
    bench.update();
    bench.merge(object);
    let answers = [bench.next(), bench.next(), bench.next()];
    assert!(answers.iter().all(given_up), "{answers:?}");

    bench.read(1);
    let at_once = bench.answers.1.try_recv();
    assert!(
        at_once.as_ref().is_ok_and(given_up),
        "a job must be refused at once while every thread is blocked: {at_once:?}"
    );
    bench.engine.open();
    until(|| bench.disk.pool.is_idle());
    assert_eq!(bench.store.stored(&key()), StoredKey::Missing);
    assert_eq!(bench.disk.refused_total(), 4);
    bench.all(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn at_the_end_what_waits_is_refused_and_what_is_being_done_is_answered() {
    let bench = Bench::new(1, AGES);
    bench.hang();
    (1..4).for_each(|number| bench.read(number));
    bench.disk.pool.close();
    bench.read(4);
    let closed = |number| JobAnswer::Read(number, Err(EngineError::Closed.into()));
    let refused = [bench.next(), bench.next(), bench.next(), bench.next()];
    assert_eq!(refused, [1, 2, 3, 4].map(closed));
    bench.engine.open();
    assert_eq!(bench.all(1), [JobAnswer::Read(0, Ok(StoredKey::Missing))]);
}

/// Returns an envelope that another store has made.
fn object_of_another() -> Bytes {
    let (engine, partitions) = (Arc::new(MemoryEngine::new()), PartitionCount::new(8).unwrap());
    let other = Store::over(engine, Arc::new(SystemClock), ActorId(2), partitions);
    other.update(&key(), &change(), &[], Epoch::ANY, IoMode::Blocking, || Some(Box::new(|_| ()))).unwrap().object
}

#[tokio::test(flavor = "multi_thread")]
async fn the_callback_of_a_job_can_start_a_task() {
    let bench = Bench::new(1, SOON);
    let answer = bench.answers.0.clone();
    let later = move |read| drop(rondo_host::spawn(async move { answer.send(JobAnswer::Read(7, read)).unwrap() }));
    bench.disk.submit(ReadJob::new(key(), Epoch::ANY, later));
    assert!(matches!(bench.next(), JobAnswer::Read(7, Ok(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_with_much_json_leave_the_threads_to_other_jobs() {
    let mut bench = Bench::new(1, SOON);
    bench.disk = Disk::start(bench.store.clone(), Clock::start(), Duration::ZERO, Handle::current()).unwrap();
    let large = Change { value: Some(vec![b'1'; LARGE_JSON_BYTES + 1].into()), ..change() };
    let (store, done) = (&bench.store, || -> Option<WriteCallback> { Some(Box::new(drop)) });
    let object = store.update(&key(), &large, &[], Epoch::ANY, IoMode::Blocking, done).unwrap().object;
    let rule = BucketRule { holds_documents: true, ..BucketRule::default() };
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
    store.merge(&key(), &object, Durability::Fsync, Epoch::ANY, IoMode::Blocking, |_| done()).unwrap();

    bench.merge(object);
    assert_eq!((bench.next(), bench.disk.jobs_total()), (JobAnswer::Merged(Ok(())), 0));
    bench.read(0);
    assert!(matches!((bench.next(), bench.disk.jobs_total()), (JobAnswer::Read(0, _), 1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_refusals_of_both_pools_are_counted() {
    let bench = Bench::new(1, AGES);
    let disk = Disk::start(bench.store.clone(), Clock::start(), Duration::ZERO, Handle::current()).unwrap();

    for closed in [&*disk, disk.bulky.as_deref().unwrap()] {
        closed.pool.close();
        closed.submit(ReadJob::new(key(), Epoch::ANY, |_| ()));
    }
    assert_eq!(disk.refused_total(), 2);
}
