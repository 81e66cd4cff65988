//! Compares two topologies, and describes their differences as events for the history.
//!
//! The membership code calls this when it has a new topology. Only the two topologies are compared, so a change that
//! was made and undone between them leaves no event.

use rondo_ring::topology::{Role, TopologyMember};
use rondo_ring::{Replication, Topology};

use super::EventKind;

/// The kind, subject and detail of an event. The subject is a member's name, or empty for the whole cluster.
type MemberChange = (EventKind, String, String);

/// Finds what has changed about the members, in the order of their names.
///
/// A member that is gone counts as having left. It may in fact have been declared lost, if it had no partitions or if
/// other topologies lie between these two.
pub(crate) fn changes_between(old: &Topology, new: &Topology) -> Vec<MemberChange> {
    let mut changes = Vec::new();

    for before in old.members() {
        match new.member(before.id) {
            Some(after) => {
                changes.extend(role_change(before.role, after));
                changes.extend(zone_or_weight_change(before, after));
            }
            // This member was reported when it was declared lost.
            None if before.role == Role::Lost => {}
            None => changes.push((EventKind::Left, before.name.clone(), String::new())),
        }
    }

    for joined in new.members().iter().filter(|member| old.member(member.id).is_none()) {
        let detail = format!("zone {}, weight {}", joined.zone, joined.weight);
        changes.push((EventKind::Joined, joined.name.clone(), detail));
        changes.extend(role_change(Role::Normal, joined));
    }

    // `places` is the assignment of replica slots to regions.
    if old.places() != new.places() {
        changes.push((EventKind::Moved, String::new(), format!("regions {}", new.places())));
    }

    // An epoch also counts the recoveries: the times that an operator let the cluster go on without its lost members.
    let recovery = new.epoch().recovery();
    if recovery > old.epoch().recovery() {
        changes.push((EventKind::Recovered, String::new(), format!("recovery {recovery} of the cluster")));
    }

    // The sort is stable: a lost member comes before the node that replaces it under the same name.
    changes.sort_by(|(_, left, _), (_, right, _)| left.cmp(right));
    changes
}

/// Finds the resizes that have begun or ended, with the detail of each event. A resize changes the N of a bucket that
/// has data, or the default N.
///
/// The topology has an entry for each resized bucket, and one under the empty name (`Topology::DEFAULTS`) for the
/// default. An entry is a `Replication`, the N before and after. The two differ only while the resize is running.
pub(crate) fn resizes_between(old: &Topology, new: &Topology) -> impl Iterator<Item = (EventKind, String)> {
    new.resized_buckets()
        .filter(move |(name, n)| old.own_resize_entry(name) != Some(*n))
        .filter(move |(name, n)| !only_stops_following_default(old, new, name, *n))
        .map(|(name, n)| resize_event(name, n))
}

/// Whether the bucket got its entry in the topology only because it has stopped following the default N. Such a bucket
/// is not being resized, and gets no event.
fn only_stops_following_default(old: &Topology, new: &Topology, name: &str, n: Replication) -> bool {
    let is_new_bucket_entry = !name.is_empty() && old.own_resize_entry(name).is_none();
    let default_has_entry = new.own_resize_entry(Topology::DEFAULTS).is_some();
    is_new_bucket_entry && default_has_entry && !n.changes()
}

fn resize_event(name: &str, n: Replication) -> (EventKind, String) {
    let what = if name == Topology::DEFAULTS { "the default".into() } else { format!("bucket {name}") };
    let before = n.before.get();
    let after = n.after.get();

    if n.changes() {
        (EventKind::Resizing, format!("{what}, from n={before} to n={after}"))
    } else {
        (EventKind::Resized, format!("{what}, n={after}"))
    }
}

fn role_change(before: Role, after: &TopologyMember) -> Option<MemberChange> {
    if before == after.role {
        return None;
    }

    let kind = match after.role {
        Role::Normal => EventKind::Staying,
        Role::Leaving => EventKind::Leaving,
        Role::Lost => EventKind::Removed,
    };
    Some((kind, after.name.clone(), String::new()))
}

fn zone_or_weight_change(before: &TopologyMember, after: &TopologyMember) -> Option<MemberChange> {
    let mut details = Vec::new();
    if before.zone != after.zone {
        details.push(format!("from zone {} to {}", before.zone, after.zone));
    }
    if before.weight != after.weight {
        details.push(format!("from weight {} to {}", before.weight, after.weight));
    }

    if details.is_empty() {
        return None;
    }
    Some((EventKind::Moved, after.name.clone(), details.join(", ")))
}
