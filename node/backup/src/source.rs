//! The cluster that is copied. A backup asks it for pages, and continues after the failure of a node.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rondo_api::backup::{Definitions, LiveCount, Page, PageRequest, RowId, decode};

use crate::error::Error;

/// How long to look for a node that continues. Every node is asked at least once, and one of them twice.
const RETRY_FOR: Duration = Duration::from_secs(60);
/// Pause after all nodes have been tried.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of known rows in a request. A page has at most as many rows.
const KNOWN_MAX: usize = PageRequest::KNOWN_MAX;

/// A cluster, as the command line or one of its nodes reaches it.
pub trait Source {
    /// What ends a backup.
    type Error: From<Error>;

    /// The number of nodes that can be asked, at least 1.
    fn nodes(&self) -> usize;

    /// Asks one of these nodes for an encoded [`Page`], once.
    fn page(
        &self,
        node: usize,
        partition: u16,
        request: &PageRequest,
    ) -> impl Future<Output = Result<Bytes, PageError<Self::Error>>>;

    /// Returns the bucket properties and the tokens.
    fn definitions(&self) -> impl Future<Output = Result<Definitions, Self::Error>>;

    /// Tells the operator something.
    fn notice(&self, text: &str);

    /// Reports further values that the backup has.
    fn copied(&self, _more: LiveCount) {}
}

/// Why a node has sent no page.
#[derive(Debug)]
pub enum PageError<E> {
    /// It would refuse again.
    Refused(E),
    /// The cluster cannot send the page at the moment.
    Unavailable(E),
    /// It has not answered.
    Silent(E),
}

/// Asks for the pages of one partition after the other, and stays with a node for as long as that answers.
pub(crate) struct Pages<'a, S> {
    pub(crate) source: &'a S,
    pub(crate) node: usize,
}

impl<S: Source> Pages<'_, S> {
    /// Returns a page, and its size in bytes. `known` are the rows that the earlier backup has, sorted.
    pub(crate) async fn get(
        &mut self,
        partition: u16,
        mut wanted: PageRequest,
        known: &[RowId],
    ) -> Result<(Page, u64), S::Error> {
        (wanted.known, wanted.known_upto) = part_of(known, &wanted.after);
        let (started, nodes, mut attempts, mut last) = (Instant::now(), self.source.nodes(), 0, None);
        loop {
            let why = match self.source.page(self.node % nodes, partition, &wanted).await {
                Ok(bytes) => return Ok((decode(&bytes).ok_or(Error::UnknownPage)?, bytes.len() as u64)),
                Err(PageError::Refused(why)) => return Err(why),
                Err(PageError::Unavailable(why)) => why,
                // An earlier answer says more about the cluster.
                Err(PageError::Silent(why)) => last.unwrap_or(why),
            };
            attempts += 1;
            if started.elapsed() > RETRY_FOR && attempts > nodes {
                return Err(why);
            }
            // Another owner continues behind the last page. It first fetches what the others have.
            (last, wanted.source) = (Some(why), None);
            self.node += 1;
            if attempts % nodes == 0 {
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
