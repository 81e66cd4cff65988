//! What a client has missed: the logs of all members from its last id on, in the order of their stamps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rondo_ring::NodeId;
use tokio::sync::mpsc::{self, error::SendError};
use tokio::task::JoinSet;

use super::backlog::{Backlog, Reporting, Sent};
use super::log::{Change, ChangePage};
use super::place::{Point, WatchPosition};
use super::{Scope, Subscription, WatchEvent, Watches, Witnesses};

/// A part of what a client has missed.
pub enum Missed {
    /// Some events, each with the place from which the client goes on after it.
    Events(Vec<(Arc<WatchEvent>, WatchPosition)>),
    /// There are no events up to this place.
    Passed(WatchPosition),
    /// Writes up to this id may be missing.
    Gap(u64),
    /// That was all.
    End(WatchPosition, Box<Sent>),
}

/// The logs of a bucket while they are read.
struct Reading {
    /// The stamp up to which each log was read.
    positions: BTreeMap<NodeId, u64>,
    /// The nodes that have more changes.
    unread: BTreeSet<NodeId>,
    witnesses: Witnesses,
    /// The number of witnesses that do not answer, and of nodes that have left.
    absent: usize,
    /// The nodes whose log lacks changes that no gap has covered.
    incomplete: BTreeSet<NodeId>,
    /// Whether a node was added to these since the last gap.
    has_lost: bool,
    /// The latest beginning of a log that lacks changes.
    oldest_kept: Option<u64>,
    /// Changes that wait for earlier ones of other nodes.
    waiting: Vec<(NodeId, Change)>,
}

impl Watches {
    /// Reads what the logs of all members have after a place for the keys with a prefix, in parts. Kept changes end without
    /// [`Missed::End`] if too few replicas answer. The ids are of the same kind as those of the client's `live` subscription.
    pub fn missed(self: &Arc<Self>, live: &Subscription, prefix: &str, after: WatchPosition) -> mpsc::Receiver<Missed> {
        let (parts, received) = mpsc::channel(1);
        let scope = if live.is_provisional() { live.scope.clone() } else { self.scope_of(&live.scope.bucket, prefix) };
        let (this, prefix) = (self.clone(), prefix.to_owned());
        self.own.spawn(rondo_host::task(async move {
            // An error means that the client is gone.
            let _ = match this.period_of(&scope) {
                Some(_) => this.read_feed(scope, prefix, after, parts).await,
                None => this.read_missed(scope, prefix, after.id, parts).await,
            };
        }));
        received
    }

    async fn read_missed(
        self: Arc<Self>,
        scope: Scope,
        prefix: String,
        after: u64,
        parts: mpsc::Sender<Missed>,
    ) -> Result<(), SendError<Missed>> {
        let mut members = self.members();
        let departed = self.roster.lock().departed.values().filter(|at| **at > after).count();
        let view = self.membership.now().view.clone();
        let name = &scope.bucket;
        let witnesses = view.map_or(Witnesses::all(1), |view| Witnesses::of(&view, &scope, &self.buckets.get(name)));
        // The others are asked too while they are up, because the bucket may have moved away from them.
        members.retain(|node| witnesses.may_own_keys(*node) || !self.is_down(*node));
        let (writes_min, mut reading) = (witnesses.writes_min, Reading::new(members, witnesses, departed, after));
        let (mut backlog, mut id) = (Backlog::new(Reporting::EachWrite, Point::after(after)), after);
        while !reading.unread.is_empty() && !parts.is_closed() {
            let mut asked = JoinSet::new();
            for (node, position) in reading.next() {
                let (this, questions) = (self.clone(), vec![(name.clone(), position)]);
                asked.spawn(rondo_host::task(async move { (node, this.ask(node, questions, false).await) }));
            }
            for (node, pages) in asked.join_all().await {
                reading.take(node, pages.and_then(|mut pages| pages.pop().flatten()));
            }
            if let Some(oldest_kept) = reading.gap(writes_min) {
                id = oldest_kept.unwrap_or(id);
                parts.send(Missed::Gap(id)).await?;
            }
            let mut changes = reading.complete();
            changes.retain(|(_, change)| change.key.starts_with(&prefix));
            backlog.add(&changes, &self.evaluate(&scope));
            let read_upto = reading.positions.values().copied().min().unwrap_or(id);
            // At the end of the logs, all events are due. If one is early, a live one follows.
            let due = backlog.events(reading.complete_upto(), read_upto).into_iter();
            let events = Vec::from_iter(due.map(|(event, point)| {
                let id = point.stamp.max(id);
                (Arc::new(WatchEvent { id, ..event }), WatchPosition::of_id(id))
            }));
            if !events.is_empty() {
                parts.send(Missed::Events(events)).await?;
            }
            id = backlog.point(read_upto).stamp.max(id);
        }
        parts.send(Missed::End(WatchPosition::of_id(id), Box::new(backlog.into_sent()))).await
    }
}

