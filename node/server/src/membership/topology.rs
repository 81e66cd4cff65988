//! The decisions about the topology of the cluster: answers questions about them, and proposes what is due.
//! `gossip/src/consensus/decisions.rs` has the rules, `install.rs` puts what was decided into force, and `changes.rs` collects what
//! is requested.
//!
//! A vote is durable before it is sent, and a topology before this node uses it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_backoff::Backoff;
use rondo_gossip::bootstrap;
use rondo_gossip::catalogue::Catalogue;
use rondo_gossip::decisions::{
    AcceptorState, Conflict, Decisions, Outcome, Position, RecoverRefused, Reports, Request, RequestedChange,
};
use rondo_gossip::{BootstrapRecord, Message};
use rondo_ring::topology::{Change, Facts, Recovery};
use rondo_ring::{Epoch, NodeId, ReplicationFactor, Topology};
use rondo_simulation::mutant;
use rondo_storage::store::StartHistory;
use tokio::sync::oneshot;

use super::catalogue::CatalogueChain;
use super::durable::{Durable, HasDurableState, Save, Writes};
use super::install::Installation;
use super::member::Member;
use super::task::random_id;
use crate::membership::files::StoredCatalogue;

/// Pause after the first proposal without a majority. A voter may only have been busy.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause after a proposal without a majority. Each proposal costs the voters that are left an fsync.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Interval at which a node that does not vote proposes a renewal. Usually its disk is confirmed before the first one.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// How often a node that is starting asks the others for the latest topology. It may have missed many decisions.
pub(super) const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// It asks at most this many members, because each answers with its whole topology.
const ASKED_MAX: usize = 16;
/// A node that is ready to serve waits this long for half of them to answer. It may be no member any more.
const ASK_MAX: Duration = Duration::from_secs(1);
/// If they have a later catalogue, it waits this long for that.
const CATALOGUE_MAX: Duration = Duration::from_secs(5);
/// A node that serves reports to the driver once all others that are up have spoken to it, but at the latest after this
/// time. It receives no partition before, because writes need it from then on.
const REACHED_MAX: Duration = Duration::from_secs(10);

/// The table becomes narrower only after this time. That moves partitions, and a bucket may soon need the width again.
const NARROW_AFTER: Duration = Duration::from_secs(60);

/// Without a catalogue, a node resizes no bucket before it has served for this time. It may have missed changes.
const RESIZE_AFTER: Duration = Duration::from_secs(3);

/// The latest topology that this node knows, and its votes on the next one.
pub(super) type Votes = AcceptorState<Topology>;
/// Answers the operator who recovers the cluster.
pub(super) type RecoveryReply = oneshot::Sender<Result<Recovery, RecoverRefused>>;

/// This node's part in the decisions about the topology.
pub(super) struct TopologyChain {
    pub(super) decisions: Decisions<Topology>,
    writes: Writes<Votes, Member>,
    /// The topology that this node uses.
    pub(super) in_force: Arc<Topology>,
    pub(super) installation: Installation,
    /// What this node and the others report about the moves of partitions.
    pub(super) reports: Reports,
    /// The members that were down at the last step.
    down: BTreeSet<NodeId>,
    /// The starts of this disk as they were when it began to serve. They change if a member that was away remembers more
    /// than the disk has.
    starts: StartHistory,
    /// The epoch of the topology that the disk had at the start.
    first_epoch: Epoch,
    /// Whether the topology had gone beyond that when the disk turned out to be old.
    has_voted_with_old_disk: bool,
    pub(super) next_step: Duration,
    /// Since when all buckets have an N below that of the table.
    too_wide_since: Option<Duration>,
    next_ask: Duration,
    /// The other members that have told their topology to this process.
    informants: BTreeSet<NodeId>,
    /// When this node could serve. `None`: not yet.
    able_since: Option<Duration>,
    /// Whether this node has begun to report to the driver.
    pub(super) reports_to_driver: bool,
    next_renewal: Duration,
    /// No proposal begins before this time, because the last one found no majority.
    next_proposal: Duration,
    /// The pauses after proposals without a majority.
    backoff: Backoff,
    /// The last conflict that was logged.
    conflict: Option<Conflict>,
    /// The recovery under way.
    recovery: Option<(Recovery, RecoveryReply)>,
    /// The recovery that the catalogue has yet to follow.
    recovered: Option<(Recovery, RecoveryReply)>,
}

