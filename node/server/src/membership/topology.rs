//! Runs this node's part in deciding the topology: it votes, proposes, and stores what was decided.
//!
//! The topologies form a *chain*, in which each is decided by one run of Paxos among the voters of the previous one.
//! The rules are in `gossip/src/consensus/decisions.rs`. The membership task calls [`Member::tick_topology`] on every
//! tick. `changes.rs` supplies the facts from which a proposal is made, and `install.rs` puts a decided topology into
//! force. A vote is durable before it is sent, and a topology is durable before this node uses it.
//!
//! One voter, the *driver*, proposes ordinary changes, from the reports that the members send it. If a majority of the
//! voters is lost or cannot vote, all remaining members decide together instead, in a *recovery*. That is rare.
//!
//! A decided topology passes through three places on this node, each of which can be ahead of the next:
//!
//! ```text
//! decisions.known()   learnt, and in memory
//! durable()           on disk
//! in_force            used by requests
//! ```
//!
//! A node that starts on an old copy of its disk may have forgotten how it voted, and could break a Paxos promise. It
//! cannot tell that by itself, so it *abstains* from voting after every start (G14). The other members then report
//! which of its starts they remember, and `assess_disk` takes the result:
//!
//! - Usually the disk is the latest. `confirm_disk` lets the node vote.
//! - Rarely, it is an old copy. `distrust_disk` sets the durable flag `lacks_votes`, which overrides any confirmation.
//!   The node votes again only once a new topology is decided without it, which `propose_if_due` brings about.
//!
//! [`TopologyChain`] has the state, and `Member` is the membership task that owns it and does the I/O.
//! `store::<TopologyVotes>()` begins to write the votes to disk if they have changed, and `once_durable` also runs a
//! callback when they are there.

mod catching_up;
mod recovery;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_backoff::Backoff;
use rondo_gossip::bootstrap;
use rondo_gossip::catalogue::Catalogue;
use rondo_gossip::decisions::{
    AcceptorState, Conflict, DecisionRequest, Decisions, Outcome, Position, Reports, RequestedChange,
};
use rondo_gossip::{BootstrapRecord, Message};
use rondo_ring::topology::{Change, TopologyFacts};
use rondo_ring::{Epoch, NodeId, ReplicationFactor, Topology};
use rondo_simulation::mutant;
use rondo_storage::store::StartHistory;
use tokio::sync::oneshot;

use super::durable::{DurableState, HasDurableState, Save, Writes, response_if_stored};
use super::install::Installation;
use super::member::Member;
use super::task::random_id;
use crate::membership::files::StoredCatalogue;
use recovery::PendingRecovery;

/// Pause after the first proposal without a majority. A voter may only have been busy.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause after a proposal without a majority. Each proposal costs every remaining voter an fsync.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Interval at which a node that abstains proposes a *renewal*: a next topology that changes nothing. Usually the other
/// members have confirmed by then that its disk is up to date, and it needs none.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// How often a node that is starting asks the others for the latest topology. It may have missed many decisions.
pub(super) const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the layout keeps more replicas per partition than any bucket needs. Reducing their number moves partitions,
/// and a bucket may soon need them again.
const NARROW_AFTER: Duration = Duration::from_secs(60);

/// The latest topology that this node knows, and its votes on the next one.
pub(super) type TopologyVotes = AcceptorState<Topology>;

/// This node's part in the chain of decisions on the topology.
pub(super) struct TopologyChain {
    /// The Paxos state machine. `known()` is the latest decided topology, and `state()` is what must be stored.
    pub(super) decisions: Decisions<Topology>,
    /// The votes as they are on disk, and the state of the write that saves them.
    writes: Writes<TopologyVotes, Member>,
    /// The topology that this node uses. It can be behind the latest one that `decisions` knows.
    pub(super) in_force: Arc<Topology>,
    /// How far this node has come in putting the latest topology into force.
    pub(super) installation: Installation,

    /// The requested changes and the progress of moving partitions, as this node and the others report them.
    pub(super) reports: Reports,
    /// Whether this node has begun to report to the driver, the voter that proposes changes.
    pub(super) reports_to_driver: bool,
    /// When [`Member::tick_changes`] takes its next *step*, in which it reports to the driver or proposes.
    pub(super) next_step: Duration,
    /// The members that were down at the last step.
    down: BTreeSet<NodeId>,
    /// Since when all buckets have had an N below that of the layout.
    too_wide_since: Option<Duration>,

