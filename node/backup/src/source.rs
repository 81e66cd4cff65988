//! The cluster that is copied. A backup asks it for pages.

use bytes::Bytes;
use rondo_api::backup::{
    Definitions, Finding, LiveCount, Marks, MarksRequest, Page, PageRequest, RowId, SnapshotAnswer, SnapshotRequest,
    SurveyRequest, Surveyed,
};

use crate::error::Error;

/// Maximum number of known rows in a request. A page has at most as many rows.
const KNOWN_MAX: usize = PageRequest::KNOWN_MAX;

/// A cluster, as the command line or one of its nodes reaches it.
pub trait Source {
    /// What ends a backup.
    type Error: From<Error>;

    /// Returns an encoded [`Page`]. `reader` numbers the partitions that are read at the same time.
    ///
    /// After a failure, it asks again without the request's `source`. Another replica then continues behind the last page.
    fn page(
        &self,
        reader: usize,
        partition: u16,
        request: PageRequest,
    ) -> impl Future<Output = Result<Bytes, Self::Error>>;

    /// Lets a replica of each of these partitions catch up, and returns the result for each.
    fn survey(&self, request: SurveyRequest) -> impl Future<Output = Result<Vec<Option<Surveyed>>, Self::Error>>;

    /// Returns the bucket properties and the tokens.
    fn definitions(&self) -> impl Future<Output = Result<Definitions, Self::Error>>;

    /// Returns what the members have seen of transactions. `None` if the cluster version has none.
    fn marks(&self, request: MarksRequest) -> impl Future<Output = Result<Option<Marks>, Self::Error>>;

    /// Takes, renews or releases a snapshot of the linearizable buckets.
    fn snapshot(&self, _request: SnapshotRequest) -> impl Future<Output = Result<SnapshotAnswer, Self::Error>> {
        async { Ok(SnapshotAnswer::Unsupported) }
    }

    /// Tells the operator something.
    fn notice(&self, text: &str);

    /// Takes a finding that the cluster should show once this backup has ended.
    fn found(&self, _finding: Finding) {}

    /// Reports further values that the backup has.
    fn copied(&self, _more: LiveCount) {}
}

/// Asks for the pages of one partition after the other.
pub(crate) struct Pages<'a, S> {
    pub(crate) source: &'a S,
    pub(crate) reader: usize,
    /// The regions to do without.
    pub(crate) without: &'a [String],
}

impl<S: Source> Pages<'_, S> {
    /// Returns a page, and its size in bytes. `known` are the rows that the earlier backup has in the partition, sorted.
    pub(crate) async fn get(
        &self,
        partition: u16,
        mut wanted: PageRequest,
        known: &[RowId],
    ) -> Result<(Page, u64), S::Error> {
        (wanted.known, wanted.known_upto) = part_of(known, &wanted.after);
        wanted.without = self.without.to_vec();
        let bytes = self.source.page(self.reader, partition, wanted).await?;
        Ok((Page::decode(&bytes).ok_or(Error::UnknownPage)?, bytes.len() as u64))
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
