//! Keeps the *tickets* of a lock: a JSON list with the ids of its waiters, in the order of their arrival.
//!
//! The lock's main queue is changed by conditional writes, and a distant waiter can lose that race again and again. So
//! a waiter first secures its place here, with a JSON Patch that appends its id without a condition.
//!
//! Errors are ignored here, because the lock works without tickets. A waiter that has none, as below cluster version 8,
//! still gets a place in the [queue](super::queue). A ticket that is left behind is removed by a later poll.

use serde_json::json;

use super::queue::QUEUE_TTL;
use crate::{Client, Entry, ErrorKind, Json, Result, Version};

/// The most tickets that one request removes. A JSON Patch has at most 1,000 steps.
const REMOVALS_MAX: usize = 100;

/// The key with the tickets of one lock.
pub(super) struct Tickets {
    pub(super) client: Client,
    pub(super) bucket: String,
    pub(super) key: String,
}

impl Tickets {
    /// Appends a ticket, and creates the list if necessary.
    pub(super) async fn append(&self, id: &str) {
        if !has_failed_condition(self.append_to_existing(id).await) {
            return;
        }

        // The list does not exist, and a patch cannot create it.
        let create = self.client.put(&self.bucket, &self.key, Json([id])).if_absent().ttl(QUEUE_TTL);
        if !has_failed_condition(create.await) {
            return;
        }

        // Another waiter has created it first.
        let _ = self.append_to_existing(id).await;
    }

    async fn append_to_existing(&self, id: &str) -> Result<Version> {
        let steps = json!([{"op": "add", "path": "/-", "value": id}]);
        self.client.json_patch(&self.bucket, &self.key, steps).ttl(QUEUE_TTL).await
    }

    /// Removes these ids from the list, which a read has returned as `entry`. Tickets that were appended since stay.
    pub(super) async fn remove(&self, entry: &Entry, removed: &[&str]) {
        let ids = parse_ticket_ids(entry);
        let indexes = Vec::from_iter((0..ids.len()).filter(|&index| removed.contains(&ids[index].as_str())));

        let is_emptied = !entry.values.is_empty() && indexes.len() == ids.len();
        if is_emptied {
            let _ = self.client.delete(&self.bucket, &self.key).if_unchanged(entry).await;
            return;
        }

        // The steps go backwards, so that a removal does not shift the indexes of the following ones. Each `test` stops
        // the patch if another waiter has shifted them.
        let mut steps = Vec::new();
        for &index in indexes.iter().take(REMOVALS_MAX).rev() {
            let path = format!("/{index}");
            steps.push(json!({"op": "test", "path": path, "value": ids[index]}));
            steps.push(json!({"op": "remove", "path": path}));
        }

        if !steps.is_empty() {
            let _ = self.client.json_patch(&self.bucket, &self.key, steps).await;
        }
    }
}

/// Returns the ids in the list. Any other value than a list of ids counts as no tickets.
pub(super) fn parse_ticket_ids(entry: &Entry) -> Vec<String> {
    match entry.json() {
        Ok(Some(ids)) => ids,
        Ok(None) | Err(_) => Vec::new(),
    }
}

fn has_failed_condition(result: Result<Version>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::ConditionFailed)
}
