//! Carries events to the state machine of a read or write.
//!
//! An event is the result of an action, such as a replica's reply or a read from disk, and can arise on any thread. It
//! is put into the machine's [`Mailbox`], which wakes the task that runs the machine. Events from the engine's writer
//! pass through [`Acknowledgements`] first, so that a whole group commit wakes a worker only once.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use rondo_coordinator::{Event, StepNumber};
use smallvec::SmallVec;
use tokio::sync::Notify;

/// The queue of events for one machine, each with the number of its action. They come from the machine's own thread,
/// from the peers, from the disk threads and from the engine's writer.
#[derive(Default)]
pub(crate) struct Mailbox(Mutex<Inbox>);

#[derive(Default)]
struct Inbox {
    events: SmallVec<(StepNumber, Event), 1>,
    /// Set while the machine's task is waiting for an event.
    waker: Option<Waker>,
}

impl Mailbox {
    /// Queues an event, and wakes the machine's task. It can be called from any thread.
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

    /// Takes all queued events. If there are none, the task is woken when the first arrives.
    pub(crate) fn poll_take(&self, context: &mut Context<'_>) -> Poll<SmallVec<(StepNumber, Event), 1>> {
        let mut inbox = self.0.lock();
        if !inbox.events.is_empty() {
            return Poll::Ready(std::mem::take(&mut inbox.events));
        }

        match &mut inbox.waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => inbox.waker = Some(context.waker().clone()),
        }
        Poll::Pending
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
    /// Notified when `waiting` stops being empty.
    first_arrived: Notify,
}

impl Acknowledgements {
    /// Starts to deliver acknowledgements on the current runtime, for as long as the runtime lives.
    pub(crate) fn start() -> Arc<Self> {
        let acks = Arc::new(Self::default());
        rondo_host::spawn(acks.clone().deliver());
        acks
    }

    /// Queues an event for a mailbox. It can be called from any thread.
    pub(crate) fn put(&self, mailbox: Arc<Mailbox>, step: StepNumber, event: Event) {
        let is_first = {
            let mut waiting = self.waiting.lock();
            waiting.push((mailbox, step, event));
            waiting.len() == 1
        };

        if is_first {
            self.first_arrived.notify_one();
        }
    }

    async fn deliver(self: Arc<Self>) {
        let mut batch = Vec::new();
        loop {
            self.first_arrived.notified().await;

            // The two vectors change places, so both keep their capacity.
            std::mem::swap(&mut batch, &mut *self.waiting.lock());
            for (mailbox, step, event) in batch.drain(..) {
                mailbox.put(step, event);
            }
        }
    }
}
