//! Keeps this node's recent writes to each watched bucket in a log in memory, from which watches get their events.
//!
//! The store passes each write to the [`ChangeLog`], which adds it to the log of its bucket under a *stamp*: a time in
//! µs that rises with each change. Values that expire are logged like writes. Nodes with watchers, including this one,
//! poll the logs for pages of the changes after a stamp. For example, with stamps in seconds:
//!
//! 1. The log begins at 10, and gets changes at 12 and 15.
//! 2. At 20, a node asks for the changes after 12. Its page has the change at 15, `since` = 10 and `upto` = 20.
//! 3. The node next asks for the changes after 20.
//! 4. If this node has restarted meanwhile, a new log begins, say at 30. The page has `since` = 30, which tells the
//!    reader that it may have missed changes.
//!
//! A bucket has a log from the first request for it until ten minutes after the last one. So a client that comes back
//! within that time gets what it has missed, unless the log has outgrown its share of memory.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rondo_storage::Key;
use rondo_storage::store::{WallClock, WriteObserver};
use rondo_storage::versions::Object;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::feed::PageReaders;
use super::request::WatchPageRequest;
use super::scope::WatchScope;
use crate::time::SystemClock;

/// Maximum number of changes of one bucket.
const CHANGES_MAX: usize = 100_000;
/// The range for the size of all logs of a node. Each has an equal share.
const BYTES_MIN: u64 = 32 << 20;
const BYTES_MAX: u64 = 256 << 20;
/// The approximate size of a change that a watch remembers to remove duplicates. Only `remembered_max` uses it.
const REMEMBERED_BYTES: usize = 1 << 10;
/// Size of a change in memory without its key and its object.
const CHANGE_BYTES: usize = 64;
/// Maximum number of logs. Each node of the cluster can have watchers of other buckets.
const LOGS_MAX: usize = 10_000;
/// Maximum number of changes in one page.
const PAGE_CHANGES_MAX: usize = 500;
/// Maximum size of the changes in one response. A page may exceed it with its first change.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// How long a log is kept after the last request.
pub(super) const KEPT: Duration = Duration::from_secs(600);
/// A tolerance of 0.1 s. A log that begins at most this long after a reader's stamp still counts as complete for that
/// reader. No earlier log can have been lost in between, because no node restarts so quickly.
pub(super) const BEGIN_US: u64 = 100_000;
/// How long a request waits for a change.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a response waits for more changes after the first one.
const GATHER_PAUSE: Duration = Duration::from_millis(2);

/// A write on one node, or the expiry of a value there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Change {
    /// Later writes of the same node have higher stamps. They are near its wall clock, in µs since 1970.
    pub(super) stamp: u64,
    pub(super) key: String,
    /// The encoded object, without its values.
    pub(super) object: Bytes,
    /// When the value expired, in µs since 1970. `None` for a write. It is encoded at the end of a response.
    #[serde(skip)]
    pub(super) expired_us: Option<u64>,
}

/// A request for a page of one bucket's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogRequest {
    /// The [`WatchScope`] as text: a whole bucket, or one partition of it. The page has only the keys of that scope.
    pub(super) scope: String,
    /// The page begins after this stamp.
    pub(super) after: u64,
}

/// Some changes of one bucket.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChangePage {
    /// How far back the log reaches: it has all changes with a higher stamp. This is not where the page begins.
    pub(super) since: u64,
    /// The page has all changes up to this stamp, so the next request continues after it.
    pub(super) upto: u64,
    /// Whether more changes are there already.
    pub(super) has_more: bool,
    pub(super) changes: Vec<Change>,
}

impl ChangePage {
    /// Whether the log may lack changes after `stamp`, up to which the caller had read before this page.
    pub(super) fn lacks_some_after(&self, stamp: u64) -> bool {
        let begins_too_late = self.since > stamp.saturating_add(BEGIN_US);
        // Rare: a page that ends before the caller's position shows that the log's stamps have gone back.
        let was_clock_set_back = self.upto < stamp;
        begins_too_late || was_clock_set_back
    }
}

/// The log of one bucket.
struct BucketLog {
    /// The log has all changes with a higher stamp. This is when it began, or the stamp of the last dropped change.
    since: u64,
    /// The highest stamp that a change or a page has had. The next change gets a higher one.
    last_stamp: u64,
    last_request: Instant,
    /// The changes, in the order of their stamps.
    changes: VecDeque<Change>,
    /// The size of `changes`.
    bytes: usize,
}

