//! The table of members: their records, and the accusations against them. Two tables that received the same updates are
//! equal, whatever the order (G4, G7).

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use crate::records::node_info::{NodeInfo, Stamp};
use crate::records::summary::Summary;
use crate::records::update::{Digest, Update};

/// Maximum number of other members (G6).
pub const MEMBERS_MAX: usize = 4_096;
/// Number of parts of the table that are compared separately.
const BUCKETS: usize = 32;
/// Maximum number of accusers kept for one zone, and in total. It only matters that there are two, and of two zones.
const ACCUSERS_PER_ZONE_MAX: usize = 2;
const ACCUSERS_MAX: usize = 8;
/// Minimum number of accusers of a node that is marked down.
pub(crate) const ACCUSERS_MIN: usize = 2;

/// Another member.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) info: NodeInfo,
    /// Nodes that could not reach the member since its last record, sorted by id.
    pub(crate) accusers: Vec<NodeId>,
    /// Whether the member is down: enough nodes have accused it for long enough.
    pub(crate) down: bool,
}

/// The effect of an update on the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpdateEffect {
    /// The update contained nothing new.
    Unchanged,
    /// The update is about a record that is not in the table. The caller must ask for it.
    MissingRecord,
    /// The update added a member.
    Joined,
    /// The update brought a newer record, which clears the member of accusations.
    Renewed,
    /// The update brought new accusations.
    Accused,
}

/// The table of members.
#[derive(Clone, Debug)]
pub struct Members {
    this: NodeInfo,
    others: BTreeMap<NodeId, Member>,
    summary: Summary,
    /// Members whose records have changed since the last call of `take_changed`.
    changed: BTreeSet<NodeId>,
    /// The nodes whose records are kept, and their zones. `None`: all nodes, in the zones of their records.
    allowed: Option<BTreeMap<NodeId, String>>,
}

fn row(info: &NodeInfo, down: bool) -> u64 {
    let Stamp { incarnation, heartbeat } = info.stamp();
    let numbers = [incarnation.to_le_bytes(), heartbeat.to_le_bytes(), u64::from(down).to_le_bytes()].concat();
    xxh3_64(&[&info.id.0.to_le_bytes()[..], &numbers].concat())
}

impl Members {
    /// `known`: the founding members, or the records persisted since.
    pub fn new(this: NodeInfo, known: Vec<NodeInfo>) -> Self {
        let mut table = Self {
            this,
            others: BTreeMap::new(),
            summary: Summary::new(BUCKETS),
            changed: BTreeSet::new(),
            allowed: None,
        };
        table.toggle(table.this.id);
        for info in known {
            if info.id == table.this.id {
                table.change_this(|this| {
                    // The record is of an earlier start, or of a later one if this directory is an old copy.
                    this.incarnation = this.incarnation.max(info.incarnation);
                });
            } else {
                table.put(info, false);
            }
        }
        table.changed.clear();
        table
    }

    /// This node's own record.
    pub fn this(&self) -> &NodeInfo {
        &self.this
    }

    /// The record of a member, which may be this node.
    pub fn info(&self, node: NodeId) -> Option<&NodeInfo> {
        if node == self.this.id { Some(&self.this) } else { self.others.get(&node).map(|member| &member.info) }
    }

    /// All records, including this node's, sorted by id.
    pub fn infos(&self) -> Vec<NodeInfo> {
        let mut all: Vec<_> = self.others.values().map(|member| member.info.clone()).collect();
        all.push(self.this.clone());
        all.sort_by_key(|info| info.id);
        all
    }

    /// Drops the records of all other nodes, and takes none of them from now on. Returns the nodes that were dropped.
    pub(crate) fn restrict_to(&mut self, allowed: BTreeMap<NodeId, String>) -> Vec<NodeId> {
        let gone: Vec<NodeId> = self.others.keys().copied().filter(|node| !allowed.contains_key(node)).collect();
        for node in &gone {
            self.toggle(*node);
            self.others.remove(node);
        }
        self.allowed = Some(allowed);
        gone
    }

    /// Whether the table takes the record of another node. One that it does not take must not be asked for.
    pub(crate) fn allows(&self, node: NodeId) -> bool {
        self.allowed.as_ref().is_none_or(|allowed| allowed.contains_key(&node))
    }

