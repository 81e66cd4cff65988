//! Gives a client that resumes a watch the events that it has missed.
//!
//! Every member keeps an in-memory log of its recent writes, under *stamps* that are close to its wall clock. The id
//! from which a client resumes is such a stamp. This file reads all logs from there on, page by page, merges them in
//! the order of their stamps, and has a `Backlog` turn them into events. A bucket with a change feed is read from disk
//! instead, by `feed/catch_up.rs`.
//!
//! Logs can be out of reach, or have lost their beginning. Each acknowledged write is in the logs of at least
//! `writes_min` (normally W) of the *witnesses*: the members that may have the watched keys, or only those of this site
//! if the bucket reads and writes locally. So a write can be missed only if that many logs fail. For example, with W=2
//! and a client that resumes after stamp 100:
//!
//! - n1 does not respond. Each write is in another log too, so the client notices nothing.
//! - In addition, n2 has restarted, and its log begins at 150. A write at 120 may have been only on n1 and n2, so the
//!   client gets a gap event with the id 150.
//!
//! `read_logs` is the main loop. Each iteration passes one round of pages along:
//!
//! ```text
//! members' logs -> LogMerger -> changes in the order of their stamps -> Backlog -> events
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rondo_ring::NodeId;
use tokio::sync::mpsc::{self, error::SendError};
use tokio::task::JoinSet;

use super::backlog::{Backlog, Reporting, SentEvents};
use super::log::{Change, ChangePage, LogRequest};
use super::position::{ChangePosition, WatchPosition};
use super::{IfUnchanged, Subscription, WatchEvent, WatchScope, Watches, Witnesses};

/// A part of what a client has missed.
pub enum MissedChanges {
    /// Some events, each with the position from which the client resumes after it.
    Events(Vec<(Arc<WatchEvent>, WatchPosition)>),
    /// There are no events up to this position. Only the reader of a change feed sends this.
    Passed(WatchPosition),
    /// Writes up to this id may be missing.
    Gap(u64),
    /// The client has caught up. The caller uses the `SentEvents` to filter out live events that repeat the last ones.
    End(WatchPosition, Box<SentEvents>),
}

/// Merges the logs of a bucket while they are read.
struct LogMerger {
    /// The stamp up to which each log has been read. A node that has failed to respond is removed.
    positions: BTreeMap<NodeId, u64>,
    /// The nodes whose logs have not been read to their end.
    unread: BTreeSet<NodeId>,
    witnesses: Witnesses,
    /// The number of witnesses that do not respond, and of nodes that have left.
    absent: usize,
    /// The witnesses whose logs have lost changes, unless the client was already told of a gap for that loss.
    incomplete: BTreeSet<NodeId>,
    /// Whether a node has turned out to be absent or incomplete since the last gap.
    has_new_loss: bool,
    /// The highest stamp at which a log in `incomplete` begins. All of them are complete after it.
    oldest_kept: Option<u64>,
    /// Changes that are held back because other nodes may still have earlier ones.
    waiting: Vec<(NodeId, Change)>,
}

/// Whether the client must be told of a further gap, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NewGap {
    None,
    /// Too many nodes are absent, but no log that was read is incomplete. The gap has the client's present id.
    NodesAbsent,
    /// Logs have lost their beginning, and are complete only after this stamp.
    LogsBeginAt(u64),
}

impl Watches {
    /// Reads, in parts, what a client has missed of the keys with a prefix since the position `after`.
    ///
    /// The ids are of the same kind as those of the client's `live` subscription. If the bucket has a change feed and
    /// too few replicas respond, the parts end without [`MissedChanges::End`].
    pub fn missed(
        self: &Arc<Self>,
        live: &Subscription,
        prefix: &str,
        after: WatchPosition,
    ) -> mpsc::Receiver<MissedChanges> {
        // `Watches` is this node's state for all watches. A task of its own reads the parts, and stays one ahead.
        let (parts, received) = mpsc::channel(1);
        // A *scope* is the keys that a watch covers. Normally the smallest one for the prefix is used: one partition if
        // the prefix lies within a group, or else the whole bucket. The rare *provisional* subscription ignores the
        // bucket's change feed, because too few replicas are up. Its scope records that, and is kept so that the ids
        // stay of the same kind.
        let scope = if live.is_provisional() { live.scope.clone() } else { self.scope_of(&live.scope.bucket, prefix) };

        let this = self.clone();
        let prefix = prefix.to_owned();
        self.own_runtime.spawn(rondo_host::task(async move {
            // An error means that the client is gone. `period_of` is `None` if the scope uses no change feed.
            let _ = match this.period_of(&scope) {
                Some(_) => this.read_feed(scope, prefix, after, parts).await,
                None => this.read_logs(scope, prefix, after.id, parts).await,
            };
        }));

        received
    }

