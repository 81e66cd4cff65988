//! Reads the kept changes of all members, round by round, and knows the id from which a client can go on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rondo_ring::{Liveness, NodeId, PartitionId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::Ttl;
use rondo_storage::store::kept::{DRIFT_US_MAX, KeptChange, KeptPage, KeptQuestion, write_span_us};
use tokio::task::JoinSet;

use super::super::log::Change;
use super::super::{Watches, Witnesses};
use super::Progress;
use super::coverage::{Coverage, Quorums};

/// An id is a stamp times this, plus the last digits of the time at which the period began. So no id of the logs in memory
/// is mistaken for one, and hardly any that another cluster has given out during the period.
const ID_SCALE: u64 = 1_000;
/// A question for the changes after this stamp asks only for the present one.
const NO_CHANGES: u64 = u64::MAX;

/// Changes with their members, in the order of their stamps.
pub(super) type Changes = Vec<(NodeId, Change)>;
type Pages = BTreeMap<NodeId, KeptPage>;

/// The result of asking all members once.
pub(super) enum Round {
    Changes {
        changes: Changes,
        has_more: bool,
    },
    /// Writes may be missing. The reading goes on from the present.
    Gap,
}

/// All calls that ask the members return `None` if too few owners answer, and can be repeated.
pub(super) struct Reading {
    watches: Arc<Watches>,
    name: String,
    began_us: u64,
    /// Everything up to this stamp was returned.
    stamp: u64,
    /// The same for single members, where it is higher.
    positions: BTreeMap<NodeId, u64>,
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
    pub(super) fn new(watches: Arc<Watches>, name: String, began_us: u64) -> Self {
        let (positions, silent, copies) = Default::default();
        Self { watches, name, began_us, stamp: 0, positions, floor: 0, agreed: 0, silent, copies }
    }

    pub(super) fn progress(&self) -> Progress {
        Progress {
            began_us: self.began_us,
            id: self.stamp.saturating_mul(ID_SCALE).saturating_add(self.began_us % ID_SCALE),
        }
    }

    /// Asks the silent members again.
    pub(super) fn forgive(&mut self) {
        self.silent.clear();
    }

    /// Goes on from the present.
    pub(super) async fn begin_now(&mut self) -> Option<()> {
        let (view, keep) = self.basis()?;
        self.ask(&view, |_| NO_CHANGES).await;
        let floor = self.floor;
        let pages = self.ask(&view, |_| NO_CHANGES).await;
        let coverage = self.coverage(&view, &pages, floor);
        self.check(&coverage)?;
        let lost = pages.values().map(|page| page.since.max(page.gap_upto)).max().unwrap_or(floor);
        let lag = if coverage.lacks_owner { write_span_us(keep) } else { 0 };
        self.stamp = floor.saturating_sub(lag).max(lost).min(floor);
        let position = |node| pages.get(&node).map_or(floor, |page| floor.max(page.gap_upto));
        self.positions = view.topology().members().iter().map(|member| (member.id, position(member.id))).collect();
        Some(())
    }

    /// Goes on from a client's id.
    pub(super) async fn begin_after(&mut self, id: u64) -> Option<Round> {
        let (view, keep) = self.basis()?;
        let pages = self.ask(&view, |_| NO_CHANGES).await;
        let oldest = self.watches.store.clock().now_us().saturating_sub(keep.after(0));
        // An id ahead of all members is from another cluster, or from before their disks were put back.
        let is_known = |stamp: &u64| *stamp >= oldest && pages.values().any(|page| page.upto >= *stamp);
        match (id % ID_SCALE == self.began_us % ID_SCALE).then_some(id / ID_SCALE).filter(is_known) {
            Some(stamp) => self.stamp = stamp,
            None => return self.gap().await,
        }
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
        self.begin_now().await.map(|()| Round::Gap)
    }

    /// Takes the changes up to the end of the shortest page that has more, so that those of one write come together.
    /// Also returns the stamp up to which these members were read.
    fn take(&mut self, pages: Pages) -> (Round, u64) {
        let end = pages.values().filter(|page| page.has_more).map(|page| page.upto).min();
        let (mut changes, mut read_upto, last) = (Changes::new(), self.floor, end.unwrap_or(u64::MAX));
        for (node, page) in pages {
            let position = self.positions.entry(node).or_default();
            *position = page.upto.min(last).max(*position);
            read_upto = read_upto.min(*position);
            let taken = page.changes.into_iter().filter(|change| change.stamp <= last);
            changes.extend(taken.map(|KeptChange { stamp, key, summary, expired_us }| {
                (node, Change { stamp, key, object: summary, expired_us })
            }));
        }
        changes.sort_by_key(|(_, change)| change.stamp);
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
        self.watches.membership.now().view.clone().zip(self.watches.buckets.get(&self.name).keep_changes)
    }

    fn coverage(&self, view: &View, pages: &Pages, stamp: u64) -> Coverage {
        let (name, bucket) = (&self.name, self.watches.buckets.get(&self.name));
        let n = view.replication(name, bucket.first_n());
        let owners = |partition| (partition, view.owners(view.partitions().tokens(partition).0, n));
        let writes_min = Witnesses::writes_min_anywhere(view, name, &bucket);
        let quorums = Quorums { near: Witnesses::of(view, name, &bucket), writes_min };
        Coverage::of((0..view.partitions().get()).map(PartitionId).map(owners), &quorums, pages, stamp)
    }

    /// Asks all members that are not down, each for its changes after a stamp.
    async fn ask(&mut self, view: &View, after: impl Fn(NodeId) -> u64) -> Pages {
        let (mut asked, mut pages) = (JoinSet::new(), Pages::new());
        let members = view.topology().members().iter().map(|member| member.id);
        for node in members.filter(|node| view.liveness(*node) != Liveness::Down && !self.silent.contains(node)) {
            let question = KeptQuestion {
                bucket: self.name.clone(),
                began_us: self.began_us,
                after: after(node),
                floor: self.floor.max(self.stamp),
                agreed: if mutant("follows only its clock") { 0 } else { self.agreed },
                planned: view.topology().epoch(),
                copies: self.copies.clone(),
            };
            let (watches, is_own) = (self.watches.clone(), node == view.this());
            asked.spawn(rondo_host::task(async move { (node, watches.ask_kept(node, is_own, question).await) }));
        }
        for (node, page) in asked.join_all().await {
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
        self.agreed = if 2 * pages.len() > view.topology().members().len() { highest } else { 0 };
        pages
    }
}

impl Watches {
    async fn ask_kept(&self, node: NodeId, is_own: bool, question: KeptQuestion) -> Option<KeptPage> {
        if is_own {
            return self.log.kept_page(self.store.clone(), question).await;
        }
        let peers = self.peers.clone();
        // An error means that the process is ending.
        self.control.spawn(rondo_host::task(async move { peers.kept_changes(node, &question).await })).await.ok()?
    }
}
