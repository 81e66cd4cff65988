//! Only one replica of a group provides a page with the values. The others send a digest of theirs, as in a read.
//!
//! An equal digest stands for the same page. Otherwise its replica is asked for the page itself, and for all later ones.

use rondo_storage::store::ListPage;

use super::{List, ListAction, ListActions};
use crate::Now;
use crate::message::Want;

/// The first pages of a listing, while they are compared.
#[derive(Debug)]
pub(super) struct Comparison {
    /// The stream that sends its page.
    source: usize,
    /// The number of streams that send digests.
    others: usize,
    /// Once the page is there: its digest, and a copy for each of these streams.
    page: Option<(u64, Vec<ListPage>)>,
    /// The digests that wait for it, with their streams.
    waiting: Vec<(usize, u64)>,
}

impl List {
    /// Changes the first requests of a listing. All are equal, because a group has one partition.
    pub(super) fn ask_for_digests(&mut self, first_actions: &mut ListActions) {
        // A digest does not tell how far its replica has looked back.
        if self.streams.iter().filter_map(|it| it.pending.as_ref()).any(|page| page.must_know_since.is_some()) {
            return;
        }

        if !self.asked.with_values {
            return;
        }

        let mut asked = Vec::new();
        for action in first_actions {
            if let ListAction::Ask { from, stream, query, .. } = action {
                asked.push((*from, *stream, query));
            }
        }

        // If this node is a replica, its own page serves. But while the group is being written, a digest can differ and cost
        // a second round trip. With a far replica that takes too long, so one of the others sends its whole page.
        let this = self.view.this();
        if asked.iter().any(|(node, ..)| self.view.is_far(*node)) {
            asked.retain(|(node, ..)| *node != this);
        }
        asked.sort_by_key(|(node, ..)| *node != this);

        let mut asked = asked.into_iter();
        let Some((_, source, _)) = asked.next() else { return };

        let mut others = 0;
        for (_, _, query) in asked {
            query.want = Want::Digest;
            others += 1;
        }
        self.comparison = (others > 0).then(|| Comparison { source, others, page: None, waiting: Vec::new() });
    }

    pub(super) fn on_digest(&mut self, stream: usize, digest: u64) {
        match &mut self.comparison {
            Some(comparison) => comparison.waiting.push((stream, digest)),
            None => self.ask_again(stream),
        }
    }

    /// Keeps the page of a stream, if it is the one that the digests are compared with. `None` if the stream has failed.
    pub(super) fn keep_for_digests(&mut self, stream: usize, page: Option<&ListPage>) {
        let Some(comparison) = self.comparison.as_mut().filter(|it| it.source == stream && it.page.is_none()) else {
            return;
        };
        match page {
            Some(page) => comparison.page = Some((page.digest(), vec![page.clone(); comparison.others])),
            None => self.wait_for_no_page(),
        }
    }

    /// Takes the digests that can be compared by now.
    pub(super) fn compare_digests(&mut self, now: Now) {
        while let Some(Comparison { page: Some((of_page, copies)), waiting, .. }) = &mut self.comparison
            && let Some((stream, digest)) = waiting.pop()
        {
            match copies.pop().filter(|_| digest == *of_page) {
                Some(page) => self.on_page(stream, Some(page), now),
                None => self.ask_again(stream),
            }
        }
    }

    /// Lets the other replicas send their own pages, if the one that was asked for has not come.
    pub(super) fn wait_for_no_page(&mut self) {
        if let Some(Comparison { waiting, .. }) = self.comparison.take_if(|it| it.page.is_none()) {
            waiting.into_iter().for_each(|(stream, _)| self.ask_again(stream));
        }
    }

    fn ask_again(&mut self, stream: usize) {
        if let Some(stream) = self.streams.get_mut(stream) {
            stream.pending = None;
        }
    }
}
