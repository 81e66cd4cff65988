//! Reads the change feeds of all members, and works out the id from which a client can resume.
//!
//! Each replica records its changes on disk as *entries*, under its own *stamps*, which are close to its wall clock. In
//! one *round* (`next`), the reader requests the next *page* of changes from every member that may have keys of the
//! bucket. A page has all of that member's changes up to the stamp `upto`. If enough replicas have responded that the
//! pages must contain every acknowledged write, the id advances to the stamp up to which all of them were read.
//!
//! An id is a single stamp for all disks, although their clocks differ. So each request carries a *floor*, the highest
//! stamp that the reader has seen, and the member gives its later changes stamps above that floor:
//!
//! ```text
//! round   floor sent   A's upto   B's upto   id
//!   1          0         100         90      90   B's clock is behind
//!   2        100         105        101     101   B has jumped above the floor
//! ```
//!
//! Usually all replicas respond, and that is all. The rest of the code is for three rare cases:
//!
//! - Writes may be missing, for example because the client's id is older than the feed. The reader reports a *gap*, and
//!   goes on from the present.
//! - A replica was refilled, and too few others respond. The round is repeated with the rows of the refill (`copies`).
//! - A replica is away. It may have a write under an earlier stamp than the others, and a client that resumes may reach
//!   only that replica. So the id *lags* behind what has been read, by the time that a write can take to reach its
//!   replicas (`write_span_us`).
//!
//! For example, say A and B were read up to 520 and 500, C is away, and that time is 30. The reader then has:
//!
//! ```text
//! floor       520          the highest stamp seen, sent with the next requests
//! positions   520 and 500  where the next pages of A and B begin
//! read_upto   500          the lowest of those
//! id_stamp    470          the id for clients. With C present, it would equal read_upto.
//! ```
//!
//! A reader covers one *scope*: a whole bucket or one partition of it. One reader serves all live watchers of a scope,
//! and each client that resumes has its own.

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
use super::super::position::{ChangePosition, WatchPosition};
use super::super::{WatchScope, Watches, Witnesses};
use super::FeedProgress;
use super::coverage::{Coverage, Quorums};
use crate::control::messages::ChangeFeedMessage;

/// A request for the changes after this stamp returns no changes, but still returns the member's present stamp.
const NO_CHANGES: u64 = u64::MAX;

/// How long a reader waits at its start for the members that have no keys of the bucket.
const OUTSIDERS_PATIENCE: Duration = Duration::from_millis(400);

/// Changes with the members that have them, in the order of their stamps.
pub(super) type Changes = Vec<(NodeId, Change)>;
/// The pages of the members that have responded in one round.
type Pages = BTreeMap<NodeId, FeedPage>;

/// The result of one round.
pub(super) enum FeedRound {
    Changes {
        changes: Changes,
        has_more: bool,
    },
    /// Writes may be missing. The reader goes on from the present.
    Gap,
}

/// The members, divided by whether they may have keys of the scope.
struct Members {
    replicas: Vec<NodeId>,
    outsiders: Vec<NodeId>,
}

