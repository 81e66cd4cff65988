//! The reasons for which a node refuses a requested membership change, such as `rondo leave` or `rondo remove`.
//!
//! The topology checks most requests itself. It does not know which members are up, so [`check_liveness`] adds the
//! rules that depend on that, before the request goes to the voters.

use rondo_ring::topology::{Change, ChangeRefused, Role};
use rondo_ring::{Liveness, NodeId, View};

use crate::problem::DoesNotFit;

/// Why a change was not accepted. Nothing has changed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ChangeError {
    /// The topology does not allow it.
    #[error(transparent)]
    Refused(#[from] ChangeRefused),
    /// Only a member that is down can be removed or replaced.
    #[error("{name} is not down: use `rondo leave {name}`, so that it hands over its data first")]
    Alive {
        /// The member's name.
        name: String,
    },
    /// Only a member that is up can hand over its data.
    #[error("{name} is down and cannot hand over its data: start it, or abandon its data with `rondo remove {name}`")]
    Down {
        /// The member's name.
        name: String,
    },
    /// The members lack disk space.
    #[error(transparent)]
    NoSpace(#[from] DoesNotFit),
    /// This node has not joined its cluster yet.
    #[error("this node does not serve requests yet")]
    NotServing,
}

/// Refuses a change that would abandon the data of a member that is alive, or wait for the data of one that is down.
pub(crate) fn check_liveness(view: &View, change: &Change) -> Result<(), ChangeError> {
    let topology = view.topology();
    // A `Lost` member has already been removed, so its liveness does not matter.
    let member_unless_lost = |id: &NodeId| topology.member(*id).filter(|member| member.role != Role::Lost);
    let is_down = |id: &NodeId| view.liveness(*id) == Liveness::Down;

    match change {
        Change::Remove(id) | Change::Replace { lost: id, .. } => {
            if !is_down(id)
                && let Some(member) = member_unless_lost(id)
            {
                return Err(ChangeError::Alive { name: member.name.clone() });
            }
        }
        Change::Leave(id) => {
            if is_down(id)
                && let Some(member) = member_unless_lost(id)
            {
                return Err(ChangeError::Down { name: member.name.clone() });
            }
        }
        // A new division of the replicas among regions is refused while members on which it depends are down.
        Change::Regions(slots) => {
            let down = topology.members().iter().map(|member| member.id).filter(is_down).collect();
            topology.check_needed_members_up(slots, &down)?;
        }
        _ => {}
    }
    Ok(())
}
