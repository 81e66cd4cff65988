//! The order in which waiters get a lock. `_queue.py` of the Python client follows the same rules.
//!
//! A queue is a key with the ids of its waiters, one in each line. Each waiter renews a short-lived key of its own, its
//! sign. A waiter without a sign is removed by the next one. The signs of dead waiters expire side by side, so many of
//! them hold up a queue no longer than one does.
//!
//! A write of the queue has a condition, and a distant waiter can lose that race again and again. So a waiter first draws
//! a [ticket](super::tickets), which no other waiter can thwart. Those with only a ticket stand behind the queue, and each
//! enters the ones before it together with itself. The queue is still needed, because clients of release 0.3.0 know
//! nothing else.
//!
//! The queue only says who may try. The conditional write of the lock decides who has it. So a queue that is lost, or a
//! client that ignores it, costs fairness but never safety.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use super::tickets::{Tickets, ids_in};
use crate::attempts::random_name;
use crate::{Client, ErrorKind, Result, Version};

/// No lock has a name under `fences/`, so no fencing number has one of these.
const QUEUES: &str = "fences/fences/queues/";
const TICKETS: &str = "fences/fences/ticket/";
const SIGNS: &str = "fences/fences/waiters/";
const SIGN_TTL: Duration = Duration::from_secs(5);
const RENEW_AFTER: Duration = Duration::from_secs(1);
/// A queue whose waiters have all died disappears after this time. Living ones join it again.
pub(super) const QUEUE_TTL: Duration = Duration::from_secs(7 * 86_400);
/// Further waiters stand behind these in no order.
const WAITERS_MAX: usize = 1_000;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// One client's place in the queue of a lock.
pub(super) struct QueueEntry {
    client: Client,
    bucket: String,
    name: String,
    id: String,
    tickets: Tickets,
    is_waiting: bool,
    renewed: Option<Instant>,
    /// The version of the lock when this client first found it free, but reserved for another.
    seen_free: Option<Version>,
    /// The number of waiters before this one, and when that has last changed.
    ahead: usize,
    moved: Instant,
}

impl QueueEntry {
    pub(super) fn new(client: Client, bucket: &str, name: &str) -> Result<Self> {
        let tickets = Tickets { client: client.clone(), bucket: bucket.into(), key: format!("{TICKETS}{name}") };
        let (bucket, name, id, moved) = (bucket.into(), name.into(), random_name()?, Instant::now());
        Ok(Self {
            client,
            bucket,
            name,
            id,
            tickets,
            is_waiting: false,
            renewed: None,
            seen_free: None,
            ahead: 0,
            moved,
        })
    }

    /// Whether no living waiter stands before this client.
    pub(super) async fn is_first(&mut self) -> Result<bool> {
        let ahead = match self.advance().await {
            // A lock also works if its queue is refused, as for a name near the limit of keys.
            Err(error) if error.kind() == ErrorKind::Refused => 0,
            result => result?,
        };
        if ahead != self.ahead {
            (self.ahead, self.moved) = (ahead, Instant::now());
        }
        Ok(ahead == 0)
    }

    /// Whether the last look has found a waiter before this client.
    pub(super) fn is_behind(&self) -> bool {
        self.ahead > 0
    }

    /// Begins to wait after a failed attempt, once the lock is seen in use. Otherwise clients that are killed after a short
    /// wait, one after the other, would keep each other from a free lock for ever.
    pub(super) async fn join(&mut self) {
        if self.is_waiting || self.is_behind() && !self.sees_lock_in_use().await {
            return;
        }
        self.is_waiting = true;
        // The sign comes first, because an id without one is removed. The next look makes up for a failure.
        if self.renew_sign().await.is_ok() && self.ahead < WAITERS_MAX {
            self.tickets.draw(&self.id).await;
        }
    }

    async fn sees_lock_in_use(&mut self) -> bool {
        let Ok(lock) = self.client.get(&self.bucket, &self.name).await else { return false };
        let first = self.seen_free.get_or_insert_with(|| lock.version.clone());
        !lock.values.is_empty() || *first != lock.version
    }

