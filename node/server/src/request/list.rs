//! Runs the state machine of a listing. Its work ends with the answer, or when the client disconnects.

use std::collections::BTreeSet;
use std::sync::Arc;

use rondo_coordinator::pace::STALL_CHECK_INTERVAL;
use rondo_coordinator::{
    Failure, List, ListAction, ListAnswer, ListEvent, ListQuery, ListRequest, Now, ReplicaReply, ReplicaRequest,
    ReplicaValue, Trace, Want,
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
    planned: Epoch,
    deadline: Now,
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
        let (mut wake_at, is_search, mut json_bytes) = (request.deadline, request.selection.search.is_some(), 0);
        let (mut list, mut actions) = List::start(request, view, &self.options, self.clock.now());
        let mut check_at = view.failover_delay().map_or(Now::MAX, |delay| self.clock.now() + delay);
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
            let event = loop {
                if let Ok(event) = timeout_at(self.clock.instant(wake_at.min(check_at)), received.recv()).await {
                    break event.expect("invariant: `events` keeps the channel open");
                }
                let now = self.clock.now();
                check_at = check_at.max(now + STALL_CHECK_INTERVAL);
                if now >= wake_at || (self.newest_view)().is_some_and(|view| list.notice_stalls(&view, now)) {
                    break ListEvent::Wake;
                }
            };
            // A query judges whole documents. Any later event can decide those that have arrived.
            json_bytes += if is_search { document_bytes(&event) } else { 0 };
            let clock = self.clock;
            (actions, list) = aside(json_bytes, move || (list.on_event(event, clock.now()), list)).await;
        }
    }

    /// Returns the newest view if a partition of the page has other replicas there than when the page was planned (C15). Call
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
        let deliver = move |event, moved: Option<Arc<View>>| {
            drop(events.send(moved.map_or(event, |view| ListEvent::Moved { stream, view })));
        };
        let generation = self.local.store().buckets().generation_of(&query.range.bucket);
        let listed = move |mut page: Option<Box<ListPage>>| {
            // Another node may not know yet that a generation has ended, and hints outlast it.
            if let Some(page) = &mut page {
                page.rows.retain(|row| row.summary.as_ref().is_none_or(|object| object.generation >= generation));
            }
            ListEvent::Page { stream, page }
        };
        if from == this {
            rondo_host::spawn(async move {
                let page = driver.pages.read(driver.local.store(), query.clone(), planned).await;
                deliver(listed(page.ok().map(Box::new)), driver.view_after_move(&query, planned));
            });
            return;
        }
        let want = query.want;
        let reply = Box::new(move |result| match result {
            Ok(ReplicaReply::Listed(page)) => deliver(listed(Some(page)), None),
            Ok(ReplicaReply::Value(ReplicaValue::Digest(digest))) if want == Want::Digest => {
                deliver(ListEvent::Digest { stream, digest }, None);
            }
            Ok(ReplicaReply::Moved(_)) => deliver(listed(None), (driver.newest_view)()),
            _ => deliver(listed(None), None),
        });
        self.replicas.send(from, ReplicaRequest::List(Box::new(query)), planned, trace, deadline, reply);
    }
}

fn document_bytes(event: &ListEvent) -> usize {
    let ListEvent::Page { page: Some(page), .. } = event else { return 0 };
    page.rows.iter().filter_map(|row| Some(row.summary.as_ref()?.document_bytes())).sum()
}