/// The logs of this node.
pub(crate) struct ChangeLog {
    /// The limit for the size of all logs together.
    bytes_max: usize,
    buckets: RwLock<HashMap<String, Arc<Mutex<BucketLog>>>>,
    /// Whether there is any log. Most nodes have none, and each write looks here.
    is_used: AtomicBool,
    /// Notified when a log begins.
    begun: Notify,
    /// Notified when any log gets a change.
    grown: Notify,
    /// Permits that limit the concurrent reads of the change feed from this node's disk. The logs do not use them.
    pub(super) feed_pages: PageReaders,
}

impl ChangeLog {
    /// Creates the logs. Their size is twice the node's limit for HTTP bodies in flight, so it scales with its memory.
    pub(crate) fn new(body_bytes_in_flight: u64) -> Self {
        Self {
            bytes_max: body_bytes_in_flight.saturating_mul(2).clamp(BYTES_MIN, BYTES_MAX) as usize,
            buckets: RwLock::default(),
            is_used: AtomicBool::new(false),
            begun: Notify::new(),
            grown: Notify::new(),
            feed_pages: PageReaders::default(),
        }
    }

    /// How many changes this node's own watches may remember in order to remove duplicate events. They may take as much
    /// memory as the logs.
    pub(super) fn remembered_max(&self) -> usize {
        self.bytes_max / REMEMBERED_BYTES
    }

    /// Like [`pages`](Self::pages), but waits for up to a second if nothing has changed.
    pub(super) async fn wait_for_pages(&self, requests: &[LogRequest]) -> Vec<Option<ChangePage>> {
        let until = Instant::now() + WAIT_MAX;
        loop {
            // This comes before the pages are read, so that a change just after them is not missed.
            let grown = self.grown.notified();

            let pages = self.pages(requests);
            let has_changes = pages.iter().flatten().any(|page| page.has_more || !page.changes.is_empty());
            if has_changes || Instant::now() >= until {
                return pages;
            }

            tokio::select! {
                biased;
                () = grown => sleep(GATHER_PAUSE).await,
                () = sleep_until(until) => {}
            }
        }
    }

    /// Returns the encoded response to another node's request.
    pub(crate) async fn answer_peer(&self, message: WatchPageRequest) -> Vec<u8> {
        let requests = &message.requests;
        let pages = if message.waits { self.wait_for_pages(requests).await } else { self.pages(requests) };
        message.encode_answer(pages)
    }

    /// Whether there is any log.
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Waits until there is a log. Only one task may wait.
    pub(super) async fn until_used(&self) {
        while !self.is_used() {
            self.begun.notified().await;
        }
    }

    /// Returns a page for each request, and begins the logs that do not exist yet. A page is `None` if the scope is
    /// malformed, or if the node has too many logs.
    pub(super) fn pages(&self, requests: &[LogRequest]) -> Vec<Option<ChangePage>> {
        let mut bytes_left = RESPONSE_BYTES_MAX;
        requests.iter().map(|request| self.page(request, &mut bytes_left)).collect()
    }

    fn page(&self, request: &LogRequest, bytes_left: &mut usize) -> Option<ChangePage> {
        let scope = WatchScope::parse(&request.scope)?;
        let log = self.get_or_begin(&scope.bucket)?;
        Some(log.lock().page(&scope, request.after, bytes_left))
    }

    /// Returns the log of a bucket, and begins it if need be. Returns `None` if there are too many logs.
    fn get_or_begin(&self, name: &str) -> Option<Arc<Mutex<BucketLog>>> {
        if let Some(log) = self.buckets.read().get(name) {
            return Some(log.clone());
        }

        if self.buckets.read().len() >= LOGS_MAX {
            self.forget_unused();
        }
        let mut buckets = self.buckets.write();
        if !buckets.contains_key(name) && buckets.len() >= LOGS_MAX {
            return None;
        }

        // The flag is set before the log gets its first stamp, so that no write after that stamp is missed.
        self.is_used.store(true, Ordering::SeqCst);
        self.begun.notify_one();
        Some(buckets.entry(name.to_owned()).or_insert_with(BucketLog::begin).clone())
    }

    /// Adds a change to the log of its bucket, if the bucket has one.
    fn note(&self, key: &Key, envelope: &Bytes, expired_us: Option<u64>) {
        let buckets = self.buckets.read();
        let Some(log) = buckets.get(key.bucket()).cloned() else { return };
        let share_bytes = self.bytes_max / buckets.len();
        drop(buckets);

        // The envelope was written or checked by this process.
        let Ok(object) = Object::decode_verified(envelope) else { return };
        log.lock().push(key.key(), object.summary().encode(), expired_us, share_bytes);
        self.grown.notify_waiters();
    }

