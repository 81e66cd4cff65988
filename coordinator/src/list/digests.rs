//! Saves traffic when a listing returns the values of a group of keys, which are all in one partition.
//!
//! As in a read, only one replica, the *source*, sends its first page with the values. The other replicas send a digest
//! of their first page. If a digest equals that of the source's page, the listing goes on as if that replica had sent
//! the same page. Otherwise the replica is asked for the page itself. Later pages are always sent in full.
//!
//! Say the replicas are A, B and C, and A is the source. B's digest arrives first, and waits. Then A's page arrives.
//! B's digest matches, so a copy of A's page counts as B's. C's digest differs, so C is asked for its page.
//!
//! A *stream* is the sequence of pages from one replica. The listing's state machine, `List`, calls:
//!
//! - `ask_for_digests` once at its start;
//! - `on_digest` when a digest arrives, and `keep_for_digests` when a page arrives or fails;
//! - `compare_digests` after every event;
//! - `stop_waiting_for_source` when a page is late.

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
        // `replica_selection` is what the replicas are asked for. Digests are used only if that includes the values.
        if !self.replica_selection.with_values {
            return;
        }

        // Rare: an index query with `must_know_since` uses no digests. A write can move a key into a part of the index
        // that the query has passed, so each replica must know which keys have moved since that time (X7). A digest
        // does not tell whether its replica remembers that far back. (`pending` is a stream's outstanding request.)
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

        // Choose the source, which is the first request after the sort:
        //
        // - If no replica is far away, as in another data centre, this node comes first, provided that it is a replica.
        //   Its page crosses no network.
        // - Otherwise this node reads its own page outside the comparison, and a peer is the source. While the group is
        //   being written, digests can differ, and a second round trip to a distant replica would be slow.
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

    /// Keeps a digest for `compare_digests`. If the comparison has been given up, asks for the page instead.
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
                // `on_page` handles the copy as if this stream's replica had sent it.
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
