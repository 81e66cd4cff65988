//! A node that has joined takes over the older events of another member. So the history outlives the founders.

use std::sync::Arc;

use rondo_ring::NodeId;

use crate::base::events::{EVENTS_MAX, Event, EventLog};
use crate::control::PeerControl;
use crate::control::messages::EventsMessage;

/// Asks these members, one after the other, for their events from before this node's oldest one.
pub(crate) async fn inherit(history: EventLog, peers: Arc<PeerControl>, members: Vec<NodeId>) {
    for member in members {
        if let Some(older) = older_events_of(&history, &peers, member).await {
            history.add_older(older);
        }
    }
}

async fn older_events_of(history: &EventLog, peers: &PeerControl, member: NodeId) -> Option<Vec<Event>> {
    let mut before = history.oldest_number();
    let mut older = Vec::new();
    while older.len() < EVENTS_MAX {
        let page = peers.send::<EventsMessage>(member, &before).await?;
        let Some(last) = page.last() else { break };
        before = Some(last.number);
        older.extend(page);
    }
    Some(older)
}