    /// The disk's record of this node's starts, as of the last `assess_disk`.
    ///
    /// The store changes its record while the node serves only if it finds that the disk is an old copy. That happens
    /// if the only member that remembers a later start was away, and reports late. So `assess_disk` compares the
    /// store's record with this one.
    starts: StartHistory,
    /// The epoch of the topology that the disk had when this process started.
    first_epoch: Epoch,
    /// Whether this node may have voted before its disk turned out to be an old copy. That is assumed if any topology
    /// after `first_epoch` had come into force by then.
    has_voted_with_old_disk: bool,

    /// When the disk had been checked, so that this node could serve. `None` until then.
    able_to_serve_since: Option<Duration>,
    /// When this node next asks the others for the latest topology.
    next_ask: Duration,
    /// The nodes that have responded to a request of this process about the topology.
    informants: BTreeSet<NodeId>,

    /// When this node next proposes a topology without changes, if it still abstains.
    next_renewal: Duration,
    /// No proposal begins before this time, because the last one found no majority.
    next_proposal: Duration,
    /// The pauses after proposals without a majority.
    backoff: Backoff,

    /// The last conflict that was logged. A `Conflict` means that two groups of members have each made a recovery of
    /// their own, which only an operator can resolve.
    logged_conflict: Option<Conflict>,
    /// The recovery that this node has proposed, until the proposal ends.
    proposed_recovery: Option<PendingRecovery>,
    /// The recovery that is decided for the topology. It is kept until the catalogue, which has its own chain of
    /// decisions, has been recovered too.
    decided_recovery: Option<PendingRecovery>,
}

/// The topology with which the cluster was bootstrapped.
pub(super) fn initial_topology(bootstrap_record: &BootstrapRecord) -> Topology {
    bootstrap_record.topology().expect("invariant: no node accepts a bootstrap record without a valid topology")
}

impl TopologyChain {
    /// `stored` is what the data directory has. If it has nothing, this node has never voted.
    pub(super) fn new(this: NodeId, bootstrap_record: &BootstrapRecord, stored: Option<TopologyVotes>) -> Self {
        let writes = Writes::new(stored.clone());
        let votes = stored.unwrap_or_else(|| AcceptorState::new(initial_topology(bootstrap_record)));

        Self {
            in_force: Arc::new(votes.known.clone()),
            first_epoch: votes.known.epoch(),
            has_voted_with_old_disk: false,
            decisions: Decisions::new(this, votes, random_id() as u64),
            writes,
            installation: Installation::default(),
            reports: Reports::default(),
            down: BTreeSet::new(),
            starts: StartHistory::default(),
            next_step: Duration::ZERO,
            too_wide_since: None,
            next_ask: Duration::ZERO,
            informants: BTreeSet::new(),
            able_to_serve_since: None,
            reports_to_driver: false,
            next_renewal: Duration::ZERO,
            next_proposal: Duration::ZERO,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            logged_conflict: None,
            proposed_recovery: None,
            decided_recovery: None,
        }
    }

    /// The latest topology that is durable here. `None` as long as this node has only the bootstrap record.
    pub(super) fn durable(&self) -> Option<&Topology> {
        self.writes.durable.as_ref().map(|votes| &votes.known)
    }

    /// Notes that the disk has been checked, so that this node may begin to serve, vote and propose. `starts` is the
    /// disk's history of starts after that check.
    pub(super) fn allow_serving(&mut self, starts: StartHistory, now: Duration) {
        self.starts = starts;
        self.next_renewal = now + RENEWAL_INTERVAL;
        self.able_to_serve_since = Some(now);
    }

    /// Whether it is time to report or to propose. This node does neither while its disk hangs or fails.
    pub(super) fn is_step_due(&self, now: Duration) -> bool {
        let is_disk_ready = !self.writes.is_writing && now >= self.writes.paused_until;
        is_disk_ready && now >= self.next_step
    }

    /// Notes which topology another member uses, so that this node can catch up if it is behind.
    pub(super) fn hear(&mut self, from: NodeId, position: Position, now: Duration) {
        if let Err(conflict) = self.decisions.hear(from, position, now) {
            self.log_conflict(conflict);
        }
    }

    /// Whether other members may have a different topology under the same epoch.
    ///
    /// 1. This node votes for topology 8, and is then restored from an older disk.
    /// 2. The disk is confirmed by mistake, and the node helps to decide another topology 8.
    /// 3. It finds out that the disk is old. This returns true from now on.
    /// 4. The next decision leaves a single topology, and also clears `lacks_votes` (G26).
    pub(super) fn may_have_forked(&self) -> bool {
        self.has_voted_with_old_disk && self.decisions.state().lacks_votes
    }

