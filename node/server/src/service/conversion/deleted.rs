//! Goes through the deleted keys of a bucket that any member has.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rondo_storage::Key;

use super::members::{self, Answer, Question};
use crate::control::PeerControl;
use crate::request::drive::Driver;

/// All members are asked for the same range of rows, so a key comes once however many replicas have it.
pub(super) struct DeletedKeysWalk {
    bucket: String,
    /// When the bucket closed, in µs since 1970.
    closed_us: u64,
    after: Option<Bytes>,
    is_complete: bool,
}

impl DeletedKeysWalk {
    pub(super) fn new(bucket: &str, closed_us: u64) -> Self {
        Self { bucket: bucket.into(), closed_us, after: None, is_complete: false }
    }

    /// Returns the next keys, which may be none. `None` at the end.
    pub(super) async fn next_keys(
        &mut self,
        driver: &Driver,
        peers: &Arc<PeerControl>,
    ) -> Result<Option<Vec<Key>>, String> {
        if self.is_complete {
            return Ok(None);
        }

        let question =
            Question::DeletedKeys { bucket: self.bucket.clone(), after: self.after.clone(), at_us: self.closed_us };
        let mut rows = BTreeSet::new();
        let mut page_ends = Vec::new();
        for (member, answer) in members::ask_all(driver, peers, &question).await? {
            let Some(Answer::DeletedKeys(Some(page))) = answer else {
                return Err(format!("{member} does not respond, or cannot read its disk"));
            };
            rows.extend(page.rows);
            page_ends.extend(page.through);
        }

        // The rows beyond the shortest page come again with the next pages.
        self.after = page_ends.into_iter().min();
        match &self.after {
            Some(end) => rows.retain(|row| row <= end),
            None => self.is_complete = true,
        }

        Ok(Some(rows.into_iter().filter_map(|row| Key::from_row(row).ok()).collect()))
    }
}
