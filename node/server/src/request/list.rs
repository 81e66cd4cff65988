//! Runs the state machine of a listing. Its work ends with the answer, or when the client disconnects.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::{
    Failure, List, ListAction, ListAnswer, ListEvent, ListQuery, ListRequest, Now, ReplicaReply, ReplicaRequest, Trace,
};
use rondo_ring::{Epoch, NodeId, View};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{timeout, timeout_at};

use crate::lifecycle::panics::vital;
use crate::request::drive::Driver;
use crate::service::Service;

/// A request for a page from one node.
struct PageRequest {
    from: NodeId,
    stream: usize,
    query: ListQuery,
    planned: Epoch,
    deadline: Now,
}

impl Service {
    /// Waits until a listing may ask for a page, but for no more than a third of its timeout.
    pub async fn wait_for_page(&self, of_request: Duration) {
        let _ = timeout(of_request / 3, self.driver.pages.wait_for_turn()).await;
    }

    /// Returns a page of a bucket's keys. The trace is sent with every request to the peers.
    pub async fn list(&self, request: ListRequest, trace: Option<Arc<Trace>>) -> Result<ListAnswer, Failure> {
        match self.view() {
            Some(view) => vital(self.driver.list(request, &view, None, trace.as_deref())).await,
            None => Err(Failure::Busy),
        }
    }
}

impl Driver {
    /// `among`: the only nodes to ask. The others count as failed.
    pub(crate) async fn list(
        self: &Arc<Self>,
        request: ListRequest,
        view: &Arc<View>,
        among: Option<&BTreeSet<NodeId>>,
        trace: Option<&Trace>,
    ) -> Result<ListAnswer, Failure> {
        let mut wake_at = request.deadline;
        let (mut list, mut actions) = List::start(request, view, &self.options, self.clock.now());
        // Bounded by the number of open requests, which is one per stream.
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
                        let question = PageRequest { from, stream, query: *query, planned: list.planned(), deadline };
                        self.ask(question, view.this(), trace, events.clone());
                    }
                }
            }
            let event = timeout_at(self.clock.instant(wake_at), received.recv()).await;
            let event =
                event.map_or(ListEvent::Wake, |event| event.expect("invariant: `events` keeps the channel open"));
            actions = list.on_event(event, self.clock.now());
        }
    }

    /// Returns the newest view if a partition of the page has other owners there than when the page was planned (C15). Call
    /// it after the page was read.
    pub(crate) fn view_after_move(&self, query: &ListQuery, planned: Epoch) -> Option<Arc<View>> {
        (self.newest_view)().filter(|view| query.has_moved(view, planned))
    }

    fn ask(
        self: &Arc<Self>,
        question: PageRequest,
        this: NodeId,
        trace: Option<&Trace>,
        events: UnboundedSender<ListEvent>,
    ) {
        let PageRequest { from, stream, query, planned, deadline } = question;
        let driver = self.clone();
        // The receiver is gone if the listing has ended.
        let deliver = move |page, moved: Option<Arc<View>>| {
            let page = ListEvent::Page { stream, page };
            drop(events.send(moved.map_or(page, |view| ListEvent::Moved { stream, view })));
        };
        if from == this {
            rondo_host::spawn(async move {
                let page = driver.pages.read(driver.local.store(), query.clone(), planned).await;
                deliver(page.ok().map(Box::new), driver.view_after_move(&query, planned));
            });
            return;
        }
        let generation = self.local.store().buckets().generation_of(&query.range.bucket);
        let reply = Box::new(move |result| match result {
            Ok(ReplicaReply::Listed(mut page)) => {
                // The other node may not know yet that a generation has ended.
                page.rows.retain(|row| row.summary.as_ref().is_none_or(|object| object.generation >= generation));
                deliver(Some(page), None);
            }
            Ok(ReplicaReply::Moved(_)) => deliver(None, (driver.newest_view)()),
            _ => deliver(None, None),
        });
        self.replicas.send(from, ReplicaRequest::List(Box::new(query)), planned, trace, deadline, reply);
    }
}