    /// Sends to `parts` what the members' logs have after a stamp.
    async fn read_logs(
        self: Arc<Self>,
        scope: WatchScope,
        prefix: String,
        after: u64,
        parts: mpsc::Sender<MissedChanges>,
    ) -> Result<(), SendError<MissedChanges>> {
        let mut merger = self.merger_after(&scope, after);
        let writes_min = merger.witnesses.writes_min;
        // The backlog merges the replicas' reports of a write into one event, which it holds back until it is *due*:
        // until so many replicas have the write that reads show it.
        let mut backlog = Backlog::new(Reporting::EachWrite, ChangePosition::after(after));
        // The stamp from which the client could resume now. It never decreases.
        let mut id = after;

        while !merger.unread.is_empty() && !parts.is_closed() {
            self.read_next_pages(&scope.bucket, &mut merger).await;

            match merger.take_gap(writes_min) {
                NewGap::None => {}
                NewGap::NodesAbsent => parts.send(MissedChanges::Gap(id)).await?,
                NewGap::LogsBeginAt(stamp) => {
                    id = stamp;
                    parts.send(MissedChanges::Gap(id)).await?;
                }
            }

            let mut changes = merger.take_complete();
            changes.retain(|(_, change)| change.key.starts_with(&prefix));
            // `visibility_check` tells whether reads show a write, given the nodes that have reported it.
            backlog.add(&changes, &self.visibility_check(&scope));

            // Say n1's log has been read to its end at 120, and n2's up to 150, with more pages to come:
            //
            // - `complete_upto` is 150, because all changes that exist up to there have been fetched.
            // - `read_upto` is 120. No id may be higher, because n1 can still log a write at 130, and a client that
            //   resumed from 150 would skip it.
            let read_upto = merger.positions.values().copied().min().unwrap_or(id);
            // The backlog takes `complete_upto` as the present time, to end the wait of a write that too few replicas
            // have reported. It is `u64::MAX` once all logs are read, which makes all events due. If reads do not show
            // one of them yet, a live event follows. Each event comes with the `point` from which to resume after it.
            let due = backlog.events(merger.complete_upto(), read_upto);
            let events = Vec::from_iter(due.into_iter().map(|(event, point)| {
                let id = point.stamp.max(id);
                (Arc::new(WatchEvent { id, ..event }), WatchPosition::of_id(id))
            }));
            if !events.is_empty() {
                parts.send(MissedChanges::Events(events)).await?;
            }

            // The id advances to `read_upto`, but not past a change that the backlog still holds.
            id = backlog.point(read_upto).stamp.max(id);
        }

        parts.send(MissedChanges::End(WatchPosition::of_id(id), Box::new(backlog.into_sent()))).await
    }

    /// Chooses the logs that must be read for a scope after a stamp.
    fn merger_after(&self, scope: &WatchScope, after: u64) -> LogMerger {
        let mut members = self.members();
        // The roster records when each former member left. One that left after the stamp took its log with it, so it
        // counts as absent.
        let departed = self.roster.lock().departed.values().filter(|left_us| **left_us > after).count();

        let view = self.membership.now().view.clone();
        let witnesses = match view {
            Some(view) => Witnesses::of(&view, scope, &self.buckets.get(&scope.bucket)),
            // This node has no topology yet, so assume that a write may be on any single member.
            None => Witnesses::all(1),
        };

        // Members without keys of the scope are asked too if they are up, because the bucket may have moved from them.
        members.retain(|node| witnesses.may_own_keys(*node) || !self.is_down(*node));

        LogMerger::new(members, witnesses, departed, after)
    }

    /// Reads one more page from each of the logs that are furthest behind.
    async fn read_next_pages(self: &Arc<Self>, bucket: &str, merger: &mut LogMerger) {
        let mut requests = JoinSet::new();
        for (node, after) in merger.furthest_behind() {
            let this = self.clone();
            let request = LogRequest { scope: bucket.to_owned(), after };
            requests.spawn(rondo_host::task(async move {
                (node, this.request_pages(node, vec![request], IfUnchanged::RespondAtOnce).await)
            }));
        }

        for (node, pages) in requests.join_all().await {
            let page = pages.and_then(|mut pages| pages.pop().flatten());
            merger.add_page(node, page);
        }
    }
}

impl LogMerger {
    /// `departed` is the number of nodes that have left the cluster since the stamp `after`.
    fn new(members: Vec<NodeId>, witnesses: Witnesses, departed: usize, after: u64) -> Self {
        Self {
            positions: members.iter().map(|node| (*node, after)).collect(),
            unread: members.into_iter().collect(),
            witnesses,
            absent: departed,
            incomplete: BTreeSet::new(),
            has_new_loss: departed > 0,
            oldest_kept: None,
            waiting: Vec::new(),
        }
    }

