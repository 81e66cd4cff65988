//! Runs the tasks of all processes, in an order that the seed draws. Tokio provides only their timers and channels.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use rondo_host::simulated::{self, BoxFuture};

use crate::world::machine::Machine;
use crate::world::{Event, World};

/// What the processes leave for the world to do.
#[derive(Default)]
pub(crate) struct Inbox(Mutex<(Work, Option<Waker>)>);

#[derive(Default)]
pub(crate) struct Work {
    pub(crate) spawned: Vec<(Arc<Machine>, BoxFuture<'static, ()>)>,
    pub(crate) woken: Vec<u64>,
    pub(crate) events: Vec<Event>,
}

impl Work {
    fn is_empty(&self) -> bool {
        self.spawned.is_empty() && self.woken.is_empty() && self.events.is_empty()
    }
}

impl Inbox {
    pub(crate) fn add(&self, add: impl FnOnce(&mut Work)) {
        let (work, waker) = &mut *self.0.lock();
        add(work);
        waker.take().into_iter().for_each(Waker::wake);
    }

    /// Ready if there is work.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let (work, waker) = &mut *self.0.lock();
        *waker = work.is_empty().then(|| context.waker().clone());
        if work.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    pub(crate) fn take(&self) -> Work {
        std::mem::take(&mut *self.0.lock()).0
    }
}

/// The tasks that have not ended, by number.
pub(crate) type Tasks = BTreeMap<u64, Task>;

pub(crate) struct Task {
    machine: Arc<Machine>,
    future: BoxFuture<'static, ()>,
    waker: Waker,
}

struct Alarm(Arc<Inbox>, u64);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.0.add(|work| work.woken.push(self.1));
    }
}

impl World {
    /// Does what is in the inbox. Returns false if it was empty.
    pub(crate) fn run_tasks(&mut self) -> bool {
        let work = self.inbox.take();
        if work.is_empty() {
            return false;
        }
        let Work { spawned, mut woken, events } = work;
        events.into_iter().for_each(|event| event(self));
        for (machine, future) in spawned.into_iter().filter(|(machine, _)| machine.is_alive()) {
            let id = self.serial();
            let waker = Waker::from(Arc::new(Alarm(self.inbox.clone(), id)));
            self.tasks.insert(id, Task { machine, future, waker });
            woken.push(id);
        }
        // Some of tokio's channels wake their receivers in an order that differs from run to run.
        woken.sort_unstable();
        woken.dedup();
        self.random.shuffle(&mut woken);
        woken.into_iter().for_each(|id| self.poll_task(id));
        true
    }

    fn poll_task(&mut self, id: u64) {
        let Some(Task { machine, future, waker }) = self.tasks.get_mut(&id) else { return };
        let node = machine.node;
        if self.nodes[node].paused_until > self.now {
            let waker = waker.clone();
            return self.at(self.nodes[node].paused_until, |_| waker.wake());
        }
        if simulated::on(machine.clone(), || future.as_mut().poll(&mut Context::from_waker(waker))).is_ready() {
            self.tasks.remove(&id);
        }
        self.take_facts(node);
        self.begin_commit(node);
    }

    /// Drops the tasks of processes that have ended.
    pub(crate) fn drop_dead_tasks(&mut self) {
        self.tasks.retain(|_, task| task.machine.is_alive());
    }
}