impl TopologyChain {
    /// `stored`: what the data directory has. If it has nothing, this node has never voted.
    pub(super) fn new(this: NodeId, bootstrap_record: &BootstrapRecord, stored: Option<Votes>) -> Self {
        let bootstrapped =
            || bootstrap_record.topology().expect("invariant: no node accepts a founding without a valid topology");
        let writes = Writes::new(stored.clone());
        let state = stored.unwrap_or_else(|| AcceptorState::new(bootstrapped()));
        Self {
            in_force: Arc::new(state.known.clone()),
            first_epoch: state.known.epoch(),
            has_voted_with_old_disk: false,
            decisions: Decisions::new(this, state, random_id() as u64),
            writes,
            installation: Installation::default(),
            reports: Reports::default(),
            down: BTreeSet::new(),
            starts: StartHistory::default(),
            next_step: Duration::ZERO,
            too_wide_since: None,
            next_ask: Duration::ZERO,
            informants: BTreeSet::new(),
            able_since: None,
            reports_to_driver: false,
            next_renewal: Duration::ZERO,
            next_proposal: Duration::ZERO,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            conflict: None,
            recovery: None,
            recovered: None,
        }
    }

    /// The latest topology that is durable here. `None` as long as this node has only the founding.
    pub(super) fn durable(&self) -> Option<&Topology> {
        self.writes.durable.as_ref().map(|state| &state.known)
    }

    /// Begins to vote and to propose. `starts`: those of the disk, once it was judged.
    pub(super) fn serve(&mut self, starts: StartHistory, now: Duration) {
        (self.starts, self.next_renewal) = (starts, now + RENEWAL_INTERVAL);
        self.able_since = Some(now);
    }

    /// Whether this node has done what it can to learn the latest topology.
    ///
    /// If `topology.json` was damaged, the node begins with the founding topology. That one says nothing about a node that
    /// has joined later.
    pub(super) fn is_informed(&self, this: NodeId, now: Duration) -> bool {
        if self.in_force.epoch() == Epoch(1) && self.in_force.member(this).is_none() {
            return false;
        }
        let others = self.in_force.members().len().saturating_sub(1).min(ASKED_MAX);
        self.able_since.is_some_and(|able| now >= able + ASK_MAX || self.informants.len() >= others.div_ceil(2))
    }

    /// Whether the members have had their time to answer this node before it serves.
    pub(super) fn has_waited_for_answers(&self, now: Duration) -> bool {
        self.able_since.is_some_and(|able| now >= able + ASK_MAX)
    }

    /// Whether this node has done what it can to learn the latest catalogue.
    pub(super) fn has_waited_for(&self, catalogue: &CatalogueChain, now: Duration) -> bool {
        let has_waited = |time| self.able_since.is_some_and(|able| now >= able + time);
        let has_asked = catalogue.machine.is_informed(&self.in_force) || has_waited(ASK_MAX);
        has_asked && catalogue.is_up_to_date() || has_waited(CATALOGUE_MAX)
    }

    /// Whether this node has the properties of the buckets that were decided before its start. A registry has no epoch that
    /// would show it, so gossip gets some time.
    pub(super) fn knows_buckets(&self, catalogue: Option<&CatalogueChain>, now: Duration) -> bool {
        match catalogue.filter(|catalogue| catalogue.is_complete()) {
            Some(catalogue) => catalogue.machine.has_caught_up(&self.in_force) && catalogue.is_up_to_date(),
            None => self.able_since.is_some_and(|able| now >= able + RESIZE_AFTER),
        }
    }

    /// Begins to report once the others reach this node.
    pub(super) fn note_reached(&mut self, is_reached: bool, now: Duration) {
        self.reports_to_driver |= is_reached || self.able_since.is_some_and(|able| now >= able + REACHED_MAX);
    }