    /// Updates whether this node trusts its disk to have all its votes, on the topology and on the catalogue.
    ///
    /// `starts` is the disk's current history of starts. `reported` are the members that have told this node which of
    /// its starts they remember.
    pub(super) fn assess_disk(
        &mut self,
        starts: StartHistory,
        reported: BTreeSet<NodeId>,
        mut catalogue: Option<&mut Catalogue>,
    ) {
        // Rare: a member that was away has shown that the disk is an old copy, so this node must abstain.
        if starts != self.starts {
            self.starts = starts;
            self.has_voted_with_old_disk = self.in_force.epoch() > self.first_epoch;
            self.decisions.distrust_disk();
            if let Some(catalogue) = &mut catalogue {
                catalogue.distrust_disk();
            }
        }

        // The usual end of the abstention after a start: all members that are not down have reported, including a
        // majority of the voters. A node that `lacks_votes` goes on abstaining despite this.
        if self.decisions.have_enough_reported(reported, &self.down) {
            self.decisions.confirm_disk();
            if let Some(catalogue) = catalogue {
                catalogue.confirm_disk();
            }
        }
    }

    /// Proposes a recovery, a renewal or the next topology, if one of them is due.
    pub(super) fn propose_if_due(&mut self, facts: &TopologyFacts, now: Duration) {
        if now < self.next_proposal {
            return;
        }

        // Rare: so many voters have been abstaining for a while that the rest are no majority. They wait for a new
        // decision, which no ordinary proposal can reach. So this proposes a recovery that changes nothing, and that
        // all members decide together (G14).
        if self.needs_recovery_of_votes(now) {
            self.decisions.recover_votes(&facts.down, now);
            return;
        }

        // `renew` does nothing unless this node abstains. If it does, and knows topology 7, it proposes an unchanged
        // topology 8 for the other voters to decide. Its forgotten votes can be on 8, but not on 9, so it may vote
        // again once 8 is decided.
        if now >= self.next_renewal {
            self.next_renewal = now + RENEWAL_INTERVAL;
            self.decisions.renew();
        }
        // The usual case: proposes the next topology, if this node is the driver and the facts call for one.
        self.decisions.drive(facts);
    }

    fn needs_recovery_of_votes(&self, now: Duration) -> bool {
        // A deliberate defect, which only the simulator can turn on.
        if mutant("waits for lost votes") {
            return false;
        }
        self.reports.have_most_lost_votes(self.decisions.known(), now)
    }

    /// Requests a layout with `n` replicas per partition, where `n` is the greatest N of all buckets. A *wider* layout,
    /// with more replicas, is requested at once, and a narrower one after [`NARROW_AFTER`].
    pub(super) fn fit_layout_to(&mut self, n: ReplicationFactor, now: Duration) {
        if n < self.in_force.n() {
            self.too_wide_since.get_or_insert(now);
        } else {
            self.too_wide_since = None;
        }

        let is_too_narrow = n > self.in_force.n();
        let is_narrowing_due = self.too_wide_since.is_some_and(|since| now >= since + NARROW_AFTER);
        if is_too_narrow || is_narrowing_due {
            let by = "the bucket properties".into();
            self.reports.request(RequestedChange { change: Change::Replicas(n), by }, now);
        }
    }

    /// Notes which members are down. A member that is back may complete a majority, so the pause between proposals
    /// ends.
    pub(super) fn note_down(&mut self, down: &BTreeSet<NodeId>, now: Duration) {
        let is_any_back = self.down.difference(down).next().is_some();
        if is_any_back {
            self.backoff.reset();
            self.next_proposal = now;
        }
        self.down.clone_from(down);
    }

    /// Notes that the topology in force has just replaced `before`. After a recovery, the pause between proposals ends,
    /// because the voters that they were waiting for have been given up.
    pub(super) fn note_replaced(&mut self, before: &Topology) {
        // An epoch also says after which recovery it was decided.
        if before.epoch().recovery() < self.in_force.epoch().recovery() {
            self.backoff.reset();
            self.next_proposal = Duration::ZERO;
        }
    }

    /// Sets the time of the next proposal. The pause grows with each proposal that finds no majority.
    fn on_outcome(&mut self, outcome: &Outcome<Topology>, now: Duration) {
        match outcome {
            // `Unconfirmed` is a recovery to which some member has not agreed.
            Outcome::NoMajority | Outcome::Unconfirmed(_) => {
                self.next_proposal = now + self.backoff.next_pause();
            }
            Outcome::Chosen(_) => {
                self.backoff.reset();
                self.next_proposal = now;
            }
        }
    }

    /// Logs a conflict once, although every message of the other side repeats it.
    fn log_conflict(&mut self, conflict: Conflict) {
        if self.logged_conflict != Some(conflict) {
            self.logged_conflict = Some(conflict);
            tracing::error!(%conflict, "two recoveries of the cluster conflict with each other");
        }
    }
}

