//! Moves end: in the end, every partition has the replicas that it is to have, and every member stays. Only a partition that
//! needs a node which is down may wait.

use crate::history::{At, History};

/// Name of the invariant.
pub const NAME: &str = "moves end";

/// Checks the last topology. `stuck` describes the partitions that could move and do not, and `leaving` has the nodes that
/// were to leave, or to be removed, and are still members.
pub fn in_the_end(history: &mut History, stuck: &[String], leaving: &[usize], at: At) {
    for partition in stuck {
        history.violated(NAME, at, format!("the nodes that it needs are up, but it does not move: {partition}"));
    }
    for node in leaving {
        history.violated(NAME, at, format!("node {node} is still a member"));
    }
}
