//! Saves traffic when a listing returns the values of a group of keys, which are all in one partition.
//!
//! As in a read, only one replica, the *source*, sends its first page with the values. The other replicas send a digest
//! of their first page. If a digest equals that of the source's page, the listing goes on as if that replica had sent
//! the same page. Otherwise the replica is asked for the page itself. Later pages are always sent in full.
//!
//! A *stream* is the sequence of pages from one replica. Its `pending` field holds the request that is outstanding. The
//! listing calls `ask_for_digests` once at its start, and `compare_digests` after every event.

use rondo_ring::NodeId;
use rondo_storage::store::ListPage;

use super::{List, ListAction, ListActions};
use crate::Now;
use crate::message::{ListQuery, ReplyContent};

/// The first pages of a listing, while they are compared. Streams are named by their index.
#[derive(Debug)]
pub(super) struct DigestComparison {
    /// The stream that sends its page.
    source: usize,
    /// The number of streams that send digests.
    digests_expected: usize,
    source_page: Option<SourcePage>,
    /// The digests that are not compared yet, each with its stream.
    waiting: Vec<(usize, u64)>,
}

/// The page that the source has sent.
#[derive(Debug)]
struct SourcePage {
    digest: u64,
    /// One copy of the page for each stream that sends a digest.
    copies: Vec<ListPage>,
}

/// The request for the first page of a stream, before the driver sends it.
struct FirstRequest<'a> {
    node: NodeId,
    stream: usize,
    query: &'a mut ListQuery,
}

impl List {
    /// Turns the first requests of a listing into requests for digests, except the source's. All of them ask for the
    /// same page, because a group has one partition.
    pub(super) fn ask_for_digests(&mut self, first_actions: &mut ListActions) {
        if !self.replica_selection.with_values {
            return;
        }

        // In an index query, a write can move a key to a page that was already sent. So a replica may have to name the
        // keys that have moved since `must_know_since` (X7). A digest does not tell whether its replica remembers that
        // far back, so such a query uses no digests.
        let mut pending_pages = self.streams.iter().filter_map(|stream| stream.pending.as_ref());
        if pending_pages.any(|page| page.must_know_since.is_some()) {
            return;
        }

        let mut requests = Vec::new();
        for action in first_actions {
            if let ListAction::Ask { from, stream, query, .. } = action {
                requests.push(FirstRequest { node: *from, stream: *stream, query });
            }
        }

        // If this node is a replica, it is normally the source, because its page crosses no network. But while the
        // group is being written, a digest can differ and cost a second round trip, which is slow if a replica is
        // distant. In that case this node stays out of the comparison and reads its full page, and a peer is the
        // source.
        let this = self.view.this();
        if requests.iter().any(|request| self.view.is_far(request.node)) {
            requests.retain(|request| request.node != this);
        }
        requests.sort_by_key(|request| request.node != this);

        let Some((source, others)) = requests.split_first_mut() else { return };
        if others.is_empty() {
            return;
        }

        for request in others.iter_mut() {
            request.query.want = ReplyContent::Digest;
        }
        self.comparison = Some(DigestComparison {
            source: source.stream,
            digests_expected: others.len(),
            source_page: None,
            waiting: Vec::new(),
        });
    }

    pub(super) fn on_digest(&mut self, stream: usize, digest: u64) {
        match &mut self.comparison {
            Some(comparison) => comparison.waiting.push((stream, digest)),
            None => self.ask_for_full_page(stream),
        }
    }

    /// Keeps the page of a stream if it is the source's first page. `page` is `None` if the request has failed.
    pub(super) fn keep_for_digests(&mut self, stream: usize, page: Option<&ListPage>) {
        let Some(comparison) = &mut self.comparison else { return };
        if stream != comparison.source || comparison.source_page.is_some() {
            return;
        }

        let Some(page) = page else { return self.stop_waiting_for_source() };
        let copies = vec![page.clone(); comparison.digests_expected];
        comparison.source_page = Some(SourcePage { digest: page.digest(), copies });
    }

    /// Compares the digests that have arrived, once the source's page is there.
    pub(super) fn compare_digests(&mut self, now: Now) {
        while let Some(DigestComparison { source_page: Some(source_page), waiting, .. }) = &mut self.comparison
            && let Some((stream, digest)) = waiting.pop()
        {
            match source_page.copies.pop() {
                Some(page) if digest == source_page.digest => self.on_page(stream, Some(page), now),
                _ => self.ask_for_full_page(stream),
            }
        }
    }

    /// If the source's page has not come, gives up the comparison, so that the other replicas send their own pages.
    pub(super) fn stop_waiting_for_source(&mut self) {
        let Some(comparison) = self.comparison.take_if(|comparison| comparison.source_page.is_none()) else { return };
        for (stream, _) in comparison.waiting {
            self.ask_for_full_page(stream);
        }
    }

    /// Forgets the stream's request for a digest. The listing then finds that the stream needs a page, and requests it.
    fn ask_for_full_page(&mut self, stream: usize) {
        if let Some(stream) = self.streams.get_mut(stream) {
            stream.pending = None;
        }
    }
}
