//! Reads the kept changes of all members, round by round, and knows the id from which a client can go on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_ring::{Liveness, NodeId, PartitionId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::Ttl;
use rondo_storage::store::feed::{DRIFT_US_MAX, FeedChange, FeedPage, FeedRequest, write_span_us};
use tokio::task::JoinSet;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::super::log::Change;
use super::super::place::{Cursor, Point, WatchPosition};
use super::super::{Scope, Watches, Witnesses};
use super::Progress;
use super::coverage::{Coverage, Quorums};
use crate::control::messages::ChangeFeedMessage;

/// A question for the changes after this stamp asks only for the present one.
const NO_CHANGES: u64 = u64::MAX;

/// How long the beginning of a reading waits for members that own no keys of the bucket.
const OUTSIDERS_PATIENCE: Duration = Duration::from_millis(400);

/// Changes with their members, in the order of their stamps.
pub(super) type Changes = Vec<(NodeId, Change)>;
type Pages = BTreeMap<NodeId, FeedPage>;

/// The result of asking all members once.
pub(super) enum Round {
    Changes {
        changes: Changes,
        has_more: bool,
    },
    /// Writes may be missing. The reading goes on from the present.
    Gap,
}

/// All calls that ask the members return `None` if too few replicas answer, and can be repeated.
pub(super) struct Reading {
    watches: Arc<Watches>,
    scope: Scope,
    prefix: String,
    began_us: u64,
    /// The client's point. Some changes of its next stamp are returned although the client has them.
    start: Point,
    /// The stamp of the client's id, or that of the last gap.
    first_stamp: u64,
    /// Everything up to this stamp was returned.
    stamp: u64,
    /// The same for single members, where it is higher.
    positions: BTreeMap<NodeId, u64>,
    read_upto: u64,
    /// The [hash](hash_of) of the members that have answered in the last round.
    answered: u64,
    /// The highest stamp of the members whose clocks agree. All are asked to go on above it, so that an id can reach it.
    floor: u64,
    /// The same in the last round, if most members have answered. Otherwise 0. After most clocks were set back, the stamps are
    /// ahead of the time, and only this brings them together again.
    agreed: u64,
    /// The members that have not answered. Further rounds do not wait for them.
    silent: BTreeSet<NodeId>,
    /// The partitions whose copies the last round has needed.
    copies: Vec<PartitionId>,
}

impl Reading {
    pub(super) fn new(watches: Arc<Watches>, scope: Scope, began_us: u64) -> Self {
        let (prefix, start, positions, silent, copies) = Default::default();
        let (first_stamp, stamp, read_upto, answered, floor, agreed) = Default::default();
        Self {
            watches,
            scope,
            prefix,
            began_us,
            start,
            first_stamp,
            stamp,
            positions,
            read_upto,
            answered,
            floor,
            agreed,
            silent,
            copies,
        }
    }

    /// Leaves out the keys without this prefix.
    pub(super) fn of_prefix(self, prefix: String) -> Self {
        Self { prefix, ..self }
    }

    pub(super) fn progress(&self) -> Progress {
        Progress { began_us: self.began_us, id: Point::after(self.stamp).id(self.began_us) }
    }

    pub(super) fn start(&self) -> Point {
        self.start
    }

    pub(super) fn first_stamp(&self) -> u64 {
        self.first_stamp
    }

    pub(super) fn answered(&self) -> u64 {
        self.answered
    }

    /// The stamp up to which the members of the last round were read.
    pub(super) fn read_upto(&self) -> u64 {
        self.read_upto.max(self.stamp)
    }

    /// How far the id stays behind that, because a replica is away.
    pub(super) fn lag(&self) -> u64 {
        self.read_upto() - self.stamp
    }

    /// Asks the silent members again.
    pub(super) fn forgive(&mut self) {
        self.silent.clear();
    }

    /// Goes on from the present.
    pub(super) async fn begin_now(&mut self) -> Option<()> {
        let (view, keep) = self.basis()?;
        self.floor = self.floor.max(self.stamp_of_outsiders(&view).await);
        self.ask(&view, |_| NO_CHANGES).await;
        let floor = self.floor;
        let pages = self.ask(&view, |_| NO_CHANGES).await;
        let coverage = self.coverage(&view, &pages, floor);
        self.check(&coverage)?;
        let lost = pages.values().map(|page| page.since.max(page.gap_upto)).max().unwrap_or(floor);
        let lag = if coverage.lacks_replica { write_span_us(keep) } else { 0 };
        self.stamp = floor.saturating_sub(lag).max(lost).min(floor);
        let position = |node| pages.get(&node).map_or(floor, |page| floor.max(page.gap_upto));
        self.positions = view.topology().members().iter().map(|member| (member.id, position(member.id))).collect();
        Some(())
    }

