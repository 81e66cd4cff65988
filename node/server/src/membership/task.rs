//! The part of the membership task that exists both before and after this node has become a member.
//!
//! [`MembershipTask`] holds the handles to the rest of the node, and drives the bootstrap state machine, which forms a
//! new cluster or joins an existing one. Every event is offered to that machine first
//! ([`MembershipTask::offer_to_bootstrap`]). A member still needs that machine, to respond to founding nodes that have
//! missed the end of the bootstrap, and to nodes that look for a cluster.
//!
//! The machine's state must be on disk before a message that depends on it is sent. But the disk may hang, so the task
//! leaves all writes to the *file thread*. For example, when another node proposes a cluster:
//!
//! 1. `bootstrap.handle` records the proposal in the machine's state, and returns the response `Accepted`.
//! 2. `once_durable` hands the write of that state to the file thread. The task goes on with other events.
//! 3. The file thread writes, and sends the event `BootstrapWritten` back.
//! 4. On that event, the task runs the callback of `once_durable`. It sends `Accepted`, or `Declined` if the write has
//!    failed.
//!
//! If the state is on disk already, the callback runs at once. `store::<BootstrapState>()` is the same without a
//! callback. Both methods come from the trait `HasDurableState`, and use the two trait implementations below.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rondo_gossip::bootstrap::Request;
use rondo_gossip::{Bootstrap, BootstrapRecord, BootstrapState, Message, NodeInfo};
use rondo_storage::store::Store;
use tokio::sync::{mpsc, watch};

use super::durable::{DurableState, HasDurableState, Save, Writes, response_if_stored};
use super::{Continuation, MembershipEvent, Network, NodeHealth, OnReply, PublishedMembership};
use crate::base::drain::DrainState;
use crate::base::events::EventLog;
use crate::catalogue::access::AccessTokens;
use crate::catalogue::buckets::Buckets;
use crate::membership::files::{FileWriter, Files};
use crate::membership::transfer_table::TransferTable;
use crate::time::Clock;

/// What the membership task has both before and after this node has become a member.
pub(super) struct MembershipTask {
    /// This node's gossip record: its id, name and addresses.
    pub(super) this: NodeInfo,
    pub(super) seeds: Vec<String>,
    /// The file thread, on which all writes of the task run.
    pub(super) files: FileWriter,
    pub(super) bootstrap: Bootstrap,
    /// The bootstrap state on disk (`durable`), and whether a write of it is under way.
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
    /// The membership as the rest of the node sees it.
    pub(super) published: Arc<ArcSwap<PublishedMembership>>,
    /// Signals that `published` was replaced.
    pub(super) changed: watch::Sender<()>,
    /// The task's own queue, to which callbacks and other threads send their results.
    pub(super) events: mpsc::UnboundedSender<MembershipEvent>,
}

impl MembershipTask {
    /// The description of this node's cluster as it was formed. `None` until the node's membership is on disk.
    pub(super) fn bootstrap_record(&self) -> Option<&BootstrapRecord> {
        match &self.bootstrap_writes.durable {
            Some(BootstrapState::Formed(bootstrap_record)) => Some(bootstrap_record),
            _ => None,
        }
    }

    /// Lets the bootstrap state machine handle an event. Returns the event if the caller has to handle it too, or
    /// instead.
    pub(super) fn offer_to_bootstrap(&mut self, event: MembershipEvent) -> Option<MembershipEvent> {
        match event {
            // A request from another node.
            MembershipEvent::Message { from, message, reply } if is_bootstrap_message(&message) => {
                self.learn_addresses(&message);
                let response = self.bootstrap.handle(from, message, self.clock.now());
                self.once_durable::<BootstrapState>(move |_, written| {
                    let _ = reply.send(response_if_stored(response, written));
                });
                None
            }
            // The response to a request of the machine.
            MembershipEvent::Reply { from, request, message } if is_sent_by_bootstrap(&request.message) => {
                self.learn_addresses(&message);
                // The first call notes which node is behind a seed's address. The second takes in the response, and
                // sends nothing.
                self.bootstrap.on_answer_at(&request.address, from);
                self.bootstrap.reply(from, &request.message, message, self.clock.now());
                self.store::<BootstrapState>();
                None
            }
            // A write has ended. The closure records its result, and runs the callbacks that wait for it.
            MembershipEvent::BootstrapWritten(continuation) => {
                continuation(self);
                None
            }
            MembershipEvent::Tick => {
                self.update_own_socket();
                self.tick_bootstrap();
                Some(event)
            }
            other => Some(other),
        }
    }

