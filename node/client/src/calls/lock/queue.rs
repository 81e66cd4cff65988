//! Orders the clients that wait for a lock. `_queue.py` of the Python client follows the same rules.
//!
//! The order only says who may try. The conditional write of the lock decides who holds it. So a queue that is lost, or
//! a client that ignores it, costs fairness but never safety.
//!
//! The waiters poll three kinds of keys in the lock's bucket:
//!
//! - The *queue* has the ids of the waiters, one in each line. It is replaced with a conditional write.
//! - The [*tickets*](super::tickets) are a second list of ids. A distant waiter can lose the race to write the queue
//!   again and again. So a waiter first secures its place by appending a ticket, which needs no condition. Tickets
//!   alone would not do, because clients of release 0.3.0 know only the queue.
//! - Each waiter renews a short-lived key of its own, its *heartbeat*. A waiter without one is dead, and is removed by
//!   the next in line.
//!
//! The order is that of the queue, followed by the waiters that have only a ticket. Here is a poll by Dan, after Cy has
//! died:
//!
//! ```text
//! before:   queue: Ann           tickets: Ann Bob Cy Dan
//! after:    queue: Ann Bob Dan   tickets: Ann Bob Dan
//! ```
//!
//! Dan finds no heartbeat of Cy, but one of Bob, and looks no further. So two waiters are ahead of him. He removes Cy's
//! ticket, and writes the queue with himself and those before him.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::time::timeout;

use super::host_name;
use super::tickets::{Tickets, parse_ticket_ids};
use crate::attempts::random_id;
use crate::{Client, Entry, ErrorKind, Result, Version};

// These keys must not collide with a lock (`NAME`) or with its counter of fencing numbers (`fences/NAME`). No lock's
// name may begin with `fences/`, so neither can begin with `fences/fences/`.
const QUEUES: &str = "fences/fences/queues/";
const TICKETS: &str = "fences/fences/ticket/";
const HEARTBEATS: &str = "fences/fences/waiters/";

const HEARTBEAT_TTL: Duration = Duration::from_secs(5);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A queue whose waiters have all died disappears after this time. Living waiters join it again.
pub(super) const QUEUE_TTL: Duration = Duration::from_secs(7 * 86_400);

/// The length of a full queue. Further waiters stand behind it in no order.
const WAITERS_MAX: usize = 1_000;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// While the queue stands still, the poll interval grows to the length of the standstill divided by this number.
const POLLS_PER_STANDSTILL: u32 = 8;

/// One client's place in the queue of a lock.
pub(super) struct Waiter {
    client: Client,
    bucket: String,
    lock_name: String,
    id: String,
    tickets: Tickets,

    /// Whether this client has joined the queue, and not left it yet.
    is_waiting: bool,

    heartbeat_at: Option<Instant>,

    /// The version of the lock when this client first found it free, but reserved for another waiter.
    first_seen_version: Option<Version>,

    /// The number of waiters before this one at the last poll.
    ahead: usize,

    /// When `ahead` last changed.
    moved_at: Instant,
}

impl Waiter {
    pub(super) fn new(client: Client, bucket: &str, name: &str) -> Result<Self> {
        let tickets = Tickets { client: client.clone(), bucket: bucket.into(), key: format!("{TICKETS}{name}") };

        Ok(Self {
            client,
            bucket: bucket.into(),
            lock_name: name.into(),
            id: random_id()?,
            tickets,
            is_waiting: false,
            heartbeat_at: None,
            first_seen_version: None,
            ahead: 0,
            moved_at: Instant::now(),
        })
    }

    /// Polls the queue, and returns whether no living waiter stands before this client.
    pub(super) async fn is_first(&mut self) -> Result<bool> {
        let ahead = match self.poll().await {
            Ok(ahead) => ahead,
            // A lock also works if the nodes reject its queue, for example because the queue's key is too long.
            Err(error) if error.kind() == ErrorKind::Refused => 0,
            Err(error) => return Err(error),
        };

        if ahead != self.ahead {
            self.ahead = ahead;
            self.moved_at = Instant::now();
        }
        Ok(ahead == 0)
    }

    /// Whether the last poll has found a waiter before this client.
    pub(super) fn is_behind(&self) -> bool {
        self.ahead > 0
    }

    /// Begins to wait after a failed attempt to take the lock: starts the heartbeat, and appends a ticket. The next
    /// poll adds this client to the queue. If the lock is free but another waiter is ahead, this may do nothing, and
    /// the caller just polls on.
    pub(super) async fn join(&mut self) {
        if self.is_waiting {
            return;
        }

        // A client does not queue for a lock that is merely *reserved*: free, but with another waiter ahead. Otherwise,
        // clients that are killed after a short wait could keep each other from a free lock for ever:
        //
        // 1. Ann dies in the queue, and her heartbeat lasts a few more seconds.
        // 2. Bob joins behind her, and dies before her heartbeat has expired.
        // 3. The next client joins behind Bob, and so on.
        if self.is_behind() && !self.sees_lock_in_use().await {
            return;
        }
        self.is_waiting = true;

        // The heartbeat comes first, because an id without one is removed. The next poll makes up for a failure.
        if self.renew_heartbeat().await.is_ok() && self.ahead < WAITERS_MAX {
            self.tickets.append(&self.id).await;
        }
    }

    /// Whether the lock is held now, or has been since this client first looked at it.
    async fn sees_lock_in_use(&mut self) -> bool {
        let Ok(lock) = self.client.get(&self.bucket, &self.lock_name).await else { return false };
        let first_seen = self.first_seen_version.get_or_insert_with(|| lock.version.clone());

        !lock.values.is_empty() || *first_seen != lock.version
    }