    /// Goes on from a client's place.
    pub(super) async fn begin_after(&mut self, place: WatchPosition) -> Option<Round> {
        let (view, keep) = self.basis()?;
        let pages = self.ask(&view, |_| NO_CHANGES).await;
        let oldest = self.watches.store.clock().now_us().saturating_sub(keep.after(0));
        // An id ahead of all members is from another cluster, or from before their disks were put back.
        let is_known = |point: &Point| point.stamp >= oldest && pages.values().any(|page| page.upto >= point.stamp);
        let Some(point) = Point::of_id(place.id, self.began_us).filter(is_known) else { return self.gap().await };
        let counts = |cursor: &Cursor| cursor.members == hash_of(&pages);
        let ahead = place.cursor.filter(counts).map(|cursor| cursor.point).filter(is_known);
        (self.stamp, self.first_stamp, self.start) =
            (point.stamp, point.stamp, ahead.map_or(point, |it| it.max(point)));
        self.positions = pages.keys().map(|node| (*node, self.start.stamp)).collect();
        self.next().await
    }

    /// Reads the next changes.
    pub(super) async fn next(&mut self) -> Option<Round> {
        let (view, keep) = self.basis()?;
        let (positions, stamp) = (self.positions.clone(), self.stamp);
        let position = |node| positions.get(&node).map_or(stamp, |position| stamp.max(*position));
        loop {
            let pages = self.ask(&view, position).await;
            let coverage = self.coverage(&view, &pages, stamp);
            if coverage.has_gap || pages.iter().any(|(node, page)| page.gap_upto > position(*node)) {
                return self.gap().await;
            }
            self.check(&coverage)?;
            if coverage.copies.iter().all(|partition| self.copies.binary_search(partition).is_ok()) {
                let (round, read_upto) = self.take(pages);
                self.stamp = stamp.max(coverage.reported_upto(read_upto, write_span_us(keep)));
                self.copies = coverage.copies;
                return Some(round);
            }
            reached("copies read for kept changes");
            self.copies = Vec::from_iter(BTreeSet::from_iter(self.copies.iter().copied().chain(coverage.copies)));
        }
    }

    async fn gap(&mut self) -> Option<Round> {
        self.begin_now().await?;
        (self.start, self.first_stamp) = (Point::after(self.stamp), self.stamp);
        Some(Round::Gap)
    }

    /// Takes the changes up to the end of the shortest page that has more, so that those of one write come together.
    /// Also returns the stamp up to which these members were read.
    fn take(&mut self, pages: Pages) -> (Round, u64) {
        let end = pages.values().filter(|page| page.has_more).map(|page| page.upto).min();
        let (mut changes, mut read_upto, last) = (Changes::new(), self.floor, end.unwrap_or(u64::MAX));
        self.answered = hash_of(&pages);
        for (node, page) in pages {
            let position = self.positions.entry(node).or_default();
            *position = page.upto.min(last).max(*position);
            read_upto = read_upto.min(*position);
            let taken = page.changes.into_iter().filter(|change| change.stamp <= last);
            // A member with release 0.3.0 does not know of the prefix.
            let taken = taken.filter(|change| change.key.starts_with(&self.prefix) && self.scope.has(&change.key));
            changes.extend(taken.map(|FeedChange { stamp, key, summary, expired_us }| {
                (node, Change { stamp, key, object: summary, expired_us })
            }));
        }
        changes.sort_by_key(|(_, change)| change.stamp);
        self.read_upto = read_upto;
        (Round::Changes { changes, has_more: end.is_some() }, read_upto)
    }

    /// After a failure, all members are asked again. The few that have answered may have wrong clocks.
    fn check(&mut self, coverage: &Coverage) -> Option<()> {
        if coverage.is_too_small {
            self.forgive();
            self.floor = 0;
        }
        (!coverage.is_too_small).then_some(())
    }

    fn basis(&self) -> Option<(Arc<View>, Ttl)> {
        self.watches.membership.now().view.clone().zip(self.watches.buckets.get(&self.scope.bucket).keep_changes)
    }

