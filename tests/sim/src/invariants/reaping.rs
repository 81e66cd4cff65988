//! Deleted objects leave the disks. At the end of a run, with all members up, no row is left of a key that was deleted some
//! time ago.

use rondo_storage::Key;

use crate::history::{At, History};

/// Name of the invariant.
pub const NAME: &str = "deleted objects leave the disks";

/// Checks the dead rows that are left at the end of the run, each with the index of its node.
pub fn in_the_end(history: &mut History, left: &[(usize, Key)], at: At) {
    for (node, key) in left {
        history.violated(NAME, at, format!("{key:?}: node {node} still has a row"));
    }
}