/// Reads the change feed of a scope. Its asynchronous methods return `None` if too few replicas respond, and can then
/// be called again.
pub(super) struct FeedReader {
    watches: Arc<Watches>,
    scope: WatchScope,
    prefix: String,
    /// When the bucket's feed was last turned on. An id from before that is invalid.
    began_us: u64,
    /// The exact point after which the client wants changes: where it has resumed, or the last gap. It can lie between
    /// two changes with the same stamp. The reader returns both, and its caller skips the first.
    start: ChangePosition,
    /// The stamp of the id with which the client resumed, or of the last gap. The caller gives out no id below it, even
    /// while ids lag.
    first_stamp: u64,
    /// The stamp of the present id. Every acknowledged write up to it has been returned.
    id_stamp: u64,
    /// The stamp up to which each member has been read. Its next page begins after this or `id_stamp`, whichever is
    /// higher.
    positions: BTreeMap<NodeId, u64>,
    /// The lowest of the `positions` of the members that responded in the last round. It is at most `floor`, which
    /// leaves out clocks that are far ahead. `id_stamp` follows it, with a lag while a replica is away.
    read_upto: u64,
    /// The [hash](hash_of_responders) of the members that responded in the last round.
    responders_hash: u64,
    /// The highest stamp seen, leaving out members whose clocks are far ahead. Every member is asked to give its new
    /// entries higher stamps, so that the id can advance to here without missing any.
    floor: u64,
    /// A second floor, which members follow without limit. It is the highest stamp of the last round, if most members
    /// responded, and otherwise 0.
    ///
    /// A member follows `floor` at most a minute (`DRIFT_US_MAX`) beyond its own clock, so that one wrong clock does
    /// not spread. But suppose that all clocks are set back by an hour. Stamps never decrease, so most disks stay an
    /// hour ahead, and only `agreed` lets a new disk catch up with them.
    agreed: u64,
    /// The members that have not responded. Further rounds do not wait for them.
    silent: BTreeSet<NodeId>,
    /// The partitions whose *copies* are requested too, sorted. Usually empty. A copy is a row that a replica got in a
    /// refill, without its original stamp. Pages normally leave copies out, because they can be a whole partition.
    copies: Vec<PartitionId>,
}

impl FeedReader {
    /// Creates a reader. Call [`begin_now`](Self::begin_now) or [`begin_after`](Self::begin_after) first.
    pub(super) fn new(watches: Arc<Watches>, scope: WatchScope, began_us: u64) -> Self {
        Self {
            watches,
            scope,
            prefix: String::new(),
            began_us,
            start: ChangePosition::default(),
            first_stamp: 0,
            id_stamp: 0,
            positions: BTreeMap::new(),
            read_upto: 0,
            responders_hash: 0,
            floor: 0,
            agreed: 0,
            silent: BTreeSet::new(),
            copies: Vec::new(),
        }
    }

    /// Leaves out the keys without this prefix.
    pub(super) fn of_prefix(self, prefix: String) -> Self {
        Self { prefix, ..self }
    }

    /// The id from which a client that has all returned changes can resume.
    pub(super) fn progress(&self) -> FeedProgress {
        FeedProgress { began_us: self.began_us, id: ChangePosition::after(self.id_stamp).id(self.began_us) }
    }

    pub(super) fn start(&self) -> ChangePosition {
        self.start
    }

    pub(super) fn first_stamp(&self) -> u64 {
        self.first_stamp
    }

    pub(super) fn responders_hash(&self) -> u64 {
        self.responders_hash
    }

    /// The stamp up to which the members of the last round have been read.
    pub(super) fn read_upto(&self) -> u64 {
        self.read_upto.max(self.id_stamp)
    }

    /// How far the id stays behind [`read_upto`](Self::read_upto), because a replica is away.
    pub(super) fn lag(&self) -> u64 {
        self.read_upto() - self.id_stamp
    }

    /// Makes the next round include the members that have not responded.
    pub(super) fn retry_silent_members(&mut self) {
        self.silent.clear();
    }

    /// Positions the reader at the present.
    pub(super) async fn begin_now(&mut self) -> Option<()> {
        let (view, retention) = self.view_and_retention()?;

        // Neither round asks for changes. The first collects the members' present stamps, which raises `self.floor`.
        // The second sends that floor to all of them, so every later change gets a stamp above it.
        self.floor = self.floor.max(self.stamp_of_outsiders(&view).await);
        self.read_pages(&view, |_| NO_CHANGES).await;
        let floor = self.floor;
        let pages = self.read_pages(&view, |_| NO_CHANGES).await;

        let coverage = self.coverage(&view, &pages, floor);
        // Too few of the replicas on which this node's reads depend have responded with complete pages.
        if coverage.has_too_few_near {
            self.reset_after_failure();
            return None;
        }

        // The id is the floor, less the lag if a replica is away. But resuming from before a loss would be a gap, so
        // the lag stops at `lost_upto`. With a floor of 500, a lag of 30 and a loss up to 490, the id is 490. A page
        // reports two losses: its disk may lack entries up to `since`, and all replicas may have lost writes up to
        // `gap_upto`.
        let lost_upto = pages.values().map(|page| page.since.max(page.gap_upto)).max().unwrap_or(floor);
        let lag = if coverage.lacks_replica { write_span_us(retention) } else { 0 };
        self.id_stamp = floor.saturating_sub(lag).max(lost_upto).min(floor);

        // Reading begins at the floor even if the id lags. It also begins after any recorded loss, which `next` would
        // otherwise report as a gap.
        self.positions.clear();
        for member in view.topology().members() {
            let gap_upto = pages.get(&member.id).map_or(0, |page| page.gap_upto);
            self.positions.insert(member.id, floor.max(gap_upto));
        }
        Some(())
    }