    /// Removes the logs that no node has requested lately, and shortens those that exceed their present share.
    pub(super) fn forget_unused(&self) {
        let mut unused = Vec::new();
        let buckets = self.buckets.read();
        for (name, log) in buckets.iter() {
            let mut log = log.lock();
            log.shorten(self.bytes_max / buckets.len());
            if log.last_request.elapsed() > KEPT {
                unused.push(name.clone());
            }
        }
        drop(buckets);

        if unused.is_empty() {
            return;
        }

        let mut buckets = self.buckets.write();
        let removed: Vec<_> = unused.iter().filter_map(|name| buckets.remove(name)).collect();
        self.is_used.store(!buckets.is_empty(), Ordering::SeqCst);
        drop(buckets);

        // Freeing the logs can take long, so it happens outside the lock, for which writes wait.
        drop(removed);
    }
}

impl BucketLog {
    fn begin() -> Arc<Mutex<Self>> {
        let now = SystemClock.now_us();
        let log =
            Self { since: now, last_stamp: now, last_request: Instant::now(), changes: VecDeque::new(), bytes: 0 };
        Arc::new(Mutex::new(log))
    }

    /// Returns the changes of a scope after a stamp, as far as they fit, and subtracts their size from `bytes_left`.
    fn page(&mut self, scope: &WatchScope, after: u64, bytes_left: &mut usize) -> ChangePage {
        self.last_request = Instant::now();

        // Move `last_stamp` up to the present, so that the page can say that it is complete until now even if nothing
        // has changed. `push` gives later changes a higher stamp.
        self.last_stamp = self.last_stamp.max(SystemClock.now_us());

        // Rare: a stamp in the future is from another node's clock, or from before this clock was set back. It says
        // nothing about this log, so the page starts at the log's beginning.
        let is_from_another_clock = after > self.last_stamp;
        let first =
            if is_from_another_clock { 0 } else { self.changes.partition_point(|change| change.stamp <= after) };

        // `end` is the index after the last change that the page covers. It also advances over changes outside the
        // scope, which the page leaves out. If there is a change, it advances at least once, so `end - 1` is valid.
        let mut changes = Vec::new();
        let mut end = first;
        for change in self.changes.range(first..).take(PAGE_CHANGES_MAX) {
            if scope.has(&change.key) {
                if change.bytes() > *bytes_left && !changes.is_empty() {
                    break;
                }
                *bytes_left = bytes_left.saturating_sub(change.bytes());
                changes.push(change.clone());
            }
            end += 1;
        }

        let has_more = end < self.changes.len();
        let upto = if has_more { self.changes[end - 1].stamp } else { self.last_stamp };
        ChangePage { since: self.since, upto, has_more, changes }
    }

    fn push(&mut self, key: &str, object: Bytes, expired_us: Option<u64>, bytes_max: usize) {
        self.last_stamp = SystemClock.now_us().max(self.last_stamp + 1);
        let change = Change { stamp: self.last_stamp, key: key.to_owned(), object, expired_us };

        self.bytes += change.bytes();
        self.changes.push_back(change);
        self.shorten(bytes_max);
    }

    /// Drops the oldest changes until the log is within its limits.
    fn shorten(&mut self, bytes_max: usize) {
        while self.changes.len() > CHANGES_MAX || self.bytes > bytes_max {
            let Some(oldest) = self.changes.pop_front() else { break };
            self.bytes -= oldest.bytes();
            self.since = oldest.stamp;
        }
    }
}

impl Change {
    fn bytes(&self) -> usize {
        CHANGE_BYTES + self.key.len() + self.object.len()
    }
}

impl WriteObserver for ChangeLog {
    /// `row` is the encoded key of the write, and `envelope` the encoded object.
    fn written(&self, row: &Bytes, envelope: &Bytes) {
        if self.is_used()
            && let Ok(key) = Key::from_row(row.clone())
        {
            self.note(&key, envelope, None);
        }
    }

    fn observes(&self, bucket: &str) -> bool {
        self.buckets.read().contains_key(bucket)
    }

