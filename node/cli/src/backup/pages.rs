//! Asks the cluster for the pages of a partition, and continues after the failure of a node.

use std::time::{Duration, Instant};

use http::Method;
use rondo_api::backup::{PAGE_TYPE, Page, PageRequest, RowId, decode, encode};

use crate::client::{CallError, Request};
use crate::failure::Failure;
use crate::load::send::Nodes;
use crate::problem::{describe, refusal};

/// Time limit for a page from a new source, which may first have to fetch much from other nodes, for up to 120 s.
const FIRST_PATIENCE: Duration = Duration::from_secs(130);
/// Time limit for a further page. The nodes have 30 s for it.
const PATIENCE: Duration = Duration::from_secs(40);
/// How long to look for a node that continues. Every node is asked at least once, and one of them twice.
const RETRY_FOR: Duration = Duration::from_secs(60);
/// Pause after all nodes have been tried.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of known rows in a request. A page has at most as many rows.
const KNOWN_MAX: usize = PageRequest::KNOWN_MAX;

/// The pages of one partition.
pub(super) struct Pages<'a> {
    partition: u16,
    /// The rows that the earlier backup has, sorted.
    known: &'a [RowId],
    nodes: &'a mut Nodes,
    wanted: PageRequest,
    is_over: bool,
}

impl<'a> Pages<'a> {
    pub(super) fn new(partition: u16, known: &'a [RowId], nodes: &'a mut Nodes) -> Self {
        Self { partition, known, nodes, wanted: PageRequest::default(), is_over: false }
    }

    /// Returns the next page, and its size in bytes.
    pub(super) async fn next(&mut self) -> Result<Option<(Page, u64)>, Failure> {
        if self.is_over {
            return Ok(None);
        }
        (self.wanted.known, self.wanted.known_upto) = part_of(self.known, &self.wanted.after);
        let (page, bytes) = self.ask().await?;
        self.wanted.source = Some(page.source);
        match &page.next {
            Some(next) => self.wanted.after = next.clone(),
            None => self.is_over = true,
        }
        Ok(Some((page, bytes)))
    }

    async fn ask(&mut self) -> Result<(Page, u64), Failure> {
        // An answer says more about the cluster than a node that does not answer.
        let (started, mut answered, mut attempts) = (Instant::now(), None, 0);
        loop {
            attempts += 1;
            let patience = if self.wanted.source.is_none() { FIRST_PATIENCE } else { PATIENCE };
            let path = format!("/v1/admin/backup/{}", self.partition);
            let request = Request::new(Method::POST, path).header("Content-Type", PAGE_TYPE).body(encode(&self.wanted));
            let why = match self.nodes.current().send(&request, patience).await {
                Ok(answer) if answer.status.is_success() => {
                    let page = decode(&answer.body).map(|page| (page, answer.body.len() as u64));
                    let other = "the node sends pages of another release; use `rondo backup` of the same release";
                    return page.ok_or_else(|| Failure::Failed(other.into()));
                }
                Ok(answer) if answer.status.is_client_error() && answer.status.as_u16() != 429 => {
                    return Err(refusal(&answer));
                }
                Ok(answer) => {
                    answered.insert(format!("{}: {}", self.nodes.current().endpoint(), describe(&answer))).clone()
                }
                Err(CallError::Unsendable(why)) => return Err(Failure::Usage(why)),
                Err(error) => format!("{}: {error}", self.nodes.current().endpoint()),
            };
            // Another owner continues behind the last page. It first fetches what the others have.
            self.wanted.source = None;
            if started.elapsed() > RETRY_FOR && attempts > self.nodes.count() {
                let again = "the backup is incomplete; run the same command again to continue it";
                return Err(Failure::Unavailable(format!("{}\n{again}", answered.unwrap_or(why))));
            }
            if self.nodes.next() {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// The known rows to name in the request for the rows behind `after`, and the last token that they cover.
fn part_of(known: &[RowId], after: &[u8]) -> (Vec<RowId>, Option<u64>) {
    let begin = after.first_chunk().map_or(0, |token| u64::from_be_bytes(*token));
    let rest = &known[known.partition_point(|(token, _)| *token < begin)..];
    let part = &rest[..rest.len().min(KNOWN_MAX)];
    let last = part.last().map(|(token, _)| *token);
    (part.to_vec(), last.filter(|_| part.len() < rest.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_rows_are_named_in_parts() {
        let known: Vec<RowId> = (0..10_000).map(|token| (token, 7)).collect();
        let (part, upto) = part_of(&known, b"");
        assert_eq!((part.len(), part[0], upto), (KNOWN_MAX, (0, 7), Some(4_095)));
        let (part, upto) = part_of(&known, &[&9_000_u64.to_be_bytes()[..], b"row"].concat());
        assert_eq!((part.len(), part[0], upto), (1_000, (9_000, 7), None));
        assert_eq!(part_of(&[], b""), (vec![], None));
    }
}
