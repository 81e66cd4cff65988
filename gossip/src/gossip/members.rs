//! The member table, in which gossip keeps what it knows of each member: its *record* ([`NodeInfo`]), its *accusers*
//! (the nodes that could not reach it), and whether it is down.
//!
//! A record's version is called its *stamp*. A record with a higher stamp replaces the old one, including the address
//! (G4), and clears the accusations. Accusations against the same stamp add up. So two tables that have received the
//! same updates are equal, whatever the order (G7).
//!
//! A stamp is an incarnation, raised at each start, and a counter (`heartbeat`) that only the member itself raises. For
//! example:
//!
//! 1. n3 has the stamp (1, 5). n1 and n2 cannot reach it, and accuse it at that stamp.
//! 2. n3 hears of this, and refutes it by sending its record with the stamp (1, 6). That clears the accusers.
//! 3. An accusation at (1, 5) arrives late, and is ignored.
//!
//! This file only stores that a member is down. Its callers decide that.
//!
//! The table also maintains a *summary*: its rows are spread over hash buckets, and each bucket has a hash of its rows.
//! Two nodes compare their summaries to find the updates that one of them has missed.

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use crate::records::node_info::{NodeInfo, RecordVersion};
use crate::records::summary::BucketHashes;
use crate::records::update::{Digest, Update};

/// Maximum number of other members (G6).
pub const MEMBERS_MAX: usize = 4_096;
/// Number of hash buckets in the summary.
const BUCKETS: usize = 32;
/// Maximum number of a member's accusers that are kept from one zone. It only matters that there are two accusers, and
/// that they are in two zones.
const ACCUSERS_PER_ZONE_MAX: usize = 2;
/// Maximum number of a member's accusers that are kept in total.
const ACCUSERS_MAX: usize = 8;
/// Minimum number of accusers of a node that is marked down.
pub(crate) const ACCUSERS_MIN: usize = 2;

/// The row of a member other than this node.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) info: NodeInfo,
    /// Nodes that could not reach the member since its last record, sorted by id.
    pub(crate) accusers: Vec<NodeId>,
    /// Whether the member is down: enough nodes have accused it for long enough.
    pub(crate) down: bool,
}

impl Member {
    /// A member that is neither accused nor down.
    fn new(info: NodeInfo) -> Self {
        Self { info, accusers: Vec::new(), down: false }
    }
}

/// The effect of an update on the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpdateEffect {
    /// The update contained nothing new.
    Unchanged,
    /// The update is about a record that is not in the table. The caller must ask for it.
    MissingRecord,
    /// The update added a member to this table.
    Joined,
    /// The update brought a newer record, which clears the member of accusations.
    Renewed,
    /// The update brought new accusations, or marked the member down.
    Accused,
}

/// The version of a row, for comparing two tables. A higher stamp is newer. With equal stamps, a row that is down is
/// newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RowVersion {
    stamp: RecordVersion,
    down: bool,
}

/// The member table.
#[derive(Clone, Debug)]
pub struct Members {
    this: NodeInfo,
    others: BTreeMap<NodeId, Member>,
    summary: BucketHashes,
    /// Members whose records have changed since the last call of `take_changed`.
    changed: BTreeSet<NodeId>,
    /// The members of the topology, with their zones. The table accepts only their records. Until the topology is
    /// known, this is `None`: the table accepts all records, and takes the zones from them.
    allowed: Option<BTreeMap<NodeId, String>>,
}