    /// Positions the reader where a client resumes, and reads the first round.
    pub(super) async fn begin_after(&mut self, position: WatchPosition) -> Option<FeedRound> {
        let (view, retention) = self.view_and_retention()?;
        // This round only collects the members' present stamps.
        let pages = self.read_pages(&view, |_| NO_CHANGES).await;

        // A *point* is a decoded id: a stamp, and a place among the changes with that stamp. It is invalid in two
        // cases:
        //
        // - It is older than the retention, whose length in µs is `retention.after(0)`.
        // - It is ahead of all members. It is then from another cluster, or from before their disks were restored.
        let oldest_kept = self.watches.store.clock().now_us().saturating_sub(retention.after(0));
        let is_valid =
            |point: &ChangePosition| point.stamp >= oldest_kept && pages.values().any(|page| page.upto >= point.stamp);
        let Some(point) = ChangePosition::of_id(position.id, self.began_us).filter(is_valid) else {
            return self.skip_gap().await;
        };

        self.id_stamp = point.stamp;
        self.first_stamp = point.stamp;
        self.start = point;

        // Rare: while the id lags, say at 470, the client also has a *cursor*, the exact point that it has reached, say
        // 500. Resuming from 500 spares it the repeats. But that is safe only if the same members respond as then: a
        // replica that has returned since may have changes between 470 and 500 that the client has not got.
        if let Some(cursor) = position.cursor
            && cursor.members == hash_of_responders(&pages)
            && is_valid(&cursor.point)
        {
            self.start = cursor.point.max(point);
        }

        self.positions = pages.keys().map(|node| (*node, self.start.stamp)).collect();
        self.next().await
    }

    /// Reads the next changes.
    pub(super) async fn next(&mut self) -> Option<FeedRound> {
        let (view, retention) = self.view_and_retention()?;
        let stamp = self.id_stamp;
        let positions = self.positions.clone();
        let position_of = |node| positions.get(&node).copied().unwrap_or(0).max(stamp);

        loop {
            let pages = self.read_pages(&view, position_of).await;
            let coverage = self.coverage(&view, &pages, stamp);

            // A gap has two causes. Either all replicas of some keys may have lost writes, up to `gap_upto`.
            let is_gap_recorded = pages.iter().any(|(node, page)| page.gap_upto > position_of(*node));
            // Or the writes exist, but too many replicas have lost the entries for them (`has_gap`).
            if coverage.has_gap || is_gap_recorded {
                return self.skip_gap().await;
            }
            if coverage.has_too_few_near {
                self.reset_after_failure();
                return None;
            }

            // Rare: `coverage.copies` names the partitions in which the pages are complete only with their copies. If
            // some of those were not requested, the round is repeated.
            let lacks_copies = coverage.copies.iter().any(|partition| self.copies.binary_search(partition).is_err());
            if lacks_copies {
                reached("copies read for kept changes");
                self.copies.extend(coverage.copies);
                self.copies.sort_unstable();
                self.copies.dedup();
                continue;
            }

            let round = self.take_changes(pages);
            // The usual end. `take_changes` has advanced `read_upto`, and `reported_upto` subtracts the lag if a
            // replica is away. It returns 0, so that the id stays, if too few replicas in all sites together have
            // responded.
            self.id_stamp = stamp.max(coverage.reported_upto(self.read_upto, write_span_us(retention)));
            self.copies = coverage.copies;
            return Some(round);
        }
    }