    /// Updates the IP address and port in this node's record (`peer_socket`). They are set only if the node advertises
    /// a host name (`peer_addr`). Other nodes try them before they look up the name.
    fn update_own_socket(&mut self) {
        let own_socket = self.network.own_socket();
        let advertises_host_name = self.this.peer_addr.parse::<SocketAddr>().is_err();
        let announced = if advertises_host_name { own_socket } else { None };

        if self.this.peer_socket != announced {
            self.this.peer_socket = announced;
            self.bootstrap.set_socket(announced);
        }
    }

    /// Sends the bootstrap requests that are due, once the state that they depend on is durable (G1).
    fn tick_bootstrap(&mut self) {
        if self.bootstrap_writes.is_writing {
            return;
        }

        // If this tick proposes a new cluster, the random id becomes that cluster's id.
        let requests = self.bootstrap.tick(self.clock.now(), random_id());
        self.once_durable::<BootstrapState>(|task, written| {
            if written.is_ok() {
                for request in requests {
                    task.call(request);
                }
            }
        });
    }

    /// Tells the network the socket addresses in an `Introduce`, with which nodes without a cluster find each other.
    /// It has the sender's address (`this`), and those of other nodes that are looking for a cluster (`known`), which
    /// this node may learn nowhere else.
    fn learn_addresses(&self, message: &Message) {
        let Message::Introduce(candidates) = message else { return };
        self.network.learn(&candidates.this.peer_addr, candidates.this.peer_socket);

        for known in &candidates.known {
            if known.peer_socket.is_some() && known.node != self.this.id {
                self.network.learn(&known.peer_addr, known.peer_socket);
            }
        }
    }

    /// Sends a request. If a response comes, the task gets it as a [`MembershipEvent::Reply`].
    pub(super) fn call(&self, request: Request) {
        let Request { address, node, message } = request.clone();

        let events = self.events.clone();
        let request = Box::new(request);
        let on_reply: OnReply = Box::new(move |from, message| {
            let _ = events.send(MembershipEvent::Reply { from, request, message });
        });
        self.network.call(address, node, message, on_reply);
    }

    /// Replaces the state that the rest of the node sees, and wakes the tasks that wait for a change.
    pub(super) fn publish(&self, published: PublishedMembership) {
        self.published.store(Arc::new(published));
        self.changed.send_replace(());
    }
}

impl HasDurableState for MembershipTask {
    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn on_file_thread(&self, job: impl FnOnce(&mut Files) -> Continuation<Self> + Send + 'static) {
        let events = self.events.clone();
        self.files.run(move |files| {
            let continuation = job(files);
            // Sending fails only when the process ends.
            let _ = events.send(MembershipEvent::BootstrapWritten(continuation));
        });
    }
}

impl DurableState<MembershipTask> for BootstrapState {
    const NAME: &str = "the bootstrap state";

    fn writes(task: &mut MembershipTask) -> &mut Writes<Self, MembershipTask> {
        &mut task.bootstrap_writes
    }

    /// Returns the job with which the file thread writes the machine's state. `None` if that state is on disk already.
    fn unsaved(task: &mut MembershipTask) -> Option<Save<Self>> {
        let state = task.bootstrap_writes.changed(task.bootstrap.state())?;

        // A node that joins an existing cluster has an *admission*: the response that let it join, with the topology
        // and the members' records. It is stored only once, just before the state that makes the node a member.
        let is_member = task.bootstrap_record().is_some();
        let admission = if is_member { None } else { task.bootstrap.admission().cloned() };

        Some(Box::new(move |files| {
            if let Some(admission) = admission {
                files.save_admission(&admission)?;
            }
            files.save_bootstrap(&state)?;
            Ok(state)
        }))
    }
}

/// Whether the bootstrap state machine responds to this request.
fn is_bootstrap_message(message: &Message) -> bool {
    use Message::{AskOutcome, Commit, Formed, Introduce, Propose};
    matches!(message, Introduce(_) | Formed(_) | Propose(_) | Commit(_) | AskOutcome(_))
}

/// Whether the bootstrap state machine sends this request. It also sends `Join`, to which only a member can respond.
fn is_sent_by_bootstrap(message: &Message) -> bool {
    is_bootstrap_message(message) || matches!(message, Message::Join(..))
}

/// Returns 128 random bits.
pub(super) fn random_id() -> u128 {
    u128::from(rondo_host::random()) << 64 | u128::from(rondo_host::random())
}