    /// The time until the next poll. It is short near the head of a queue that moves: 30 ms with two waiters ahead, but
    /// 250 ms once the queue has stood still for 2 s.
    pub(super) fn poll_interval(&self) -> Duration {
        let by_standstill = self.moved_at.elapsed() / POLLS_PER_STANDSTILL;
        let by_position = POLL_INTERVAL_MIN * (self.ahead as u32 + 1);

        by_standstill.max(by_position).min(POLL_INTERVAL_MAX)
    }

    /// Leaves the queue. If that fails, the heartbeat expires, and the next waiter removes this one.
    pub(super) async fn leave(&mut self) {
        if !self.is_waiting {
            return;
        }
        self.is_waiting = false;

        // With `is_waiting` false, the poll takes this client out of the queue and the tickets.
        let leaving = async {
            self.client.delete(&self.bucket, &heartbeat_key(&self.id)).await?;
            self.poll().await
        };
        let _ = timeout(HEARTBEAT_TTL, leaving).await;
    }

    /// Brings the queue up to date, and returns the number of waiters before this client. This adds or removes the
    /// client itself, and removes the dead waiters directly before it.
    async fn poll(&mut self) -> Result<usize> {
        self.renew_heartbeat().await?;

        let queue_key = format!("{QUEUES}{}", self.lock_name);
        let reads = [self.client.get(&self.bucket, &queue_key), self.client.get(&self.bucket, &self.tickets.key)];
        let mut entries = self.client.batch(reads).await?;
        let queue_entry = entries.remove(0)?;
        let tickets_entry = entries.remove(0)?;

        let old_queue = parse_queue(&queue_entry);
        let ticket_ids = parse_ticket_ids(&tickets_entry);
        let waiters = all_waiters(&old_queue, &ticket_ids);

        // A client that is in neither list stands behind all others.
        let position = waiters.iter().position(|id| *id == self.id).unwrap_or(waiters.len());
        // `waiters[ahead..position]` are dead. In [Ann, dead, dead, this client], `position` is 3 and `ahead` is 1.
        let ahead = self.count_through_last_living(&waiters[..position]).await?;

        let belongs_in_queue = self.is_waiting && ahead < WAITERS_MAX;
        // This client is in neither list, for example because it was taken for dead. It goes to the end.
        if belongs_in_queue && position == waiters.len() {
            self.tickets.append(&self.id).await;
        }

        // The tickets are removed before the queue is written, because one that is left would enter the queue again.
        let mut removed = waiters[ahead..position].to_vec();
        if !belongs_in_queue {
            removed.push(&self.id);
        }
        self.tickets.remove(&tickets_entry, &removed).await;

        // The new queue has those ahead, then this client, and then those who were behind it in the old queue.
        let mut new_queue = waiters[..ahead].to_vec();
        if belongs_in_queue {
            new_queue.push(&self.id);
        }
        new_queue.extend(old_queue.iter().skip(position + 1));
        new_queue.truncate(WAITERS_MAX);

        if new_queue != old_queue {
            self.write_queue(&queue_key, &new_queue, &queue_entry).await?;
        }
        Ok(ahead)
    }

    /// Counts these waiters up to and including the last one that still has a heartbeat.
    async fn count_through_last_living(&self, waiters: &[&str]) -> Result<usize> {
        for (index, id) in waiters.iter().enumerate().rev() {
            let heartbeat = self.client.get(&self.bucket, &heartbeat_key(id)).await?;
            if !heartbeat.values.is_empty() {
                return Ok(index + 1);
            }
        }

        Ok(0)
    }

    /// Replaces the queue, unless it has changed since it was read as `old`.
    async fn write_queue(&self, key: &str, ids: &[&str], old: &Entry) -> Result<()> {
        let written = if ids.is_empty() {
            self.client.delete(&self.bucket, key).if_unchanged(old).await
        } else {
            self.client.put(&self.bucket, key, ids.join("\n")).ttl(QUEUE_TTL).if_unchanged(old).await
        };

        match written {
            Ok(_) => Ok(()),
            // Another waiter has written first. The next poll makes up for it.
            Err(error) if error.kind() == ErrorKind::ConditionFailed => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn renew_heartbeat(&mut self) -> Result<()> {
        let now = Instant::now();

        if self.is_waiting && self.heartbeat_at.is_none_or(|at| now >= at + HEARTBEAT_INTERVAL) {
            self.client.put(&self.bucket, &heartbeat_key(&self.id), host_name()).ttl(HEARTBEAT_TTL).await?;
            self.heartbeat_at = Some(now);
        }
        Ok(())
    }
}

impl Drop for Waiter {
    /// A call that is cancelled gives up its place at once.
    fn drop(&mut self) {
        if self.is_waiting
            && let Ok(runtime) = Handle::try_current()
        {
            let delete = self.client.delete(&self.bucket, &heartbeat_key(&self.id));
            runtime.spawn(delete.into_future());
        }
    }
}

/// Returns the ids in a queue. Anything but a single text counts as an empty queue.
fn parse_queue(entry: &Entry) -> Vec<&str> {
    let Ok(Some(text)) = entry.text() else { return Vec::new() };
    text.lines().take(WAITERS_MAX).collect()
}

/// Returns the waiters in the queue, and then those that have only a ticket so far.
fn all_waiters<'a>(queue: &[&'a str], tickets: &'a [String]) -> Vec<&'a str> {
    let mut waiters = queue.to_vec();
    let mut known: HashSet<&str> = queue.iter().copied().collect();

    for id in tickets {
        if known.insert(id) {
            waiters.push(id);
        }
    }

    waiters
}

fn heartbeat_key(id: &str) -> String {
    format!("{HEARTBEATS}{id}")
}