impl Members {
    /// Creates the table of the node `this`. `known` has the records of the initial members, or the records that this
    /// node has persisted since.
    pub fn new(this: NodeInfo, known: Vec<NodeInfo>) -> Self {
        let mut table = Self {
            this,
            others: BTreeMap::new(),
            summary: BucketHashes::new(BUCKETS),
            changed: BTreeSet::new(),
            allowed: None,
        };
        table.toggle_in_summary(table.this.id);

        for info in known {
            if info.id == table.this.id {
                // The record is from an earlier start of this node, or from a later one if the data directory is an old
                // copy.
                table.change_this(|this| this.incarnation = this.incarnation.max(info.incarnation));
            } else {
                table.put(Member::new(info));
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
        if node == self.this.id {
            return Some(&self.this);
        }
        self.others.get(&node).map(|member| &member.info)
    }

    fn info_mut(&mut self, node: NodeId) -> Option<&mut NodeInfo> {
        if node == self.this.id {
            return Some(&mut self.this);
        }
        self.others.get_mut(&node).map(|member| &mut member.info)
    }

    /// All records, including this node's, sorted by id.
    pub fn infos(&self) -> Vec<NodeInfo> {
        let mut all: Vec<_> = self.others.values().map(|member| member.info.clone()).collect();
        all.push(self.this.clone());
        all.sort_by_key(|info| info.id);
        all
    }

    /// Drops the nodes that are not in `allowed`, and refuses their records from now on. Returns the dropped nodes.
    pub(crate) fn restrict_to(&mut self, allowed: BTreeMap<NodeId, String>) -> Vec<NodeId> {
        let dropped: Vec<NodeId> = self.others.keys().copied().filter(|node| !allowed.contains_key(node)).collect();
        for node in &dropped {
            self.toggle_in_summary(*node);
            self.others.remove(node);
        }

        self.allowed = Some(allowed);
        dropped
    }

    /// Whether the table accepts the record of `node`. The caller must not request a record that the table would
    /// refuse.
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

    /// The row of another member. `None` for this node itself.
    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        self.others.get(&node)
    }

    /// Changes this node's record, and the summary with it.
    pub(crate) fn change_this(&mut self, change: impl FnOnce(&mut NodeInfo)) {
        self.toggle_in_summary(self.this.id);
        change(&mut self.this);
        self.toggle_in_summary(self.this.id);

        self.changed.insert(self.this.id);
    }

    /// Sets the disk usage that a node reports with every exchange. It is not part of the summary.
    pub(crate) fn set_disk(&mut self, node: NodeId, used_bytes: u64, available_bytes: u64) {
        if let Some(info) = self.info_mut(node) {
            info.disk_used_bytes = used_bytes;
            info.disk_available_bytes = available_bytes;
        }
    }

    /// A node's zone according to the topology, or else to its record. Empty for an unknown node.
    pub(crate) fn zone(&self, node: NodeId) -> &str {
        if let Some(allowed) = &self.allowed
            && let Some(zone) = allowed.get(&node)
        {
            return zone;
        }

        match self.info(node) {
            Some(info) => &info.zone,
            None => "",
        }
    }

    /// Applies an update about another member. An update names a stamp, and may bring the record with that stamp,
    /// accusers, and the claim that the member is down. Must not be called for updates about this node.
    pub(crate) fn apply(&mut self, update: Update) -> UpdateEffect {
        let Update { node, stamp, accusers, down, info } = update;
        if !self.allows(node) {
            return UpdateEffect::Unchanged;
        }

        let held_stamp = self.others.get(&node).map(|member| member.info.stamp());
        if held_stamp.is_some_and(|held| stamp < held) {
            return UpdateEffect::Unchanged;
        }

        // Accusations refer to one version of the record, so the table needs that version first.
        let mut effect = UpdateEffect::Unchanged;
        if held_stamp != Some(stamp) {
            let record = info.filter(|info| info.id == node && info.stamp() == stamp);
            let Some(record) = record else { return UpdateEffect::MissingRecord };

            if let Some(held) = self.others.get(&node) {
                // A member that was down stays down until its record says that it has begun to serve requests.
                let is_still_down = held.down && !record.serves();
                self.put(Member { down: is_still_down, ..Member::new(*record) });
                effect = UpdateEffect::Renewed;
            } else if self.others.len() < MEMBERS_MAX {
                self.put(Member::new(*record));
                effect = UpdateEffect::Joined;
            } else {
                return UpdateEffect::Unchanged;
            }
        }

        let mut has_new_accusations = self.accuse(node, &accusers);
        // The sender's claim that the member is down counts only if the update itself names enough accusers.
        if down && accusers.len() >= ACCUSERS_MIN {
            has_new_accusations |= self.mark_down(node);
        }

        if effect == UpdateEffect::Unchanged && has_new_accusations {
            return UpdateEffect::Accused;
        }
        effect
    }

    /// Adds or replaces the row of another member.
    fn put(&mut self, member: Member) {
        let node = member.info.id;

        self.toggle_in_summary(node);
        self.others.insert(node, member);
        self.toggle_in_summary(node);

        self.changed.insert(node);
    }

    /// Adds a node's row to the summary, or removes it if it is there. The summary combines rows by XOR, so each change
    /// of a row needs two calls: one before it, to remove the old hash, and one after it, to add the new hash.
    fn toggle_in_summary(&mut self, node: NodeId) {
        let version = if node == self.this.id {
            RowVersion { stamp: self.this.stamp(), down: false }
        } else if let Some(member) = self.others.get(&node) {
            RowVersion { stamp: member.info.stamp(), down: member.down }
        } else {
            return;
        };

        self.summary.toggle(&node.0.to_le_bytes(), row_hash(node, version));
    }

    /// Adds to the accusers of a member. Returns whether the table has changed.
    pub(crate) fn accuse(&mut self, node: NodeId, accusers: &[NodeId]) -> bool {
        let Some(member) = self.others.get(&node) else { return false };

        // A node cannot accuse itself.
        let all_accusers: BTreeSet<_> =
            member.accusers.iter().chain(accusers).copied().filter(|&accuser| accuser != node).collect();

        // The limits keep the lowest ids, so the result does not depend on the order in which accusations arrive.
        let mut kept = Vec::new();
        let mut kept_per_zone = BTreeMap::<&str, usize>::new();
        for accuser in all_accusers {
            let kept_in_zone = kept_per_zone.entry(self.zone(accuser)).or_default();
            if *kept_in_zone < ACCUSERS_PER_ZONE_MAX && kept.len() < ACCUSERS_MAX {
                *kept_in_zone += 1;
                kept.push(accuser);
            }
        }

        let is_changed = kept != member.accusers;
        self.others.get_mut(&node).expect("invariant: the member was found above").accusers = kept;
        is_changed
    }

    /// Marks a member down. Returns `false` if it is unknown or already down.
    pub(crate) fn mark_down(&mut self, node: NodeId) -> bool {
        if self.others.get(&node).is_none_or(|member| member.down) {
            return false;
        }

        self.toggle_in_summary(node);
        self.others.get_mut(&node).expect("invariant: the member was found above").down = true;
        self.toggle_in_summary(node);
        true
    }

    /// The update to pass on about a member. It has the accusations without the record if the member is accused or
    /// down, and otherwise the record.
    pub(crate) fn update_about(&self, node: NodeId) -> Option<Update> {
        if node == self.this.id {
            return Some(Update::of(self.this.clone()));
        }

        let Member { info, accusers, down } = self.others.get(&node)?;
        if accusers.is_empty() && !*down {
            return Some(Update::of(info.clone()));
        }

        Some(Update { node, stamp: info.stamp(), accusers: accusers.clone(), down: *down, info: None })
    }

    /// Like [`update_about`](Self::update_about), but includes the record even if the member is accused.
    pub(crate) fn update_with_record(&self, node: NodeId) -> Option<Update> {
        let mut update = self.update_about(node)?;
        if update.info.is_none() {
            update.info = self.info(node).cloned().map(Box::new);
        }
        Some(update)
    }

    pub(crate) fn summary(&self) -> &BucketHashes {
        &self.summary
    }

    /// The digests of all rows in these buckets of the summary. A *digest* is here a row's id and version.
    pub(crate) fn digests(&self, buckets: &[u8]) -> Vec<Digest> {
        let this = Digest { node: self.this.id, stamp: self.this.stamp(), down: false };
        let others =
            self.others.iter().map(|(&node, member)| Digest { node, stamp: member.info.stamp(), down: member.down });

        let is_in_buckets = |digest: &Digest| buckets.contains(&self.summary.bucket_of(&digest.node.0.to_le_bytes()));
        others.chain([this]).filter(is_in_buckets).collect()
    }

    /// Compares these buckets with another table's digests of them. Returns the members whose rows this node should
    /// send, and the members whose rows it should request.
    pub(crate) fn compare(&self, buckets: &[u8], their_digests: &[Digest]) -> (Vec<NodeId>, Vec<NodeId>) {
        let ours = row_versions(&self.digests(buckets));
        let theirs = row_versions(their_digests);

        let to_send = newer_rows(&ours, &theirs);
        let to_request = newer_rows(&theirs, &ours);
        (to_send, to_request)
    }
}

/// The hash by which a row is represented in the summary. The accusers are not part of it.
fn row_hash(node: NodeId, version: RowVersion) -> u64 {
    let mut bytes = Vec::new();
    bytes.extend(node.0.to_le_bytes());
    bytes.extend(version.stamp.incarnation.to_le_bytes());
    bytes.extend(version.stamp.heartbeat.to_le_bytes());
    bytes.extend(u64::from(version.down).to_le_bytes());
    xxh3_64(&bytes)
}

fn row_versions(digests: &[Digest]) -> BTreeMap<NodeId, RowVersion> {
    digests.iter().map(|digest| (digest.node, RowVersion { stamp: digest.stamp, down: digest.down })).collect()
}

/// The members in `table` whose rows are missing or older in `other`.
fn newer_rows(table: &BTreeMap<NodeId, RowVersion>, other: &BTreeMap<NodeId, RowVersion>) -> Vec<NodeId> {
    let mut newer = Vec::new();
    for (node, version) in table {
        if other.get(node).is_none_or(|other_version| other_version < version) {
            newer.push(*node);
        }
    }
    newer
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

    fn against(node: u128, stamp: RecordVersion, accusers: &[u128], down: bool) -> Update {
        let accusers = accusers.iter().copied().map(NodeId).collect();
        Update { node: NodeId(node), stamp, accusers, down, info: None }
    }

    const FIRST: RecordVersion = RecordVersion { incarnation: 1, heartbeat: 0 };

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
            table.apply(against(2, RecordVersion { heartbeat: 3, ..FIRST }, &[3, 4], true)),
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