impl Member {
    /// The topology that this node uses.
    pub(super) fn topology(&self) -> &Arc<Topology> {
        &self.chain.in_force
    }

    /// Proposes what is due, installs what was decided, and sends requests. Must be called often.
    pub(super) fn tick_topology(&mut self) {
        let now = self.now();
        if self.serving {
            // Report or propose, for changes of the members and for a new cluster version. Either can change the votes.
            self.tick_changes(now);
            self.tick_upgrade(now);
            self.store::<TopologyVotes>();
        }

        // A starting node asks for the decisions that it has missed. The next two calls finish and begin putting a
        // durable topology into force. `tick_departure` ends the process once this node has left the cluster.
        self.ask_for_topology(now);
        self.tick_installation();
        self.install_topology();
        self.tick_departure(now);

        // Responds to the operator if a recovery has ended.
        self.report_recovery();
        self.send_decision_requests();
    }

    /// Handles a request about a decision. Passes the response to `respond` once the vote in it is durable.
    pub(super) fn answer_decision(
        &mut self,
        request: DecisionRequest<Topology>,
        respond: impl FnOnce(&mut Self, Message) + Send + 'static,
    ) {
        let response = Message::DecisionAnswer(Box::new(self.chain.decisions.handle(request)));
        // If the write fails, `response_if_stored` replaces the response with a refusal.
        self.once_durable::<TopologyVotes>(|member, written| respond(member, response_if_stored(response, written)));
    }

    /// Takes a node's response to a request about a decision.
    pub(super) fn on_decision_response(
        &mut self,
        from: NodeId,
        request: &DecisionRequest<Topology>,
        response: Message,
    ) {
        let Message::DecisionAnswer(response) = response else { return };
        self.chain.informants.insert(from);

        if let Err(conflict) = self.chain.decisions.reply(from, request, *response, self.now()) {
            self.chain.log_conflict(conflict);
        }

        self.store::<TopologyVotes>();
        self.send_decision_requests();
    }

    /// Sends the requests that are due, and takes the outcome of this node's proposal if it has ended.
    fn send_decision_requests(&mut self) {
        let now = self.now();
        let requests = self.chain.decisions.tick(now);

        if let Some(outcome) = self.chain.decisions.take_outcome() {
            self.chain.on_outcome(&outcome, now);
            if let Some(pending) = self.chain.proposed_recovery.take() {
                self.on_recovery_outcome(pending, outcome);
            }
        }

        for (to, request) in requests {
            self.send_decision_request(to, request);
        }
    }

    /// Sends a request to a member. A request to this node itself is handled like any other, without the network.
    fn send_decision_request(&mut self, to: NodeId, request: DecisionRequest<Topology>) {
        if to != self.task.this.id {
            self.call_member(to, Message::Decision(Box::new(request)));
            return;
        }

        let sent = request.clone();
        self.answer_decision(request, move |member, response| member.on_decision_response(to, &sent, response));
    }

    /// Sends a message to a member. Does nothing if its address is unknown.
    pub(super) fn call_member(&self, to: NodeId, message: Message) {
        if let Some(info) = self.gossip.members().info(to) {
            self.task.call(bootstrap::Request { address: info.peer_addr.clone(), node: Some(to), message });
        }
    }

    /// Records that this disk is an old copy, so that it may lack votes of this node. `done` is told once that is
    /// durable for both the topology and the catalogue.
    pub(super) fn distrust_disk(&mut self, done: oneshot::Sender<Result<(), String>>) {
        self.chain.decisions.distrust_disk();
        if let Some(catalogue) = &mut self.catalogue {
            catalogue.machine.distrust_disk();
        }

        self.once_durable::<TopologyVotes>(|member, topology_written| {
            if member.catalogue.is_none() {
                let _ = done.send(topology_written);
                return;
            }
            member.once_durable::<StoredCatalogue>(|_, catalogue_written| {
                let _ = done.send(topology_written.and(catalogue_written));
            });
        });
    }
}

impl DurableState<Member> for TopologyVotes {
    const NAME: &str = "the topology and this node's votes";

    fn writes(member: &mut Member) -> &mut Writes<Self, Member> {
        &mut member.chain.writes
    }

    fn unsaved(member: &mut Member) -> Option<Save<Self>> {
        let votes = member.chain.writes.changed(member.chain.decisions.state())?;
        Some(Box::new(move |files| files.save_topology(&votes).map(|()| votes)))
    }

    fn on_stored(member: &mut Member, _: Option<Self>) {
        // During an upgrade, the stored topology may be the first whose cluster version has a catalogue. `None` says
        // that no catalogue is stored yet.
        member.begin_catalogue(None);
        member.install_topology();
    }
}