impl Reading {
    fn new(members: Vec<NodeId>, witnesses: Witnesses, departed: usize, after: u64) -> Self {
        Self {
            positions: members.iter().map(|node| (*node, after)).collect(),
            unread: members.into_iter().collect(),
            witnesses,
            absent: departed,
            incomplete: BTreeSet::new(),
            has_lost: departed > 0,
            oldest_kept: None,
            waiting: Vec::new(),
        }
    }

    /// The stamp up to which no log can have further changes.
    fn complete_upto(&self) -> u64 {
        self.unread.iter().map(|node| self.positions[node]).min().unwrap_or(u64::MAX)
    }

    /// The nodes that the others wait for, with their positions.
    fn next(&self) -> Vec<(NodeId, u64)> {
        let upto = self.complete_upto();
        self.unread.iter().map(|node| (*node, self.positions[node])).filter(|(_, position)| *position == upto).collect()
    }

    /// Adds the answer of a node, or that there was none.
    fn take(&mut self, node: NodeId, page: Option<ChangePage>) {
        let Some(page) = page else {
            self.positions.remove(&node);
            self.unread.remove(&node);
            if self.witnesses.has(node) {
                (self.absent, self.has_lost) = (self.absent + 1, true);
            }
            return;
        };
        let position = self.positions.insert(node, page.upto);
        if self.witnesses.has(node) && position.is_some_and(|position| page.lacks_some_after(position)) {
            self.incomplete.insert(node);
            self.has_lost = true;
            self.oldest_kept = self.oldest_kept.max(Some(page.since));
        }
        if !page.has_more {
            self.unread.remove(&node);
        }
        self.waiting.extend(page.changes.into_iter().map(|change| (node, change)));
    }

    /// Whether writes may be missing that no earlier gap covers. Contains the time from which on they are kept.
    fn gap(&mut self, writes_min: usize) -> Option<Option<u64>> {
        if !self.has_lost || self.absent + self.incomplete.len() < writes_min {
            return None;
        }
        self.incomplete.clear();
        self.has_lost = false;
        Some(self.oldest_kept.take())
    }

    /// Takes out the changes that wait for no earlier one, oldest first.
    fn complete(&mut self) -> Vec<(NodeId, Change)> {
        let upto = self.complete_upto();
        self.waiting.sort_by_key(|(_, change)| change.stamp);
        let later = self.waiting.split_off(self.waiting.partition_point(|(_, change)| change.stamp <= upto));
        std::mem::replace(&mut self.waiting, later)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(stamps: &[u64], has_more: bool) -> Option<ChangePage> {
        let change = |stamp: &u64| Change {
            stamp: *stamp,
            key: stamp.to_string(),
            object: bytes::Bytes::new(),
            expired_us: None,
        };
        let changes: Vec<_> = stamps.iter().map(change).collect();
        Some(ChangePage { since: 1, upto: if has_more { stamps[stamps.len() - 1] } else { 100 }, has_more, changes })
    }

    fn stamps(changes: &[(NodeId, Change)]) -> Vec<u64> {
        changes.iter().map(|(_, change)| change.stamp).collect()
    }

    #[test]
    fn changes_come_in_the_order_of_their_stamps() {
        let mut reading = Reading::new(vec![NodeId(1), NodeId(2), NodeId(3)], Witnesses::all(2), 0, 5);
        reading.take(NodeId(1), page(&[6, 9], true));
        reading.take(NodeId(2), page(&[7, 12], true));
        reading.take(NodeId(3), page(&[8, 20], false));
        assert_eq!(stamps(&reading.complete()), [6, 7, 8, 9]);
        assert_eq!(reading.next(), [(NodeId(1), 9)], "the others wait for it");
        reading.take(NodeId(1), None);
        assert_eq!((stamps(&reading.complete()), reading.next()), (vec![12], vec![(NodeId(2), 12)]));
        reading.take(NodeId(2), page(&[13], false));
        assert_eq!((stamps(&reading.complete()), reading.next()), (vec![13, 20], vec![]));
        assert_eq!((reading.gap(2), reading.gap(1), reading.gap(1)), (None, Some(None), None));
    }

    #[test]
    fn each_loss_while_a_slow_client_reads_is_a_gap() {
        let mut reading = Reading::new(vec![NodeId(1), NodeId(2), NodeId(3)], Witnesses::all(2), 0, 5);
        for since in [1_000_000, 2_000_000] {
            for (node, is_gap) in [(1, None), (2, Some(Some(since))), (3, None)] {
                reading.take(NodeId(node), Some(ChangePage { since, upto: since, ..ChangePage::default() }));
                assert_eq!(reading.gap(2), is_gap);
            }
            reading.incomplete.clear();
        }
    }
}