    /// Continues from the present, after finding that writes may be missing.
    async fn skip_gap(&mut self) -> Option<FeedRound> {
        self.begin_now().await?;

        self.start = ChangePosition::after(self.id_stamp);
        self.first_stamp = self.id_stamp;
        Some(FeedRound::Gap)
    }

    /// Takes the changes out of the pages, and records how far their members have been read.
    fn take_changes(&mut self, pages: Pages) -> FeedRound {
        // If A's page is cut short at stamp 100 and B's reaches 200, the round ends at 100, and B's later changes are
        // read again next time. So the replicas' entries of one write tend to arrive in the same round.
        let shortest_end = pages.values().filter(|page| page.has_more).map(|page| page.upto).min();
        let last_stamp = shortest_end.unwrap_or(u64::MAX);

        self.responders_hash = hash_of_responders(&pages);
        self.read_upto = self.floor;

        let mut changes = Changes::new();
        for (node, page) in pages {
            let position = self.positions.entry(node).or_default();
            *position = page.upto.min(last_stamp).max(*position);
            self.read_upto = self.read_upto.min(*position);

            // The prefix is checked here too, because a member with release 0.3.0 ignores it.
            for FeedChange { stamp, key, summary, expired_us } in page.changes {
                if stamp <= last_stamp && key.starts_with(&self.prefix) && self.scope.has(&key) {
                    changes.push((node, Change { stamp, key, object: summary, expired_us }));
                }
            }
        }
        changes.sort_by_key(|(_, change)| change.stamp);

        FeedRound::Changes { changes, has_more: shortest_end.is_some() }
    }

    /// Prepares for another attempt after too few replicas have responded. All members are asked again, and the floor
    /// is forgotten, because the few that responded may have wrong clocks.
    fn reset_after_failure(&mut self) {
        self.retry_silent_members();
        self.floor = 0;
    }

    /// The present view, and how long the bucket keeps its changes. `None` if it no longer has a change feed.
    fn view_and_retention(&self) -> Option<(Arc<View>, Ttl)> {
        let view = self.watches.membership.now().view.clone()?;
        let retention = self.watches.buckets.get(&self.scope.bucket).keep_changes?;
        Some((view, retention))
    }

    /// Decides whether the pages contain every acknowledged write of the scope after `stamp`. A write is on W replicas,
    /// so each partition needs complete pages from N − W + 1 of them.
    fn coverage(&self, view: &View, pages: &Pages, stamp: u64) -> Coverage {
        let scope = &self.scope;
        let bucket = self.watches.buckets.get(&scope.bucket);
        let n = view.replication(&scope.bucket, bucket.first_n());
        let quorums = Quorums {
            // The *near* members, on which this node's reads depend: those of its site with `local-quorum`, and
            // otherwise all. If too few respond (`has_too_few_near`), the round fails, because a read on this node
            // could show a write that the pages lack.
            near: Witnesses::of(view, scope, &bucket),
            // The fewest replicas that an acknowledged write is on.
            writes_min: Witnesses::writes_min_anywhere(view, scope, &bucket),
        };

        let only = scope.partition(view.partitions());
        let partitions = view.partitions().all().filter(|partition| only.is_none_or(|only| only == *partition));
        let with_replicas = partitions.map(|partition| {
            let (first_token, _) = view.partitions().tokens(partition);
            (partition, view.replicas(first_token, n))
        });

        Coverage::of(with_replicas, &quorums, pages, stamp)
    }

    fn members(&self, view: &View) -> Members {
        let witnesses = Witnesses::of(view, &self.scope, &self.watches.buckets.get(&self.scope.bucket));
        let all = view.topology().members().iter().map(|member| member.id);

        let (replicas, outsiders) = all.partition(|node| witnesses.may_own_keys(*node));
        Members { replicas, outsiders }
    }