    /// The stamp up to which all changes have been fetched: the lowest position among the logs that have more pages.
    /// `u64::MAX` if none has.
    fn complete_upto(&self) -> u64 {
        self.unread.iter().map(|node| self.positions[node]).min().unwrap_or(u64::MAX)
    }

    /// The nodes whose logs the merge is waiting for, with their positions.
    fn furthest_behind(&self) -> Vec<(NodeId, u64)> {
        let upto = self.complete_upto();
        self.unread.iter().map(|node| (*node, self.positions[node])).filter(|(_, position)| *position == upto).collect()
    }

    /// Adds the response of a node. `None` means that there was none, and the node is not asked again.
    fn add_page(&mut self, node: NodeId, page: Option<ChangePage>) {
        let is_witness = self.witnesses.has(node);

        let Some(page) = page else {
            self.positions.remove(&node);
            self.unread.remove(&node);
            if is_witness {
                self.absent += 1;
                self.has_new_loss = true;
            }
            return;
        };

        // The page was requested after the previous position. If the log does not reach back that far, or the node's
        // clock was set back, changes are missing.
        let previous_position = self.positions.insert(node, page.upto);
        if is_witness && previous_position.is_some_and(|position| page.lacks_some_after(position)) {
            self.incomplete.insert(node);
            self.has_new_loss = true;
            self.oldest_kept = self.oldest_kept.max(Some(page.since));
        }

        if !page.has_more {
            self.unread.remove(&node);
        }
        self.waiting.extend(page.changes.into_iter().map(|change| (node, change)));
    }

    /// Returns the gap that the client must be told of, if any. Each gap is returned once.
    fn take_gap(&mut self, writes_min: usize) -> NewGap {
        // A write is in at least `writes_min` logs, so it can be missing only if that many have failed.
        let may_lack_writes = self.absent + self.incomplete.len() >= writes_min;
        if !self.has_new_loss || !may_lack_writes {
            return NewGap::None;
        }

        // The incomplete logs are reliable from the gap on, so they count no further. Absent nodes stay absent.
        self.incomplete.clear();
        self.has_new_loss = false;

        match self.oldest_kept.take() {
            Some(stamp) => NewGap::LogsBeginAt(stamp),
            None => NewGap::NodesAbsent,
        }
    }

    /// Takes out the changes up to the stamp to which all logs have been read, oldest first.
    fn take_complete(&mut self) -> Vec<(NodeId, Change)> {
        let upto = self.complete_upto();
        self.waiting.sort_by_key(|(_, change)| change.stamp);

        let complete_count = self.waiting.partition_point(|(_, change)| change.stamp <= upto);
        let later = self.waiting.split_off(complete_count);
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
        let mut merger = LogMerger::new(vec![NodeId(1), NodeId(2), NodeId(3)], Witnesses::all(2), 0, 5);
        merger.add_page(NodeId(1), page(&[6, 9], true));
        merger.add_page(NodeId(2), page(&[7, 12], true));
        merger.add_page(NodeId(3), page(&[8, 20], false));
        assert_eq!(stamps(&merger.take_complete()), [6, 7, 8, 9]);
        assert_eq!(merger.furthest_behind(), [(NodeId(1), 9)], "the others wait for it");
        merger.add_page(NodeId(1), None);
        assert_eq!((stamps(&merger.take_complete()), merger.furthest_behind()), (vec![12], vec![(NodeId(2), 12)]));
        merger.add_page(NodeId(2), page(&[13], false));
        assert_eq!((stamps(&merger.take_complete()), merger.furthest_behind()), (vec![13, 20], vec![]));
        assert_eq!(
            (merger.take_gap(2), merger.take_gap(1), merger.take_gap(1)),
            (NewGap::None, NewGap::NodesAbsent, NewGap::None)
        );
    }

    #[test]
    fn each_loss_while_a_slow_client_reads_is_a_gap() {
        let mut merger = LogMerger::new(vec![NodeId(1), NodeId(2), NodeId(3)], Witnesses::all(2), 0, 5);
        for since in [1_000_000, 2_000_000] {
            for (node, is_gap) in [(1, NewGap::None), (2, NewGap::LogsBeginAt(since)), (3, NewGap::None)] {
                merger.add_page(NodeId(node), Some(ChangePage { since, upto: since, ..ChangePage::default() }));
                assert_eq!(merger.take_gap(2), is_gap);
            }
            merger.incomplete.clear();
        }
    }
}
