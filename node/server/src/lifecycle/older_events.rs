//! Copies the cluster's earlier events to a node that joined later.
//!
//! Each member keeps a history of events for operators, such as joins and failures. A new member has seen none of the
//! earlier ones, so `join.rs` has it fetch them from the others. The history thus outlives the initial members.

use std::sync::Arc;

use rondo_ring::NodeId;

use crate::base::events::{EVENTS_MAX, Event, EventLog};
use crate::control::PeerControl;
use crate::control::messages::EventsMessage;

/// Asks these members, one after the other, for the events that are older than this node's oldest one.
pub(crate) async fn inherit(history: EventLog, peers: Arc<PeerControl>, members: Vec<NodeId>) {
    for member in members {
        if let Some(older) = older_events_of(&history, &peers, member).await {
            history.add_older(older);
        }
    }
}

/// Fetches one member's older events page by page, from newer to older. `None` if the member does not respond.
async fn older_events_of(history: &EventLog, peers: &PeerControl, member: NodeId) -> Option<Vec<Event>> {
    // Events are numbered in order of time, and a request asks for those before a number.
    let mut before = history.oldest_number();
    let mut older = Vec::new();

    while older.len() < EVENTS_MAX {
        let page = peers.send::<EventsMessage>(member, &before).await?;
        let Some(oldest) = page.last() else { break };
        before = Some(oldest.number);
        older.extend(page);
    }
    Some(older)
}
