//! The catalogue: bucket properties and access tokens, as the voters have decided them (G21 to G25).
//!
//! It is a second chain of [`Decisions`], so a change moves no partition and waits for none. The decided values are
//! [`Edition`]s. Any member proposes the edits of its clients.
//!
//! [`Catalogue::tick`] returns the requests to send, [`Catalogue::handle`] answers one, and [`Catalogue::reply`] takes an
//! answer. Before the driver sends an answer, it makes [`Catalogue::state`] and [`Catalogue::base`] durable, and puts their
//! [`Table`] into force. A request to the node itself takes the same way.

mod edition;
mod edits;
mod fetch;
mod message;
mod takeover;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::{Epoch, NodeId, Random, Topology};

use crate::consensus::decisions::{self, AcceptorState, Decided, Decisions, is_majority};
use crate::records::registry::{Entry, Registry};
pub use edition::{Amended, Base, Edition, Entries, Table, Writes};
use edits::Edits;
pub use edits::{Edit, EditError, Edited};
use fetch::Fetch;
pub use message::{Answer, Page, Request};
use takeover::Takeover;
use upkeep::Upkeep;

/// Minimum time between two requests for a later edition.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a node that could not take a request gets it again.
const REPEAT_AFTER: Duration = Duration::from_millis(100);

/// What this node believes about the members.
#[derive(Debug)]
pub struct Situation<'a> {
    /// The latest topology that it knows.
    pub topology: &'a Topology,
    /// The members that are down.
    pub down: BTreeSet<NodeId>,
    /// The members that are suspect or down. They matter only while the catalogue [has edits](Catalogue::has_edits).
    pub silent: BTreeSet<NodeId>,
    /// The round trip to the farthest member. Zero within a data centre.
    pub distance: Duration,
    /// Whether this node serves requests. Until then it only learns.
    pub is_serving: bool,
}

impl Situation<'_> {
    fn members(&self) -> BTreeSet<NodeId> {
        self.topology.members().iter().filter(|member| member.role != Role::Lost).map(|member| member.id).collect()
    }
}

/// The part of one member in the decisions about the catalogue.
pub struct Catalogue {
    this: NodeId,
    decisions: Decisions<Edition>,
    /// The base of the known edition (G22).
    base: Arc<Base>,
    edits: Edits,
    fetch: Option<Fetch>,
    takeover: Takeover,
    upkeep: Upkeep,
    /// The members that have told their edition to this process.
    informants: BTreeSet<NodeId>,
    /// The edition that each member has last named to this process.
    heard: BTreeMap<NodeId, Epoch>,
    /// The last request from which each voter has abstained, and when to repeat it.
    repeats: BTreeMap<NodeId, (Duration, Request)>,
    requests: Vec<(NodeId, Request)>,
    next_ask: Duration,
    random: Random,
}

impl Catalogue {
    /// `state` and `base`: as they were persisted. `prevails` selects the entries of registries that win over later ones
    /// (G24). The node does not vote before [`Catalogue::confirm_disk`].
    pub fn new(
        this: NodeId,
        state: AcceptorState<Edition>,
        base: Arc<Base>,
        prevails: fn(&Entry) -> bool,
        seed: u64,
    ) -> Self {
        let mut random = Random::new(seed);
        Self {
            this,
            decisions: Decisions::new(this, state, random.bits()),
            base,
            edits: Edits::default(),
            fetch: None,
            takeover: Takeover::new(prevails),
            upkeep: Upkeep::default(),
            informants: BTreeSet::new(),
            heard: BTreeMap::new(),
            repeats: BTreeMap::new(),
            requests: Vec::new(),
            next_ask: Duration::ZERO,
            random,
        }
    }

    /// The known edition, and this node's votes on the next one.
    pub fn state(&self) -> &AcceptorState<Edition> {
        self.decisions.state()
    }

    /// The base of the known edition.
    pub fn base(&self) -> &Arc<Base> {
        &self.base
    }

