//! What one client gets of a watched bucket.

use std::sync::Arc;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use super::{Position, WatchEvent, WatchedBucket};

/// The events of a bucket for one client.
pub struct Subscription {
    pub(super) bucket: Arc<WatchedBucket>,
    pub(super) events: broadcast::Receiver<Arc<WatchEvent>>,
    /// The subscription has every write that is not covered by this id.
    pub id: u64,
}

impl Subscription {
    /// The next event.
    pub async fn next(&mut self) -> Result<Arc<WatchEvent>, RecvError> {
        self.events.recv().await
    }

    /// The next event, if it is there already.
    pub fn try_next(&mut self) -> Result<Arc<WatchEvent>, TryRecvError> {
        self.events.try_recv()
    }

    /// Whether most witnesses are out of reach. The client then learns more at another node.
    pub fn is_cut_off(&self) -> bool {
        !self.bucket.state.lock().has_half(Position::is_in_reach)
    }

    /// The id of the next event, if the bucket keeps its changes.
    pub fn kept_id(&self) -> Option<u64> {
        let state = self.bucket.state.lock();
        state.kept.map(|_| state.id)
    }

    /// The stamp up to which everything was received. `None` while events wait.
    pub fn received_upto(&self) -> Option<u64> {
        let id = self.bucket.state.lock().id;
        self.events.is_empty().then_some(id)
    }
}