    /// Whether it is time for the next step. While the disk hangs, this node proposes nothing.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.next_step.max(self.writes.paused_until) && !self.writes.is_writing
    }

    /// Takes the position of the topology that another member uses.
    pub(super) fn hear(&mut self, from: NodeId, position: Position, now: Duration) {
        let heard = self.decisions.hear(from, position, now);
        self.log_conflict(heard);
    }

    /// The members that a starting node asks: the voters, and others that differ from node to node.
    pub(super) fn members_to_ask(&self, this: NodeId) -> BTreeSet<NodeId> {
        let mut asked = Vec::from_iter(self.in_force.members().iter().map(|member| member.id).filter(|&id| id != this));
        asked.sort_by_key(|id| (!self.in_force.voters().contains(id), id.0 ^ this.0));
        asked.into_iter().take(ASKED_MAX).collect()
    }

    /// Whether other members may have another topology under the same epoch. The next decision ends that (G26).
    pub(super) fn may_have_forked(&self) -> bool {
        self.has_voted_with_old_disk && self.decisions.state().lacks_votes
    }

    /// Judges the disk, for the votes on both chains. `reported`: the members that have told all they remember of it.
    pub(super) fn assess_disk(
        &mut self,
        starts: StartHistory,
        reported: BTreeSet<NodeId>,
        mut catalogue: Option<&mut Catalogue>,
    ) {
        if starts != self.starts {
            self.starts = starts;
            self.has_voted_with_old_disk = self.in_force.epoch() > self.first_epoch;
            self.decisions.distrust_disk();
            catalogue.iter_mut().for_each(|catalogue| catalogue.distrust_disk());
        }
        if self.decisions.have_enough_reported(reported, &self.down) {
            self.decisions.confirm_disk();
            catalogue.into_iter().for_each(Catalogue::confirm_disk);
        }
    }

    /// Proposes what is due.
    pub(super) fn step(&mut self, facts: &Facts, now: Duration) {
        if now < self.next_proposal {
            return;
        }
        if self.reports.have_most_lost_votes(self.decisions.known(), now) && !mutant("waits for lost votes") {
            return self.decisions.recover_votes(&facts.down, now);
        }
        if now >= self.next_renewal {
            self.next_renewal = now + RENEWAL_INTERVAL;
            self.decisions.renew();
        }
        self.decisions.drive(facts);
    }

    /// Requests a table with as many replicas as the greatest N of all buckets.
    pub(super) fn fit_table(&mut self, n: ReplicationFactor, now: Duration) {
        let since = (n < self.in_force.n()).then(|| self.too_wide_since.unwrap_or(now));
        self.too_wide_since = since;
        if n > self.in_force.n() || since.is_some_and(|since| now >= since + NARROW_AFTER) {
            let by = "the bucket properties".into();
            self.reports.request(RequestedChange { change: Change::Replicas(n), by }, now);
        }
    }

    /// Notes which members are down. One that is back may complete a majority, so a proposal waits no longer.
    pub(super) fn note_down(&mut self, down: &BTreeSet<NodeId>, now: Duration) {
        if self.down.difference(down).next().is_some() {
            self.backoff.reset();
            self.next_proposal = now;
        }
        self.down.clone_from(down);
    }

    /// Notes the topology that was in force until now. A recovery has given up the voters that proposals were waiting for.
    pub(super) fn note_replaced(&mut self, before: &Topology) {
        if before.epoch().recovery() < self.in_force.epoch().recovery() {
            self.backoff.reset();
            self.next_proposal = Duration::ZERO;
        }
    }

    /// Waits longer after each proposal without a majority.
    fn on_outcome(&mut self, outcome: &Outcome<Topology>, now: Duration) {
        match outcome {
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
    fn log_conflict(&mut self, taken: Result<(), Conflict>) {
        if let Err(conflict) = taken
            && self.conflict.replace(conflict) != Some(conflict)
        {
            tracing::error!(%conflict, "two recoveries of the cluster conflict with each other");
        }
    }
}

impl Member {
    /// The topology that this node uses.
    pub(super) fn topology(&self) -> &Arc<Topology> {
        &self.chain.in_force
    }

    /// Proposes what is due, and sends requests. Must be called often.
    pub(super) fn tick_topology(&mut self) {
        let now = self.now();
        if self.serving {
            self.tick_changes(now);
            self.tick_upgrade(now);
            self.store::<Votes>();
        }
        self.ask_for_topology(now);
        self.tick_installation();
        self.install_topology();
        self.tick_departure(now);
        self.report_recovery();
        self.send_decision_requests();
    }

    /// Asks the others for the latest topology until the first one has answered, and until this node serves. The seeds are
    /// asked too, because all members that this node knows may have been replaced.
    fn ask_for_topology(&mut self, now: Duration) {
        if now < self.chain.next_ask || self.serving && !self.chain.informants.is_empty() {
            return;
        }
        self.chain.next_ask = now + ASK_INTERVAL;
        self.chain.decisions.ask(self.chain.members_to_ask(self.task.this.id));
        for address in self.task.seeds.iter().filter(|address| **address != self.task.this.peer_addr) {
            let message = Message::Decision(Box::new(Request::Ask));
            self.task.call(bootstrap::Request { address: address.clone(), node: None, message });
        }
    }

    /// Answers a request about a decision, once the vote behind the answer is durable.
    pub(super) fn answer_decision(
        &mut self,
        request: Request<Topology>,
        then: impl FnOnce(&mut Self, Message) + Send + 'static,
    ) {
        let answer = Message::DecisionAnswer(Box::new(self.chain.decisions.handle(request)));
        self.once_durable::<Votes>(|member, written| then(member, written.map_or_else(Message::Declined, |()| answer)));
    }

    /// Takes the answer to a request about a decision.
    pub(super) fn on_decision_answer(&mut self, from: NodeId, request: &Request<Topology>, answer: Message) {
        let Message::DecisionAnswer(answer) = answer else { return };
        self.chain.informants.insert(from);
        let taken = self.chain.decisions.reply(from, request, *answer, self.now());
        self.chain.log_conflict(taken);
        self.store::<Votes>();
        self.send_decision_requests();
    }

    /// Sends the requests that are due, those to this node itself included. Reports the end of a recovery.
    fn send_decision_requests(&mut self) {
        let now = self.now();
        let (requests, outcome) = (self.chain.decisions.tick(now), self.chain.decisions.take_outcome());
        outcome.iter().for_each(|outcome| self.chain.on_outcome(outcome, now));
        if let Some(outcome) = outcome
            && let Some((recovery, reply)) = self.chain.recovery.take()
        {
            self.end_recovery(recovery, outcome, reply);
        }
        requests.into_iter().for_each(|(to, request)| self.ask_about_decision(to, request));
    }

    fn ask_about_decision(&mut self, to: NodeId, request: Request<Topology>) {
        if to == self.task.this.id {
            let asked = request.clone();
            return self.answer_decision(request, move |member, answer| member.on_decision_answer(to, &asked, answer));
        }
        self.call_member(to, Message::Decision(Box::new(request)));
    }

    /// Sends a message to a member whose address is known.
    pub(super) fn call_member(&self, to: NodeId, message: Message) {
        if let Some(info) = self.gossip.members().info(to) {
            self.task.call(bootstrap::Request { address: info.peer_addr.clone(), node: Some(to), message });
        }
    }

    /// Notes that this disk is an old copy, so that it may lack votes of this node. `done` is told when that is durable.
    pub(super) fn distrust_disk(&mut self, done: oneshot::Sender<Result<(), String>>) {
        self.chain.decisions.distrust_disk();
        if let Some(catalogue) = &mut self.catalogue {
            catalogue.machine.distrust_disk();
        }
        self.once_durable::<Votes>(|member, first| match member.catalogue {
            Some(_) => member.once_durable::<StoredCatalogue>(|_, second| drop(done.send(first.and(second)))),
            None => drop(done.send(first)),
        });
    }

    /// Begins to recover the cluster without these members.
    pub(super) fn recover(&mut self, lost: &BTreeSet<NodeId>, by: &str, reply: RecoveryReply) {
        let (now, down) = (self.now(), self.down_members(self.topology()));
        match self.chain.decisions.recover_without(lost, &down, random_id() as u64, by, now) {
            Ok(recovery) => self.chain.recovery = Some((recovery, reply)),
            Err(refused) => drop(reply.send(Err(refused))),
        }
        self.send_decision_requests();
    }

    /// Takes the end of a recovery of the topology, once its result is durable here.
    fn end_recovery(&mut self, recovery: Recovery, outcome: Outcome<Topology>, reply: RecoveryReply) {
        self.once_durable::<Votes>(|member, written| match (written, outcome.of_recovery(recovery)) {
            (Ok(()), Ok(recovery)) => member.chain.recovered = Some((recovery, reply)),
            (Ok(()), Err(refused)) => drop(reply.send(Err(refused))),
            (Err(_), _) => {}
        });
    }

    /// Answers the operator once the catalogue has recovered too (G23). Until then, all survivors have to stay up.
    fn report_recovery(&mut self) {
        let is_whole = |(recovery, _): &mut (Recovery, _)| {
            self.catalogue.as_ref().is_none_or(|catalogue| catalogue.has_followed(&recovery.topology))
        };
        if let Some((recovery, reply)) = self.chain.recovered.take_if(is_whole) {
            // The operator may be gone.
            let _ = reply.send(Ok(recovery));
        }
    }
}

impl Durable<Member> for Votes {
    const NAME: &str = "the topology and this node's votes";

    fn writes(member: &mut Member) -> &mut Writes<Self, Member> {
        &mut member.chain.writes
    }

    fn unsaved(member: &mut Member) -> Option<Save<Self>> {
        let state = member.chain.writes.changed(member.chain.decisions.state())?;
        Some(Box::new(move |files| files.save_topology(&state).map(|()| state)))
    }

    fn on_stored(member: &mut Member, _: Option<Self>) {
        member.begin_catalogue(None);
        member.install_topology();
    }
}
