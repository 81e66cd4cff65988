//! What the membership task has in both of its states: the other parts of the node, and the machine of the founding.
//! A member still needs that machine, to answer founders that are late and nodes that look for a cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rondo_gossip::bootstrap::Request;
use rondo_gossip::{Bootstrap, BootstrapRecord, BootstrapState, Message, NodeInfo};
use rondo_storage::store::Store;
use tokio::sync::{mpsc, watch};

use super::durable::{Durable, HasDurableState, Save, Writes};
use super::{Continuation, MembershipEvent, Network, NodeHealth, OnReply, Published};
use crate::base::drain::DrainState;
use crate::base::events::EventLog;
use crate::catalogue::access::AccessTokens;
use crate::catalogue::buckets::Buckets;
use crate::membership::files::{FileWriter, Files};
use crate::membership::transfer_table::TransferTable;
use crate::time::Clock;

pub(super) struct Task {
    pub(super) this: NodeInfo,
    pub(super) seeds: Vec<String>,
    pub(super) files: FileWriter,
    pub(super) bootstrap: Bootstrap,
    pub(super) bootstrap_writes: Writes<BootstrapState, Self>,
    pub(super) buckets: Arc<Buckets>,
    pub(super) access: Arc<AccessTokens>,
    pub(super) network: Arc<dyn Network>,
    pub(super) store: Arc<Store>,
    pub(super) transfers: Arc<TransferTable>,
    pub(super) history: EventLog,
    pub(super) drain: Arc<DrainState>,
    pub(super) clock: Clock,
    pub(super) health: Arc<NodeHealth>,
    pub(super) published: Arc<ArcSwap<Published>>,
    pub(super) changed: watch::Sender<()>,
    pub(super) events: mpsc::UnboundedSender<MembershipEvent>,
}

impl Task {
    /// The cluster, once its founding is durable.
    pub(super) fn bootstrap_record(&self) -> Option<&BootstrapRecord> {
        if let Some(BootstrapState::Formed(bootstrap_record)) = &self.bootstrap_writes.durable {
            Some(bootstrap_record)
        } else {
            None
        }
    }

    /// Does the part of the founding. Returns the event unless that was all.
    pub(super) fn take(&mut self, event: MembershipEvent) -> Option<MembershipEvent> {
        match event {
            MembershipEvent::Message { from, message, reply } if is_of_bootstrap(&message) => {
                self.learn_addresses(&message);
                let answer = self.bootstrap.handle(from, message, self.clock.now());
                self.once_durable::<BootstrapState>(move |_, written| {
                    let _ = reply.send(written.map_or_else(Message::Declined, |()| answer));
                });
            }
            MembershipEvent::Reply { from, request, message }
                if is_of_bootstrap(&request.message) || matches!(request.message, Message::Join(..)) =>
            {
                self.learn_addresses(&message);
                self.bootstrap.on_answer_at(&request.address, from);
                self.bootstrap.reply(from, &request.message, message, self.clock.now());
                self.store::<BootstrapState>();
            }
            MembershipEvent::BootstrapWritten(then) => then(self),
            MembershipEvent::Tick => {
                self.tick();
                return Some(event);
            }
            other => return Some(other),
        }
        None
    }

    fn tick(&mut self) {
        // Other nodes try this socket address before they look up the host name.
        let socket = self.network.own_socket().filter(|_| self.this.peer_addr.parse::<SocketAddr>().is_err());
        if std::mem::replace(&mut self.this.peer_socket, socket) != socket {
            self.bootstrap.set_socket(socket);
        }
        // G1: a request is sent only after the state that it depends on is durable.
        if !self.bootstrap_writes.is_writing {
            let requests = self.bootstrap.tick(self.clock.now(), random_id());
            self.once_durable::<BootstrapState>(|task, written| {
                if written.is_ok() {
                    requests.into_iter().for_each(|request| task.call(request));
                }
            });
        }
    }

    /// Records the addresses of candidates. Some are only known from what other nodes say.
    fn learn_addresses(&self, message: &Message) {
        let Message::Introduce(candidates) = message else { return };
        self.network.learn(&candidates.this.peer_addr, candidates.this.peer_socket);
        for known in &candidates.known {
            if known.peer_socket.is_some() && known.node != self.this.id {
                self.network.learn(&known.peer_addr, known.peer_socket);
            }
        }
    }

    pub(super) fn call(&self, request: Request) {
        let events = self.events.clone();
        let Request { address, node, message } = request.clone();
        let request = Box::new(request);
        let reply: OnReply =
            Box::new(move |from, message| drop(events.send(MembershipEvent::Reply { from, request, message })));
        self.network.call(address, node, message, reply);
    }

    pub(super) fn publish(&self, published: Published) {
        self.published.store(Arc::new(published));
        self.changed.send_replace(());
    }
}

impl HasDurableState for Task {
    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn on_file_thread(&self, job: impl FnOnce(&mut Files) -> Continuation<Self> + Send + 'static) {
        let events = self.events.clone();
        // Sending fails only when the process ends.
        self.files.run(move |files| drop(events.send(MembershipEvent::BootstrapWritten(job(files)))));
    }
}

impl Durable<Task> for BootstrapState {
    const NAME: &str = "the bootstrap state";

    fn writes(task: &mut Task) -> &mut Writes<Self, Task> {
        &mut task.bootstrap_writes
    }

    fn unsaved(task: &mut Task) -> Option<Save<Self>> {
        let state = task.bootstrap_writes.changed(task.bootstrap.state())?;
        let admission = task.bootstrap.admission().filter(|_| task.bootstrap_record().is_none()).cloned();
        Some(Box::new(move |files| {
            admission.map_or(Ok(()), |admission| files.save_admission(&admission))?;
            files.save_bootstrap(&state).map(|()| state)
        }))
    }
}

/// Whether the state machine of the founding handles this message.
fn is_of_bootstrap(message: &Message) -> bool {
    use Message::{AskOutcome, Commit, Formed, Introduce, Propose};
    matches!(message, Introduce(_) | Formed(_) | Propose(_) | Commit(_) | AskOutcome(_))
}

/// Returns 128 random bits.
pub(super) fn random_id() -> u128 {
    u128::from(rondo_host::random()) << 64 | u128::from(rondo_host::random())
}