    /// The time until the next look. It is short near the head of a queue that moves.
    pub(super) fn pause(&self) -> Duration {
        (self.moved.elapsed() / 8).max(PAUSE_MIN * (self.ahead as u32 + 1)).min(PAUSE_MAX)
    }

    /// Gives up the place. If that fails, its sign expires.
    pub(super) async fn leave(&mut self) {
        if std::mem::take(&mut self.is_waiting) {
            let leaving = async {
                self.client.delete(&self.bucket, &sign(&self.id)).await?;
                self.advance().await
            };
            let _ = tokio::time::timeout(SIGN_TTL, leaving).await;
        }
    }

    /// Brings the queue up to date, and returns the number of waiters before this client.
    async fn advance(&mut self) -> Result<usize> {
        self.renew_sign().await?;
        let (client, bucket, key) = (&self.client, &self.bucket, format!("{QUEUES}{}", self.name));
        let mut read = client.batch([client.get(bucket, &key), client.get(bucket, &self.tickets.key)]).await?;
        let (stored, drawn) = (read.remove(0)?, read.remove(0)?);
        let old: Vec<&str> = stored.text().ok().flatten().unwrap_or_default().lines().take(WAITERS_MAX).collect();
        let tickets = ids_in(&drawn);
        let order = in_order(&old, &tickets);
        let own = order.iter().position(|id| *id == self.id).unwrap_or(order.len());
        let mut ahead = own;
        while ahead > 0 && client.get(bucket, &sign(order[ahead - 1])).await?.values.is_empty() {
            ahead -= 1;
        }
        let has_place = self.is_waiting && ahead < WAITERS_MAX;
        if has_place && own == order.len() {
            self.tickets.draw(&self.id).await;
        }
        let mut gone = order[ahead..own].to_vec();
        gone.extend((!has_place).then_some(self.id.as_str()));
        // The tickets go first, because one that is left would get into the queue again.
        self.tickets.discard(&drawn, &gone).await;
        let mut new = order[..ahead].to_vec();
        new.extend(has_place.then_some(self.id.as_str()));
        new.extend(old.iter().skip(own + 1));
        new.truncate(WAITERS_MAX);
        let written = match new[..] {
            _ if new == old => return Ok(ahead),
            [] => client.delete(bucket, &key).if_unchanged(&stored).await,
            _ => client.put(bucket, &key, new.join("\n")).ttl(QUEUE_TTL).if_unchanged(&stored).await,
        };
        // If another waiter has written first, the next look makes up for it.
        written.err().filter(|error| error.kind() != ErrorKind::ConditionFailed).map_or(Ok(ahead), Err)
    }

    async fn renew_sign(&mut self) -> Result<()> {
        let now = Instant::now();
        if self.is_waiting && self.renewed.is_none_or(|renewed| now >= renewed + RENEW_AFTER) {
            self.client.put(&self.bucket, &sign(&self.id), super::host()).ttl(SIGN_TTL).await?;
            self.renewed = Some(now);
        }
        Ok(())
    }
}

/// The waiters in the queue, and then those that have only a ticket so far.
fn in_order<'a>(queued: &[&'a str], tickets: &'a [String]) -> Vec<&'a str> {
    let mut known: HashSet<&str> = queued.iter().copied().collect();
    queued.iter().copied().chain(tickets.iter().map(String::as_str).filter(|id| known.insert(*id))).collect()
}

/// A call that is cancelled gives up its place at once.
impl Drop for QueueEntry {
    fn drop(&mut self) {
        if let (true, Ok(runtime)) = (self.is_waiting, tokio::runtime::Handle::try_current()) {
            runtime.spawn(self.client.delete(&self.bucket, &sign(&self.id)).into_future());
        }
    }
}

fn sign(id: &str) -> String {
    format!("{SIGNS}{id}")
}