    /// The stamp after which the feeds of the *outsiders* are complete: the members that have no keys of the scope. It
    /// is the highest `since` among those that respond soon.
    ///
    /// The first id must not be lower. The bucket may move to such a member, and an id from before its `since` would
    /// then look as if the member had lost entries.
    async fn stamp_of_outsiders(&self, view: &View) -> u64 {
        let mut requests = self.send_requests(view, &self.members(view).outsiders, |_| NO_CHANGES);

        // A stamp more than 30 s ahead of this node's clock is ignored. It would become the floor, which the replicas
        // follow only up to a minute beyond their clocks.
        let stamp_max = self.watches.store.clock().now_us() + DRIFT_US_MAX / 2;
        let mut highest = 0_u64;
        let collect_responses = async {
            while let Some(Ok((_, page))) = requests.join_next().await {
                if let Some(page) = page
                    && page.since <= stamp_max
                {
                    highest = highest.max(page.since);
                }
            }
        };

        let _ = timeout(OUTSIDERS_PATIENCE, collect_responses).await;
        highest
    }

    /// Requests from each of these members its changes after a stamp, unless the member is down or silent.
    fn send_requests(
        &self,
        view: &View,
        members: &[NodeId],
        after: impl Fn(NodeId) -> u64,
    ) -> JoinSet<(NodeId, Option<FeedPage>)> {
        let follows_only_its_clock = mutant("follows only its clock");
        let agreed = if follows_only_its_clock { 0 } else { self.agreed };

        let mut requests = JoinSet::new();
        for &node in members {
            if view.liveness(node) == Liveness::Down || self.silent.contains(&node) {
                continue;
            }

            let request = FeedRequest {
                bucket: self.scope.bucket.clone(),
                began_us: self.began_us,
                after: after(node),
                floor: self.floor.max(self.id_stamp),
                agreed,
                planned: view.topology().epoch(),
                copies: self.copies.clone(),
            };
            let watches = self.watches.clone();
            let prefix = self.prefix.clone();
            let this = view.this();

            requests.spawn(rondo_host::task(async move {
                if node == this {
                    return (node, watches.log.feed_page(watches.store.clone(), request, &prefix).await);
                }
                (node, watches.request_feed_page(node, request, prefix).await)
            }));
        }
        requests
    }

    /// Reads one page from each member that may have keys of the scope. Also raises `floor`, sets `agreed`, and adds
    /// the members that do not respond to `silent`.
    async fn read_pages(&mut self, view: &View, after: impl Fn(NodeId) -> u64) -> Pages {
        let replicas = self.members(view).replicas;

        let mut pages = Pages::new();
        for (node, page) in self.send_requests(view, &replicas, after).join_all().await {
            if let Some(page) = page {
                pages.insert(node, page);
            } else {
                self.silent.insert(node);
            }
        }

        let highest = highest_plausible_stamp(&pages);
        let have_most_responded = 2 * pages.len() > replicas.len();
        self.floor = self.floor.max(highest);
        self.agreed = if have_most_responded { highest } else { 0 };

        pages
    }
}

/// The highest stamp at which a page ends. Stamps far above the median are left out, so a wrong clock does not spread.
fn highest_plausible_stamp(pages: &Pages) -> u64 {
    let mut stamps = Vec::from_iter(pages.values().map(|page| page.upto));
    stamps.sort_unstable();
    let median = stamps.get(stamps.len().saturating_sub(1) / 2).copied().unwrap_or_default();

    stamps.into_iter().filter(|stamp| *stamp <= median + DRIFT_US_MAX / 2).max().unwrap_or(0)
}

/// A hash that tells the members that have responded from any other set of members.
fn hash_of_responders(pages: &Pages) -> u64 {
    xxh3_64(&Vec::from_iter(pages.keys().flat_map(|node| node.0.to_le_bytes())))
}

impl Watches {
    /// Requests a page of the change feed from another node. Returns `None` if it does not provide one.
    async fn request_feed_page(&self, node: NodeId, request: FeedRequest, prefix: String) -> Option<FeedPage> {
        let peers = self.peers.clone();
        let message = (request, prefix);
        let exchange = async move { peers.send::<ChangeFeedMessage>(node, &message).await.flatten() };

        // The task fails only if the process is ending.
        self.control_runtime.spawn(rondo_host::task(exchange)).await.ok()?
    }
}
