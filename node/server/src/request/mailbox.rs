//! Queues of events for the coordinator's state machines.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use rondo_coordinator::{Event, StepNumber};
use smallvec::SmallVec;
use tokio::sync::Notify;

/// The queue of events for one machine, each with the number of its action. They come from its own thread, from the peers, from the
/// disk threads and from the engine's writer.
#[derive(Default)]
pub(crate) struct Mailbox(Mutex<Inbox>);

#[derive(Default)]
struct Inbox {
    events: SmallVec<(StepNumber, Event), 1>,
    waker: Option<Waker>,
}

impl Mailbox {
    pub(crate) fn put(&self, step: StepNumber, event: Event) {
        let waker = {
            let mut inbox = self.0.lock();
            inbox.events.push((step, event));
            inbox.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Takes all queued events. Waits for the first.
    pub(crate) fn poll_take(&self, context: &mut Context<'_>) -> Poll<SmallVec<(StepNumber, Event), 1>> {
        let mut inbox = self.0.lock();
        if inbox.events.is_empty() {
            match &mut inbox.waker {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        Poll::Ready(std::mem::take(&mut inbox.events))
    }
}

/// Acknowledgements of the engine's writer for the machines of one worker.
///
/// The writer commits in groups. If it woke each machine, it would wake the worker's runtime once for each write of a
/// group, at the cost of a system call and a turn of the runtime. So only the first acknowledgement wakes the worker,
/// which delivers all that are queued. The queue is bounded, because each accepted write is acknowledged once.
#[derive(Default)]
pub(crate) struct Acknowledgements {
    waiting: Mutex<Vec<(Arc<Mailbox>, StepNumber, Event)>>,
    first: Notify,
}

impl Acknowledgements {
    /// Starts to deliver acknowledgements on the current runtime, for as long as that lives.
    pub(crate) fn start() -> Arc<Self> {
        let acks = Arc::new(Self::default());
        rondo_host::spawn(acks.clone().deliver());
        acks
    }

    /// Can be called from any thread.
    pub(crate) fn put(&self, mailbox: Arc<Mailbox>, step: StepNumber, event: Event) {
        let is_first = {
            let mut waiting = self.waiting.lock();
            waiting.push((mailbox, step, event));
            waiting.len() == 1
        };
        if is_first {
            self.first.notify_one();
        }
    }

    async fn deliver(self: Arc<Self>) {
        let mut mailboxes = Vec::new();
        loop {
            self.first.notified().await;
            std::mem::swap(&mut mailboxes, &mut *self.waiting.lock());
            mailboxes.drain(..).for_each(|(mailbox, step, event)| mailbox.put(step, event));
        }
    }
}