    /// The entries of the known edition.
    pub fn table(&self) -> Table<'_> {
        self.known().table(&self.base)
    }

    fn known(&self) -> &Edition {
        self.decisions.known()
    }

    /// See [`Decisions::confirm_disk`].
    pub fn confirm_disk(&mut self) {
        self.decisions.confirm_disk();
    }

    /// See [`Decisions::distrust_disk`].
    pub fn distrust_disk(&mut self) {
        self.decisions.distrust_disk();
    }

    /// Whether half of the other members have told their edition to this process.
    pub fn is_informed(&self, topology: &Topology) -> bool {
        self.informants.len() >= topology.members().len() / 2
    }

    /// Whether this node has the edition that another member has told this process, or a later one.
    pub fn has_learnt(&self) -> bool {
        let others = self.informants.iter().filter(|node| **node != self.this);
        others.filter_map(|node| self.heard.get(node)).any(|epoch| *epoch <= self.known().epoch())
    }

    /// Whether most voters have named their edition to this process, and this node has those editions.
    pub fn has_caught_up(&self, topology: &Topology) -> bool {
        let not_ahead = self.heard.iter().filter(|(_, epoch)| **epoch <= self.known().epoch());
        is_majority(&not_ahead.map(|(node, _)| *node).chain([self.this]).collect(), topology.voters())
    }

    /// Whether this node is fetching the entries of a later edition.
    pub fn is_fetching(&self) -> bool {
        self.fetch.is_some()
    }

    /// Takes the epoch of the edition that another node uses, and asks for that edition if it is a later one.
    pub fn hear(&mut self, from: NodeId, epoch: Epoch, now: Duration) {
        self.heard.insert(from, epoch);
        if epoch > self.known().epoch() && now >= self.next_ask {
            self.next_ask = now + ASK_INTERVAL;
            self.decisions.ask([from]);
        }
    }

    /// Answers a request. Clients must not change `registry` any more.
    pub fn handle(&mut self, from: NodeId, request: Request, registry: &Registry, now: Duration) -> Answer {
        match request {
            Request::Decision(decisions::Request::Learn(edition)) if self.lacks_base(&edition) => {
                self.begin_fetch(from, edition, now);
                Answer::Decision(decisions::Answer::Abstained)
            }
            Request::Decision(request) => Answer::Decision(self.learning(|decisions| decisions.handle(request))),
            Request::Base { of, after } => Answer::Base((of == self.base.of).then(|| self.base.page(&after))),
            Request::Registry { after } => Answer::Registry(takeover::page(registry, &after)),
            Request::LacksVotes(after) => {
                self.note_lost_votes(from, after);
                Answer::Decision(self.decisions.handle(decisions::Request::Ask))
            }
        }
    }

    /// Takes the answer of `from` to a request of this process. A request that got no answer need not be reported.
    pub fn reply(&mut self, from: NodeId, request: &Request, answer: Answer, now: Duration) {
        match (request, answer) {
            (Request::Decision(request), Answer::Decision(answer)) => self.on_answer(from, request, answer, now),
            (Request::Base { .. }, Answer::Base(page)) => self.on_page(request, page, now),
            (Request::Registry { after }, Answer::Registry(page)) => {
                self.requests.extend(self.takeover.take(from, after, page).map(|next| (from, next)));
            }
            _ => {}
        }
    }

    fn on_answer(
        &mut self,
        from: NodeId,
        request: &decisions::Request<Edition>,
        answer: decisions::Answer<Edition>,
        now: Duration,
    ) {
        use decisions::Answer::{Abstained, Known, Learnt};
        if let Known(edition) = &answer {
            self.heard.insert(from, edition.epoch());
        }
        match (request, &answer) {
            (decisions::Request::Ask, _) => drop(self.informants.insert(from)),
            (decisions::Request::Learn(edition), Learnt | Known(_)) => self.edits.confirm(from, edition.epoch()),
            // A voter that has just started, or fetches entries, is ready long before the next ballot.
            (_, Abstained) => drop(self.repeats.insert(from, (now + REPEAT_AFTER, Request::Decision(request.clone())))),
            _ => {}
        }
        match answer {
            Known(edition) if self.lacks_base(&edition) => self.begin_fetch(from, edition, now),
            Known(edition) if edition.position() == self.known().position() && edition != *self.known() => {
                self.upkeep.forked_at = Some(edition.position());
            }
            // Two recoveries that refuse each other do so in the topology too, which reports them.
            answer => _ = self.learning(|decisions| decisions.reply(from, request, answer, now)),
        }
    }

    /// Makes a call that may learn an edition, and keeps the base in step with it.
    fn learning<T>(&mut self, call: impl FnOnce(&mut Decisions<Edition>) -> T) -> T {
        let before = self.known().clone();
        let result = call(&mut self.decisions);
        if !self.known().rests_on(&self.base) {
            self.base = Arc::new(before.table(&self.base).to_base());
        }
        result
    }

    /// Proposes what is due, and returns the requests to send now. Must be called often, and after every other call.
    pub fn tick(&mut self, situation: &Situation<'_>, now: Duration) -> Vec<(NodeId, Request)> {
        self.fetch.take_if(|fetch| fetch.is_overdue(now));
        self.heard.retain(|node, _| situation.topology.member(*node).is_some());
        self.end_proposal(situation, now);
        self.propose_edits(situation, now);
        self.keep_up(situation, now);
        for (to, request) in self.decisions.tick(now) {
            self.edits.note_sent(&request);
            self.requests.push((to, Request::Decision(request)));
        }
        self.spread(situation, now);
        self.repeat(now);
        std::mem::take(&mut self.requests)
    }

    fn repeat(&mut self, now: Duration) {
        if !self.decisions.is_proposing() {
            self.repeats.clear();
        }
        let due = self.repeats.iter().filter(|(_, (at, _))| *at <= now);
        self.requests.extend(due.map(|(to, (_, request))| (*to, request.clone())));
        self.repeats.retain(|_, (at, _)| *at > now);
    }
}