    fn expired(&self, key: &Key, envelope: &Bytes, at_us: u64) {
        self.note(key, envelope, Some(at_us));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_storage::versions::{ActorId, Dot, Metadata, Sibling};

    fn write(log: &ChangeLog, bucket: &str, key: &str, counter: u64) {
        let mut object = Object::default();
        let dot = Dot { actor: ActorId(1), counter };
        let value = Some(Bytes::from(vec![7; 1_000]));
        object.update(&Default::default(), Sibling { dot, value, metadata: Metadata::default() });
        log.written(Key::new(bucket, key).unwrap().row(), &object.encode());
    }

    fn page(log: &ChangeLog, after: u64) -> ChangePage {
        log.pages(&[LogRequest { scope: "b".into(), after }]).remove(0).unwrap()
    }

    #[test]
    fn a_bucket_is_noted_from_the_first_question_on() {
        let (log, before) = (ChangeLog::new(BYTES_MAX), SystemClock.now_us());
        write(&log, "b", "early", 1);
        let begun = page(&log, before);
        assert!(begun.changes.is_empty() && begun.upto >= begun.since && begun.since >= before);
        write(&log, "b", "k1", 2);
        write(&log, "other", "k", 3);
        write(&log, "b", "k2", 4);
        let both = page(&log, begun.upto);
        assert_eq!(both.changes.iter().map(|change| &*change.key).collect::<Vec<_>>(), ["k1", "k2"]);
        assert!(both.changes[0].object.len() < 200, "without the value");
        assert_eq!(page(&log, both.changes[0].stamp).changes.len(), 1);
        assert!(page(&log, both.upto).changes.is_empty());
        assert_eq!(page(&log, both.upto + 3_600_000_000).changes.len(), 2, "from another clock");
        log.forget_unused();
        assert!(!page(&log, begun.upto).changes.is_empty(), "it is still in use");
    }

    #[test]
    fn a_question_for_a_partition_passes_the_changes_of_others() {
        let (log, bucket) = (ChangeLog::new(BYTES_MAX), "b~grouped");
        let of = rondo_ring::PartitionCount::new(256).unwrap();
        let scope = WatchScope::around(bucket, Key::new(bucket, "here").unwrap().token(), of);
        let page = |after| log.pages(&[LogRequest { scope: scope.to_string(), after }]).remove(0).unwrap();
        let begun = page(0);
        (1..=PAGE_CHANGES_MAX as u64).for_each(|counter| write(&log, bucket, "there/1", counter));
        write(&log, bucket, "here/1", 1);
        let first = page(begun.upto);
        assert!(first.changes.is_empty() && first.has_more);
        assert_eq!(page(first.upto).changes.iter().map(|change| &*change.key).collect::<Vec<_>>(), ["here/1"]);
    }

    #[tokio::test]
    async fn a_question_waits_for_a_change() {
        let log = Arc::new(ChangeLog::new(BYTES_MAX));
        let begun = page(&log, 0);
        let asking = rondo_host::spawn({
            let log = log.clone();
            async move { log.wait_for_pages(&[LogRequest { scope: "b".into(), after: begun.upto }]).await }
        });
        tokio::task::yield_now().await;
        write(&log, "b", "k", 1);
        assert_eq!(asking.await.unwrap()[0].as_ref().unwrap().changes.len(), 1);
    }

    #[test]
    fn a_long_log_loses_its_beginning_and_says_so() {
        let log = ChangeLog::new(BYTES_MAX);
        let begun = page(&log, 0);
        (1..=CHANGES_MAX as u64 + 5).for_each(|counter| write(&log, "b", "k", counter));
        let later = page(&log, begun.upto);
        assert!(later.since > begun.upto && later.has_more && later.changes.len() <= PAGE_CHANGES_MAX);
    }

    #[test]
    fn a_node_with_little_memory_has_shorter_logs() {
        let kept = |body_bytes_in_flight| {
            let log = ChangeLog::new(body_bytes_in_flight);
            let (begun, key) = (page(&log, 0), "k".repeat(1_000));
            (1..=BYTES_MIN / 1_000).for_each(|counter| write(&log, "b", &key, counter));
            page(&log, begun.upto).since <= begun.upto
        };
        assert_eq!([16 << 20, 256 << 20].map(kept), [false, true]);
    }

    #[test]
    fn a_log_lacks_what_was_written_before_a_restart_or_under_another_clock() {
        let page = |since, upto| ChangePage { since, upto, ..ChangePage::default() };
        assert!(!page(5, 10).lacks_some_after(7));
        assert!(!page(5 + BEGIN_US, 5 + BEGIN_US).lacks_some_after(5), "it has only begun");
        assert!(page(6 + BEGIN_US, 6 + BEGIN_US).lacks_some_after(5));
        assert!(page(5, 10).lacks_some_after(11) && page(5, 10).lacks_some_after(u64::MAX));
    }
}
