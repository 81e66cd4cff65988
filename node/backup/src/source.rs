//! The interface through which a backup reaches the cluster.
//!
//! The command line implements [`Source`] with HTTP requests, and a node implements it with direct calls. Several
//! workers copy one partition each, in *pages* of rows that are sorted by token.
//!
//! An incremental backup does not fetch rows that have not changed. The request for a page lists the *known* rows,
//! which the earlier backup has, each by the token of its key and the checksum of its content (a `RowId`). If the
//! replica still has exactly such a row, it sends only that id.

use bytes::Bytes;
use rondo_api::backup::{
    Definitions, Finding, LiveCount, Marks, MarksRequest, Page, PageRequest, PartitionSurvey, RowId, SnapshotAnswer,
    SnapshotRequest, SurveyRequest,
};

use crate::error::Error;

/// Maximum number of known rows in a request. A page has at most as many rows.
const KNOWN_MAX: usize = PageRequest::KNOWN_MAX;

/// A cluster, as the command line or one of its nodes reaches it.
pub trait Source {
    /// An error that ends the backup.
    type Error: From<Error>;

    /// Returns an encoded [`Page`] of one of the cluster's partitions. Several workers call this at the same time, and
    /// `reader` is the caller's number.
    ///
    /// `request.source` names the replica that sent the previous page. After a failure, an implementation retries
    /// without it, so that another replica can continue after that page.
    fn page(
        &self,
        reader: usize,
        partition: u16,
        request: PageRequest,
    ) -> impl Future<Output = Result<Bytes, Self::Error>>;

    /// Lets one replica of each of these partitions catch up with the others, so that it holds all their writes.
    /// Returns that replica and the digest of its rows for each partition, or `None` where no replica has caught up.
    fn survey(&self, request: SurveyRequest)
    -> impl Future<Output = Result<Vec<Option<PartitionSurvey>>, Self::Error>>;

    /// Returns the bucket properties and the access tokens.
    fn definitions(&self) -> impl Future<Output = Result<Definitions, Self::Error>>;

    /// Returns each member's *mark*, a number that changes whenever the member stores an intent of a transaction. By
    /// comparing marks, a backup finds out whether transactions have run while it copied, so that it may hold half of
    /// one.
    ///
    /// Returns `None` if the cluster version has no transactions.
    fn marks(&self, request: MarksRequest) -> impl Future<Output = Result<Option<Marks>, Self::Error>>;

    /// Takes, renews or releases a snapshot of the linearizable buckets, which shows a moment at which no transaction
    /// was half done. The members release it by themselves unless it is renewed.
    fn snapshot(&self, _request: SnapshotRequest) -> impl Future<Output = Result<SnapshotAnswer, Self::Error>> {
        async { Ok(SnapshotAnswer::Unsupported) }
    }

    /// Shows a message to the operator.
    fn notice(&self, text: &str);

    /// Reports a problem that the cluster should show once this backup has ended.
    fn found(&self, _finding: Finding) {}

    /// Reports progress: the backup has this many more values.
    fn copied(&self, _more: LiveCount) {}
}

/// Fetches pages for one worker.
pub(crate) struct PageFetcher<'a, S> {
    pub(crate) source: &'a S,

    /// The number of the worker.
    pub(crate) worker: usize,

    /// The regions whose members are not asked, because they are unreachable.
    pub(crate) absent_regions: &'a [String],
}

impl<S: Source> PageFetcher<'_, S> {
    /// Returns a page, and its size in bytes. `known` are the earlier backup's rows in the partition, sorted.
    pub(crate) async fn fetch(
        &self,
        partition: u16,
        request: PageRequest,
        known: &[RowId],
    ) -> Result<(Page, u64), S::Error> {
        let (known, known_upto) = known_rows_after(known, &request.after);
        let request = PageRequest { known, known_upto, without: self.absent_regions.to_vec(), ..request };

        let bytes = self.source.page(self.worker, partition, request).await?;
        let page = Page::decode(&bytes).ok_or(Error::UnknownPage)?;
        Ok((page, bytes.len() as u64))
    }
}

/// Selects the known rows to list in the request for the page that begins after the row key `after`.
///
/// If they do not all fit, this also returns the last listed token. The page must end there, because beyond it the
/// replica cannot tell which rows are known.
fn known_rows_after(known: &[RowId], after: &[u8]) -> (Vec<RowId>, Option<u64>) {
    // A row key begins with its token. For the first page, `after` is empty.
    let first_token = after.first_chunk().map_or(0, |token| u64::from_be_bytes(*token));
    let start = known.partition_point(|(token, _)| *token < first_token);

    let remaining = &known[start..];
    if remaining.len() <= KNOWN_MAX {
        return (remaining.to_vec(), None);
    }

    let listed = &remaining[..KNOWN_MAX];
    let last_token = listed.last().map(|(token, _)| *token);
    (listed.to_vec(), last_token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_rows_are_named_in_parts() {
        let known: Vec<RowId> = (0..10_000).map(|token| (token, 7)).collect();
        let (part, upto) = known_rows_after(&known, b"");
        assert_eq!((part.len(), part[0], upto), (KNOWN_MAX, (0, 7), Some(4_095)));
        let (part, upto) = known_rows_after(&known, &[&9_000_u64.to_be_bytes()[..], b"row"].concat());
        assert_eq!((part.len(), part[0], upto), (1_000, (9_000, 7), None));
        assert_eq!(known_rows_after(&[], b""), (vec![], None));
    }
}
