//! A node that has joined takes over the older events of another member. So the history outlives the founders.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rondo_ring::NodeId;

use super::{EVENTS_MAX, Event, EventKind, EventLog, keep_last};
use crate::control::PeerControl;

/// The number of events in one answer.
pub(crate) const PAGE_EVENTS: usize = 100;

impl EventLog {
    /// Asks these members, one after the other, for their events from before this node's oldest one.
    pub(crate) async fn inherit(self, peers: Arc<PeerControl>, members: Vec<NodeId>) {
        for member in members {
            if let Some(older) = self.older_events_of(&peers, member).await {
                self.add_older(older);
            }
        }
    }

    async fn older_events_of(&self, peers: &PeerControl, member: NodeId) -> Option<Vec<Event>> {
        let mut before = self.history.lock().first_key_value().map(|(number, _)| *number);
        let mut older = Vec::new();
        while older.len() < EVENTS_MAX {
            let page = peers.events(member, before).await?;
            let Some(last) = page.last() else { break };
            before = Some(last.number);
            older.extend(page);
        }
        Some(older)
    }

    /// Adds events of another member, newest first.
    pub(super) fn add_older(&self, mut older: Vec<Event>) {
        let mut history = self.history.lock();
        // Both nodes have noted that this one has joined. The other one knows who asked for it.
        let has_joined = |event: &Event| event.kind == EventKind::Joined && event.subject == self.node;
        let own = history.values().find(|event| has_joined(event) && event.node == self.node).map(|event| event.number);
        if let (Some(own), true) = (own, older.iter().any(has_joined)) {
            history.remove(&own);
        }
        older.retain(|event| !history.contains_key(&event.number));
        self.has_older.fetch_or(!older.is_empty(), Ordering::AcqRel);
        history.extend(older.into_iter().map(|event| (event.number, Arc::new(event))));
        keep_last(&mut history);
        drop(history);
        let _ = self.wake.try_send(());
    }
}
