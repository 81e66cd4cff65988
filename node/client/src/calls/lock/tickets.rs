//! The tickets of a lock: a JSON list with the ids of its waiters. A JSON Patch appends one without a condition, so the
//! waiters are in the order in which their requests arrive, however far away they are.
//!
//! A failure here is no failure of the lock. A waiter without a ticket, as below cluster version 8, gets its place in the
//! [queue](super::queue) alone, and a later look removes a ticket that is left.

use serde_json::json;

use super::queue::QUEUE_TTL;
use crate::{Client, Entry, ErrorKind, Json, Result, Version};

/// Most tickets that one request removes. A JSON Patch has at most 1,000 steps.
const DISCARDS_MAX: usize = 100;

/// The key with the tickets of one lock.
pub(super) struct Tickets {
    pub(super) client: Client,
    pub(super) bucket: String,
    pub(super) key: String,
}

impl Tickets {
    pub(super) async fn draw(&self, id: &str) {
        let Self { client, bucket, key } = self;
        let append = || client.json_patch(bucket, key, json!([{"op": "add", "path": "/-", "value": id}]));
        let create = || client.put(bucket, key, Json([id])).if_absent();
        // A patch cannot create the list, and another waiter may be the first to do so.
        if is_unmet(append().ttl(QUEUE_TTL).await) && is_unmet(create().ttl(QUEUE_TTL).await) {
            let _ = append().ttl(QUEUE_TTL).await;
        }
    }

    /// Removes ids from the list that a read has returned. Tickets that were appended since are no obstacle.
    pub(super) async fn discard(&self, drawn: &Entry, gone: &[&str]) {
        let (Self { client, bucket, key }, ids) = (self, ids_in(drawn));
        let places = Vec::from_iter((0..ids.len()).filter(|&place| gone.contains(&&*ids[place])));
        let steps_at = |&place: &usize| {
            let path = format!("/{place}");
            [json!({"op": "test", "path": path, "value": ids[place]}), json!({"op": "remove", "path": path})]
        };
        let steps = Vec::from_iter(places.iter().take(DISCARDS_MAX).rev().flat_map(steps_at));
        if !drawn.values.is_empty() && places.len() == ids.len() {
            let _ = client.delete(bucket, key).if_unchanged(drawn).await;
        } else if !steps.is_empty() {
            let _ = client.json_patch(bucket, key, steps).await;
        }
    }
}

/// Any other value than a list of ids counts as no tickets.
pub(super) fn ids_in(drawn: &Entry) -> Vec<String> {
    drawn.json().ok().flatten().unwrap_or_default()
}

fn is_unmet(result: Result<Version>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::ConditionFailed)
}