    /// Returns the members whose records have changed since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.changed)
    }

    pub(crate) fn others(&self) -> &BTreeMap<NodeId, Member> {
        &self.others
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        self.others.get(&node)
    }

    /// Changes this node's record, and the summary with it.
    pub(crate) fn change_this(&mut self, change: impl FnOnce(&mut NodeInfo)) {
        self.toggle(self.this.id);
        change(&mut self.this);
        self.toggle(self.this.id);
        self.changed.insert(self.this.id);
    }

    /// Sets the disk usage that a node reports with every exchange. It is not part of the summary.
    pub(crate) fn set_disk(&mut self, node: NodeId, used_bytes: u64, available_bytes: u64) {
        let info =
            if node == self.this.id { Some(&mut self.this) } else { self.others.get_mut(&node).map(|m| &mut m.info) };
        if let Some(info) = info {
            (info.disk_used_bytes, info.disk_available_bytes) = (used_bytes, available_bytes);
        }
    }

    pub(crate) fn zone(&self, node: NodeId) -> &str {
        let decided = self.allowed.as_ref().and_then(|allowed| allowed.get(&node));
        decided.or_else(|| self.info(node).map(|info| &info.zone)).map_or("", String::as_str)
    }

    /// Applies an update about another member. Must not be called for updates about this node.
    pub(crate) fn apply(&mut self, update: Update) -> UpdateEffect {
        let Update { node, stamp, accusers, down, info } = update;
        let info = info.filter(|info| info.id == node && info.stamp() == stamp);
        let down = down && accusers.len() >= ACCUSERS_MIN;
        let held = self.others.get(&node).map(|member| member.info.stamp());
        if !self.allows(node) {
            return UpdateEffect::Unchanged;
        }
        let effect = match (held, info) {
            (Some(held), _) if stamp < held => return UpdateEffect::Unchanged,
            (Some(held), _) if stamp == held => UpdateEffect::Unchanged,
            (_, None) => return UpdateEffect::MissingRecord,
            (Some(_), Some(info)) => {
                // A node that is still starting stays down if it was.
                let still_down = !info.serves() && self.others[&node].down;
                self.put(*info, still_down);
                UpdateEffect::Renewed
            }
            (None, Some(_)) if self.others.len() >= MEMBERS_MAX => return UpdateEffect::Unchanged,
            (None, Some(info)) => {
                self.put(*info, false);
                UpdateEffect::Joined
            }
        };
        match self.accuse(node, &accusers) | (down && self.mark_down(node)) {
            true if effect == UpdateEffect::Unchanged => UpdateEffect::Accused,
            _ => effect,
        }
    }

    fn put(&mut self, info: NodeInfo, down: bool) {
        let node = info.id;
        self.toggle(node);
        self.others.insert(node, Member { info, accusers: Vec::new(), down });
        self.toggle(node);
        self.changed.insert(node);
    }

    fn toggle(&mut self, node: NodeId) {
        let row = match self.others.get(&node) {
            _ if node == self.this.id => row(&self.this, false),
            Some(member) => row(&member.info, member.down),
            None => return,
        };
        self.summary.toggle(&node.0.to_le_bytes(), row);
    }

    /// Adds accusers. Returns whether the table has changed.
    pub(crate) fn accuse(&mut self, node: NodeId, accusers: &[NodeId]) -> bool {
        let Some(member) = self.others.get(&node) else { return false };
        let all: BTreeSet<_> = member.accusers.iter().chain(accusers).copied().filter(|&by| by != node).collect();
        let mut of_zone = BTreeMap::<&str, usize>::new();
        let mut kept = Vec::new();
        for by in all {
            let of_zone = of_zone.entry(self.zone(by)).or_default();
            if *of_zone < ACCUSERS_PER_ZONE_MAX && kept.len() < ACCUSERS_MAX {
                *of_zone += 1;
                kept.push(by);
            }
        }
        let is_changed = kept != member.accusers;
        self.others.get_mut(&node).expect("invariant: the member was found above").accusers = kept;
        is_changed
    }

    /// Marks a member down. Returns whether that is new.
    pub(crate) fn mark_down(&mut self, node: NodeId) -> bool {
        if self.others.get(&node).is_none_or(|member| member.down) {
            return false;
        }
        self.toggle(node);
        self.others.get_mut(&node).expect("invariant: the member was found above").down = true;
        self.toggle(node);
        true
    }

    /// The update to send about a member: the accusations against it, if there are any. It contains the record if there
    /// are none, or if `with_record` is set.
    pub(crate) fn update_about(&self, node: NodeId, with_record: bool) -> Option<Update> {
        if node == self.this.id {
            return Some(Update::of(self.this.clone()));
        }
        let Member { info, accusers, down } = self.others.get(&node)?;
        let is_accused = *down || !accusers.is_empty();
        let record = (with_record || !is_accused).then(|| Box::new(info.clone()));
        Some(Update { node, stamp: info.stamp(), accusers: accusers.clone(), down: *down, info: record })
    }

    pub(crate) fn summary(&self) -> &Summary {
        &self.summary
    }

    /// The rows of some parts of the table.
    pub(crate) fn digests(&self, buckets: &[u8]) -> Vec<Digest> {
        let this = Digest { node: self.this.id, stamp: self.this.stamp(), down: false };
        let others = self.others.iter().map(|(&node, m)| Digest { node, stamp: m.info.stamp(), down: m.down });
        let of = |digest: &Digest| buckets.contains(&self.summary.bucket_of(&digest.node.0.to_le_bytes()));
        others.chain([this]).filter(of).collect()
    }

    /// Compares some parts with another table's rows. Returns the members to send updates about, and those to ask for.
    pub(crate) fn compare(&self, buckets: &[u8], theirs: &[Digest]) -> (Vec<NodeId>, Vec<NodeId>) {
        let order = |digest: &Digest| (digest.node, (digest.stamp, digest.down));
        let ours: BTreeMap<_, _> = self.digests(buckets).iter().map(order).collect();
        let theirs: BTreeMap<_, _> = theirs.iter().map(order).collect();
        let newer = |a: &BTreeMap<NodeId, _>, b: &BTreeMap<NodeId, _>| {
            a.iter().filter(|(node, held)| b.get(node).is_none_or(|other| other < *held)).map(|(&n, _)| n).collect()
        };
        (newer(&ours, &theirs), newer(&theirs, &ours))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(id: u128, incarnation: u64, zone: &str) -> NodeInfo {
        NodeInfo {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: zone.into(),
            weight: 1,
            peer_addr: format!("host{id}:{incarnation}"),
            peer_socket: None,
            client_addr: String::new(),
            version: String::new(),
            incarnation,
            instance: 1,
            start: 1,
            disk_used_bytes: 0,
            disk_available_bytes: 0,
            heartbeat: 0,
        }
    }

    fn members() -> Members {
        Members::new(info(1, 1, "a"), (1..=4).map(|id| info(id, 1, if id < 3 { "a" } else { "b" })).collect())
    }

    fn against(node: u128, stamp: Stamp, accusers: &[u128], down: bool) -> Update {
        let accusers = accusers.iter().copied().map(NodeId).collect();
        Update { node: NodeId(node), stamp, accusers, down, info: None }
    }

    const FIRST: Stamp = Stamp { incarnation: 1, heartbeat: 0 };

    #[test]
    fn a_new_address_replaces_the_old_and_never_the_other_way() {
        let mut table = members();
        assert_eq!(table.apply(Update::of(info(2, 5, "a"))), UpdateEffect::Renewed);
        assert_eq!(
            table.apply(Update::of(info(2, 4, "a"))),
            UpdateEffect::Unchanged,
            "a record of an earlier incarnation"
        );
        assert_eq!(table.apply(Update::of(info(9, 5, "a"))), UpdateEffect::Joined);
        let addresses: Vec<_> = table.infos().iter().map(|info| info.peer_addr.clone()).collect();
        assert_eq!(addresses, ["host1:1", "host2:5", "host3:1", "host4:1", "host9:5"]);
        assert_eq!(table.take_changed(), [NodeId(2), NodeId(9)].into());
        assert!(table.take_changed().is_empty());
    }

    #[test]
    fn a_member_that_has_left_does_not_come_back_from_another_table() {
        let (mut table, mut without) = (members(), members());
        let of_zone = |ids: &[u128]| ids.iter().map(|id| (NodeId(*id), format!("zone {id}"))).collect();
        assert_eq!(table.restrict_to(of_zone(&[1, 2, 3, 5])), [NodeId(4)]);
        assert_eq!(table.zone(NodeId(2)), "zone 2", "as decided, not as the node was configured");
        assert_eq!(table.apply(Update::of(info(4, 9, "b"))), UpdateEffect::Unchanged);
        assert_eq!(table.apply(Update::of(info(5, 1, "b"))), UpdateEffect::Joined);
        without.restrict_to(of_zone(&[1, 2, 3]));
        without.restrict_to(of_zone(&[1, 2, 3, 5]));
        without.apply(Update::of(info(5, 1, "b")));
        assert_eq!(table.summary().total(), without.summary().total(), "equal tables have equal hashes");
    }

    #[test]
    fn what_is_said_of_an_unknown_life_is_asked_for() {
        let mut table = members();
        assert_eq!(
            table.apply(against(2, Stamp { heartbeat: 3, ..FIRST }, &[3, 4], true)),
            UpdateEffect::MissingRecord
        );
        assert!(!table.get(NodeId(2)).unwrap().down);
    }

    #[test]
    fn tables_that_heard_the_same_are_equal_whatever_the_order() {
        let alive = Update::of(NodeInfo { heartbeat: 1, ..info(2, 1, "a") });
        let updates = [against(2, FIRST, &[3], false), against(2, FIRST, &[1, 4], true), alive];
        let table_after = |order: [usize; 3]| {
            let mut table = members();
            for i in order {
                table.apply(updates[i].clone());
            }
            let member = table.get(NodeId(2)).unwrap().clone();
            (table.summary.total(), member.accusers, member.down)
        };
        let expected = table_after([0, 1, 2]);
        assert!(expected.1.is_empty() && !expected.2, "the member's own record overrides the accusations");
        for order in [[0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            assert_eq!(table_after(order), expected, "{order:?}");
        }
    }

    #[test]
    fn one_accuser_is_not_enough_to_be_called_down() {
        let mut table = members();
        assert_eq!(table.apply(against(2, FIRST, &[3], true)), UpdateEffect::Accused);
        assert!(!table.get(NodeId(2)).unwrap().down);
        assert_eq!(
            table.apply(against(2, FIRST, &[2, 3], false)),
            UpdateEffect::Unchanged,
            "a node cannot accuse itself"
        );
        assert_eq!(table.apply(against(2, FIRST, &[3, 4], true)), UpdateEffect::Accused);
        assert!(table.get(NodeId(2)).unwrap().down);
    }

    #[test]
    fn accusers_of_every_zone_are_remembered_and_their_number_is_bounded() {
        let known = (1..=100).map(|id| info(id, 1, if id == 100 { "far" } else { "near" })).collect();
        let mut table = Members::new(info(1, 1, "near"), known);
        table.accuse(NodeId(50), &(1..=100).map(NodeId).collect::<Vec<_>>());
        assert_eq!(table.get(NodeId(50)).unwrap().accusers, [NodeId(1), NodeId(2), NodeId(100)]);
    }

    #[test]
    fn a_node_that_only_starts_is_not_back() {
        let mut table = members();
        table.apply(against(2, FIRST, &[3, 4], true));
        assert_eq!(table.apply(Update::of(NodeInfo { start: 0, ..info(2, 2, "a") })), UpdateEffect::Renewed);
        let member = table.get(NodeId(2)).unwrap();
        assert!(member.down && member.info.peer_addr == "host2:2");
        table.apply(Update::of(NodeInfo { heartbeat: 1, ..info(2, 2, "a") }));
        assert!(!table.get(NodeId(2)).unwrap().down);
    }

    #[test]
    fn a_comparison_finds_what_each_lacks() {
        let (mut one, mut two) = (members(), members());
        one.apply(Update::of(info(7, 1, "a")));
        one.apply(against(3, FIRST, &[2, 4], true));
        two.apply(Update::of(info(2, 9, "a")));
        let differing = one.summary.differing(&two.summary.hashes());
        assert!(!differing.is_empty() && differing.len() <= 3);
        let (send, ask) = one.compare(&differing, &two.digests(&differing));
        assert_eq!((send, ask), (vec![NodeId(3), NodeId(7)], vec![NodeId(2)]));
        assert_eq!(one.compare(&differing, &one.digests(&differing)), (vec![], vec![]));
    }

    #[test]
    fn the_size_is_bounded() {
        let mut table = members();
        for id in 10..10 + MEMBERS_MAX as u128 {
            table.apply(Update::of(info(id, 1, "a")));
        }
        assert_eq!(table.others().len(), MEMBERS_MAX);
    }
}
