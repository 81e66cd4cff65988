//! Coordinates a listing or an index query, by carrying out the actions of the coordinator's [`List`] state machine.
//!
//! The machine requests pages of keys from several nodes and merges them. A *stream* is one sequence of such pages from
//! one node, identified by a number. Each request for a page (`ListAction::Ask`) ends in one of these events:
//!
//! | event | meaning |
//! |---|---|
//! | `Page` with a page | the node has sent its keys |
//! | `Page` with `None` | the request has failed |
//! | `Digest` | the node was asked only for a checksum of its page, and has sent that |
//! | `Moved` (rare) | a partition has moved to other replicas, and the machine must plan again with the new view |
//!
//! Unlike a read or a write, a listing leaves no work behind: it ends with the response, or when the client
//! disconnects.

use std::collections::BTreeSet;
use std::sync::Arc;

use rondo_coordinator::pace::STALL_CHECK_INTERVAL;
use rondo_coordinator::{
    Failure, List, ListAction, ListAnswer, ListEvent, ListQuery, ListRequest, Now, ReplicaReply, ReplicaRequest,
    ReplicaValue, ReplyContent, Trace,
};
use rondo_ring::{Epoch, NodeId, View};
use rondo_storage::store::ListPage;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout_at;

use crate::base::aside::aside;
use crate::request::drive::Driver;

/// A request for a page from one node.
struct PageRequest {
    from: NodeId,
    stream: usize,
    query: ListQuery,
    /// The epoch of the topology for which the listing was planned.
    planned: Epoch,
    deadline: Now,
}

impl Driver {
    /// Runs a listing.
    ///
    /// `among` is `None` for a client's listing. A change of a bucket can set it when it checks that the bucket is
    /// empty. Only those nodes are then asked, and the others count as failed.
    pub(crate) async fn list(
        self: &Arc<Self>,
        request: ListRequest,
        view: &Arc<View>,
        among: Option<&BTreeSet<NodeId>>,
        trace: Option<&Trace>,
    ) -> Result<ListAnswer, Failure> {
        let is_search = request.selection.search.is_some();
        // When the machine wants its next `Wake` event. The type `Now` is a time on the node's monotonic clock.
        let mut wake_at = request.deadline;
        let mut json_bytes = 0;

        let (mut list, mut actions) = List::start(request, view, &self.options, self.clock.now());
        // When to check next whether a node has *stalled*: it does not respond while others do. The checks begin after
        // the failover delay, which comes from measured response times. Without a measurement there are no checks.
        let mut stall_check_at = match view.failover_delay() {
            Some(delay) => self.clock.now() + delay,
            None => Now::MAX,
        };

        // The channel is bounded by the number of open requests, which is one per stream.
        let (events, mut received) = unbounded_channel();
        loop {
            for action in actions {
                match action {
                    ListAction::Answer(answer) => return answer,
                    ListAction::WakeAt(at) => wake_at = at,
                    ListAction::Ask { from, stream, .. } if among.is_some_and(|among| !among.contains(&from)) => {
                        drop(events.send(ListEvent::Page { stream, page: None }));
                    }
                    ListAction::Ask { from, stream, query, deadline } => {
                        let request = PageRequest { from, stream, query: *query, planned: list.planned(), deadline };
                        self.request_page(request, view.this(), trace, events.clone());
                    }
                }
            }

            // Wait for the next event: usually a page, or else `Wake` at `wake_at`.
            let event = loop {
                let until = self.clock.instant(wake_at.min(stall_check_at));
                if let Ok(event) = timeout_at(until, received.recv()).await {
                    break event.expect("invariant: `events` keeps the channel open");
                }

                // One of the two timers has expired. `notice_stalls` marks the pages that stalled nodes owe as late,
                // and returns true if there are any. The machine is then woken early, and asks other replicas.
                let now = self.clock.now();
                stall_check_at = stall_check_at.max(now + STALL_CHECK_INTERVAL);
                if now >= wake_at || (self.newest_view)().is_some_and(|view| list.notice_stalls(&view, now)) {
                    break ListEvent::Wake;
                }
            };

            // An index query (a *search*) evaluates whole documents, which can take long. `aside` runs the machine on
            // another thread if there are many bytes of JSON. It gets the total so far, because any event can make the
            // machine evaluate the documents that arrived earlier.
            if is_search {
                json_bytes += document_bytes(&event);
            }
            let clock = self.clock;
            (actions, list) = aside(json_bytes, move || (list.on_event(event, clock.now()), list)).await;
        }
    }

    /// Returns the newest view if a partition of the page has moved since the page was planned, so that the listing can
    /// continue with the present replicas (C15).
    ///
    /// Call it after the page has been read, because the partition may move, and lose its rows here, during the read.
    pub(crate) fn view_after_move(&self, query: &ListQuery, planned: Epoch) -> Option<Arc<View>> {
        (self.newest_view)().filter(|view| query.has_moved(view, planned))
    }

    /// Requests a page from a node, which can be `this` one, and sends the result to `events`.
    fn request_page(
        self: &Arc<Self>,
        request: PageRequest,
        this: NodeId,
        trace: Option<&Trace>,
        events: UnboundedSender<ListEvent>,
    ) {
        let PageRequest { from, stream, query, planned, deadline } = request;
        let driver = self.clone();

        // The receiver is gone if the listing has ended.
        let deliver = move |event| drop(events.send(event));

        let generation = self.local.store().buckets().generation_of(&query.range.bucket);
        let page_event = move |mut page: Box<ListPage>| {
            // Rare: drop the rows from before the bucket's last change of mode, which raised its `generation`. They can
            // come from a node that does not know of the change yet, or from old hints. `summary` is the row's object.
            // It is `None` for a damaged row, which is kept so that the machine does not count this replica for the
            // key.
            page.rows.retain(|row| row.summary.as_ref().is_none_or(|object| object.generation >= generation));
            ListEvent::Page { stream, page: Some(page) }
        };

        if from == this {
            rondo_host::spawn(async move {
                let page = driver.pages.read(driver.local.store(), query.clone(), planned).await;
                if let Some(view) = driver.view_after_move(&query, planned) {
                    return deliver(ListEvent::Moved { stream, view });
                }

                deliver(match page {
                    Ok(page) => page_event(Box::new(page)),
                    Err(_) => ListEvent::Page { stream, page: None },
                });
            });
            return;
        }

        let want = query.want;
        let reply = Box::new(move |result| {
            deliver(match result {
                Ok(ReplicaReply::Listed(page)) => page_event(page),
                // The machine has asked this replica only for a checksum of its page.
                Ok(ReplicaReply::Value(ReplicaValue::Digest(digest))) if want == ReplyContent::Digest => {
                    ListEvent::Digest { stream, digest }
                }
                Ok(ReplicaReply::Moved(_)) if let Some(view) = (driver.newest_view)() => {
                    ListEvent::Moved { stream, view }
                }
                _ => ListEvent::Page { stream, page: None },
            });
        });
        self.replicas.send(from, ReplicaRequest::List(Box::new(query)), planned, trace, deadline, reply);
    }
}

/// The size of the documents that arrive with an event.
fn document_bytes(event: &ListEvent) -> usize {
    let ListEvent::Page { page: Some(page), .. } = event else { return 0 };
    page.rows.iter().filter_map(|row| row.summary.as_ref()).map(|object| object.document_bytes()).sum()
}
