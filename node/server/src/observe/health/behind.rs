//! Finds the members that are *behind*: they respond to requests, but lack writes.
//!
//! A [`Backlog`] describes the writes that one member lacks, as far as one node knows, for example from the hints that
//! it keeps. This file adds up the backlogs that all members report. The status of the cluster and the rule for
//! stopping a member both use the result.
//!
//! `OwnFindings` are the results of the checks that a member makes of itself, and include the backlogs that it knows of.

use std::collections::BTreeMap;

use rondo_antientropy::Backlog;
use rondo_api::{Behind, Member};
use rondo_ring::{NodeId, View};

use super::{OwnFindings, is_serving};
use crate::background::backup::name_of;
use crate::problem::Problem;

/// The total backlog of each member that is behind.
pub(super) fn backlogs(view: &View, findings: &BTreeMap<NodeId, OwnFindings>) -> BTreeMap<NodeId, Backlog> {
    let mut by_member = BTreeMap::<NodeId, Backlog>::new();

    for backlog in findings.values().flat_map(|found| &found.backlogs) {
        // A member that is down lacks writes too, but it is already reported as down.
        if is_serving(view, backlog.node) {
            by_member.entry(backlog.node).and_modify(|total| total.add(backlog)).or_insert(*backlog);
        }
    }

    // A member that can store nothing, for example because its disk is full, cannot be catching up.
    for (node, backlog) in &mut by_member {
        if findings.get(node).is_some_and(OwnFindings::stores_nothing) {
            backlog.is_catching_up = false;
        }
    }

    by_member
}

pub(super) fn problem(view: &View, backlog: &Backlog) -> Problem {
    Problem::Behind { member: name_of(view, backlog.node), behind: to_api(backlog) }
}

/// Sets the field `behind` of each member that has a backlog.
pub(super) fn add_backlogs(members: &mut [Member], backlogs: &BTreeMap<NodeId, Backlog>) {
    let by_id = BTreeMap::from_iter(backlogs.iter().map(|(node, backlog)| (node.to_string(), backlog)));

    for member in members {
        member.behind = by_id.get(&member.id).map(|backlog| to_api(backlog));
    }
}

fn to_api(backlog: &Backlog) -> Behind {
    Behind {
        writes: backlog.writes(),
        hint_bytes: backlog.hint_bytes,
        oldest_seconds: backlog.age.as_secs(),
        catching_up: backlog.is_catching_up,
    }
}