    fn coverage(&self, view: &View, pages: &Pages, stamp: u64) -> Coverage {
        let (scope, bucket) = (&self.scope, self.watches.buckets.get(&self.scope.bucket));
        let n = view.replication(&scope.bucket, bucket.first_n());
        let replicas = |partition| (partition, view.replicas(view.partitions().tokens(partition).0, n));
        let writes_min = Witnesses::writes_min_anywhere(view, scope, &bucket);
        let quorums = Quorums { near: Witnesses::of(view, scope, &bucket), writes_min };
        let only = scope.partition(view.partitions());
        let partitions = view.partitions().all().filter(|partition| only.is_none_or(|only| only == *partition));
        Coverage::of(partitions.map(replicas), &quorums, pages, stamp)
    }

    /// The members that may own keys of the bucket, and the others.
    fn members(&self, view: &View) -> (Vec<NodeId>, Vec<NodeId>) {
        let witnesses = Witnesses::of(view, &self.scope, &self.watches.buckets.get(&self.scope.bucket));
        view.topology().members().iter().map(|member| member.id).partition(|node| witnesses.may_own_keys(*node))
    }

    /// The highest stamp of the members that own no keys and answer soon. The bucket may move to them, and they vouch for no id
    /// from before their period has begun. A stamp that is far ahead does not count.
    async fn stamp_of_outsiders(&self, view: &View) -> u64 {
        let (mut asked, mut highest) = (self.questions(view, &self.members(view).1, |_| NO_CHANGES), 0_u64);
        let latest = self.watches.store.clock().now_us() + DRIFT_US_MAX / 2;
        let answers = async {
            while let Some(Ok((_, page))) = asked.join_next().await {
                highest = highest.max(page.map(|page| page.since).filter(|since| *since <= latest).unwrap_or(0));
            }
        };
        let _ = timeout(OUTSIDERS_PATIENCE, answers).await;
        highest
    }

    /// Asks those of these members that are not down, each for its changes after a stamp.
    fn questions(
        &self,
        view: &View,
        members: &[NodeId],
        after: impl Fn(NodeId) -> u64,
    ) -> JoinSet<(NodeId, Option<FeedPage>)> {
        let mut asked = JoinSet::new();
        for node in
            members.iter().copied().filter(|node| view.liveness(*node) != Liveness::Down && !self.silent.contains(node))
        {
            let question = FeedRequest {
                bucket: self.scope.bucket.clone(),
                began_us: self.began_us,
                after: after(node),
                floor: self.floor.max(self.stamp),
                agreed: if mutant("follows only its clock") { 0 } else { self.agreed },
                planned: view.topology().epoch(),
                copies: self.copies.clone(),
            };
            let (watches, is_own, prefix) = (self.watches.clone(), node == view.this(), self.prefix.clone());
            asked
                .spawn(rondo_host::task(async move { (node, watches.ask_feed(node, is_own, question, prefix).await) }));
        }
        asked
    }

    /// Asks all members that may own keys of the bucket.
    async fn ask(&mut self, view: &View, after: impl Fn(NodeId) -> u64) -> Pages {
        let ((replicas, _), mut pages) = (self.members(view), Pages::new());
        for (node, page) in self.questions(view, &replicas, after).join_all().await {
            match page {
                Some(page) => drop(pages.insert(node, page)),
                None => drop(self.silent.insert(node)),
            }
        }
        let mut stamps = Vec::from_iter(pages.values().map(|page| page.upto));
        stamps.sort_unstable();
        let median = stamps.get(stamps.len().saturating_sub(1) / 2).copied().unwrap_or_default();
        let highest = stamps.into_iter().filter(|stamp| *stamp <= median + DRIFT_US_MAX / 2).fold(0, u64::max);
        self.floor = self.floor.max(highest);
        self.agreed = if 2 * pages.len() > replicas.len() { highest } else { 0 };
        pages
    }
}

/// Tells the members that have answered from any other set of members.
fn hash_of(pages: &Pages) -> u64 {
    xxh3_64(&Vec::from_iter(pages.keys().flat_map(|node| node.0.to_le_bytes())))
}

impl Watches {
    async fn ask_feed(&self, node: NodeId, is_own: bool, question: FeedRequest, prefix: String) -> Option<FeedPage> {
        if is_own {
            return self.log.feed_page(self.store.clone(), question, &prefix).await;
        }
        let peers = self.peers.clone();
        let request = (question, prefix);
        // An error means that the process is ending.
        self.control
            .spawn(rondo_host::task(async move { peers.send::<ChangeFeedMessage>(node, &request).await.flatten() }))
            .await
            .ok()?
    }
}
