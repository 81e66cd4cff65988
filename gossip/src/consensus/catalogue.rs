//! The catalogue: bucket properties and access tokens, as the voters have decided them.
//!
//! The catalogue is a map from names to values. Its voters decide one version after another, each by a run of Paxos.
//! [`Decisions`] implements that *chain*, and this file wraps it. The topology has a separate chain, so an edit neither
//! moves partitions nor waits for them.
//!
//! Each version is an [`Edition`], and its number is its *epoch*. To keep decisions small, an edition contains only the
//! recent changes. The other entries are in its *base*, a [`FullEdition`], which is a snapshot of an earlier edition:
//!
//! ```text
//! edition 8 = snapshot of 5 + changes of 6 to 8
//! edition 9 = snapshot of 8 + changes of 9          (the changes had grown too large)
//! ```
//!
//! The *known* edition is the latest that this node has learnt, and the node always has its base (G22). A node that
//! knows edition 8 can learn 9 at once, because it can make the snapshot itself. A node that knows 7 must first
//! download it.
//!
//! This file routes requests and responses. The submodules add further methods to `Catalogue`:
//!
//! - `edits` proposes the edits of this node's clients. Any member can do so.
//! - `fetch` downloads a base, for a node that has missed many editions.
//! - `takeover` imports the *registries*, in which early releases gossiped the entries, when such a cluster is
//!   upgraded.
//! - `upkeep` makes the proposals that no client asks for, for example to follow the topology's voters.
//!
//! The caller does the I/O. [`Catalogue::tick`] returns the requests to send, [`Catalogue::handle`] responds to one,
//! and [`Catalogue::reply`] takes a response. Before the caller sends a response, it makes [`Catalogue::state`] and
//! [`Catalogue::base`] durable, and puts their entries, the [`Table`], into force. A request to the node itself takes
//! the same path.
//!
//! Beside the two phases of Paxos, the chain has two requests, which spread decided editions:
//!
//! ```text
//! Ask              "which edition do you have?"    Known(edition)
//! Learn(edition)   "this one is decided"           Learnt, Known(a later one), or Abstained while the base is fetched
//! ```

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
pub use edition::{AmendedTable, Edition, Entries, FullEdition, Table, Writes};
use edits::PendingEdits;
pub use edits::{Edit, EditError, Edited};
use fetch::Fetch;
pub use message::{CatalogueRequest, CatalogueResponse, Page};
use takeover::Takeover;
use upkeep::Upkeep;

/// Minimum time between two requests for a later edition.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a node that was not ready for a request gets it again.
const REPEAT_AFTER: Duration = Duration::from_millis(100);

/// This node's current view of the cluster, which the caller passes to each [`Catalogue::tick`].
#[derive(Debug)]
pub struct ClusterSituation<'a> {
    /// The latest topology that this node knows.
    pub topology: &'a Topology,
    /// The members that are down.
    pub down: BTreeSet<NodeId>,
    /// The members that are suspect or down. They matter only while the catalogue [has edits](Catalogue::has_edits).
    pub silent: BTreeSet<NodeId>,
    /// The round trip to the farthest member. Zero within a data centre.
    pub distance: Duration,
    /// Whether this node serves requests. Until then it only catches up with the other members.
    pub is_serving: bool,
}

impl ClusterSituation<'_> {
    /// The members that have not been given up as lost.
    fn members(&self) -> BTreeSet<NodeId> {
        self.topology.members().iter().filter(|member| member.role != Role::Lost).map(|member| member.id).collect()
    }
}

/// The state machine with which one member takes part in the decisions about the catalogue.
pub struct Catalogue {
    this: NodeId,
    decisions: Decisions<Edition>,
    /// The base of the known edition (G22).
    base: Arc<FullEdition>,
    edits: PendingEdits,
    fetch: Option<Fetch>,
    takeover: Takeover,
    upkeep: Upkeep,
    /// The members that have responded to an `Ask` of this process. A starting node asks each member until it does.
    informants: BTreeSet<NodeId>,
    /// The epoch of the last edition that each member has reported to this process, in a response or through `hear`.
    reported_epochs: BTreeMap<NodeId, Epoch>,
    /// For each voter that has abstained, the request to send again.
    retries: BTreeMap<NodeId, Retry>,
    /// Requests that wait for the next [`Catalogue::tick`].
    requests: Vec<(NodeId, CatalogueRequest)>,
    /// The earliest time at which [`Catalogue::hear`] asks for a later edition again.
    next_ask: Duration,
    random: Random,
}

/// A request from which a voter has *abstained*: it could not vote yet, for example because its disk may be an old copy
/// that lacks some of its votes.
struct Retry {
    request: CatalogueRequest,
    due_at: Duration,
}

impl Catalogue {
    /// Continues from the persisted `state` and `base`. The node does not vote before [`Catalogue::confirm_disk`].
    ///
    /// `prevails` matters only when an upgraded cluster imports the members' gossiped registries (G24). If they
    /// disagree on an entry, the latest version normally wins, but one for which `prevails` is true beats all for which
    /// it is false. The server uses it to keep a linearizable bucket linearizable.
    pub fn new(
        this: NodeId,
        state: AcceptorState<Edition>,
        base: Arc<FullEdition>,
        prevails: fn(&Entry) -> bool,
        seed: u64,
    ) -> Self {
        let mut random = Random::new(seed);
        Self {
            this,
            decisions: Decisions::new(this, state, random.bits()),
            base,
            edits: PendingEdits::default(),
            fetch: None,
            takeover: Takeover::new(prevails),
            upkeep: Upkeep::default(),
            informants: BTreeSet::new(),
            reported_epochs: BTreeMap::new(),
            retries: BTreeMap::new(),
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
    pub fn base(&self) -> &Arc<FullEdition> {
        &self.base
    }

    /// The entries of the known edition.
    pub fn table(&self) -> Table<'_> {
        self.known().table(&self.base)
    }

    fn known(&self) -> &Edition {
        self.decisions.known()
    }

    /// See [`Decisions::confirm_disk`]. The disk is the one that this node last wrote, so no vote is forgotten and the
    /// node may vote.
    pub fn confirm_disk(&mut self) {
        self.decisions.confirm_disk();
    }

    /// See [`Decisions::distrust_disk`]. The disk is an old copy, so the node abstains until it learns a decision that
    /// is made from now on.
    pub fn distrust_disk(&mut self) {
        self.decisions.distrust_disk();
    }

    /// Whether at least half of the other members have responded to an `Ask`: for example, 2 of the 4 others.
    ///
    /// This is the first of three checks for a starting node. They differ in whom it must have heard, and in whether it
    /// must have the editions that they named:
    ///
    /// ```text
    ///                 heard from                  has their editions   needed
    /// is_informed     half of the other members   not necessarily      before it serves
    /// has_learnt      one other member            yes                  after it has joined
    /// has_caught_up   a majority of the voters    yes                  before bucket properties change the layout
    /// ```
    pub fn is_informed(&self, topology: &Topology) -> bool {
        self.informants.len() >= topology.members().len() / 2
    }

    /// Whether some other member has responded to a request for its edition, and this node has that edition or a later
    /// one. This shows a node that has joined that it has more than its initial, empty catalogue.
    pub fn has_learnt(&self) -> bool {
        let mut others = self.informants.iter().filter(|node| **node != self.this);
        others.any(|node| self.reported_epochs.get(node).is_some_and(|epoch| *epoch <= self.known().epoch()))
    }

    /// Whether a majority of the voters, which may include this node, has reported no later edition than the known one.
    /// A starting node waits for this before it lets the bucket properties change the layout.
    pub fn has_caught_up(&self, topology: &Topology) -> bool {
        let mut not_ahead = BTreeSet::from([self.this]);
        for (&node, &epoch) in &self.reported_epochs {
            if epoch <= self.known().epoch() {
                not_ahead.insert(node);
            }
        }

        is_majority(&not_ahead, topology.voters())
    }

    /// Whether this node is fetching the entries of a later edition.
    pub fn is_fetching(&self) -> bool {
        self.fetch.is_some()
    }

    /// Takes the epoch of the edition that another node uses, and asks for that edition if it is a later one.
    pub fn hear(&mut self, from: NodeId, epoch: Epoch, now: Duration) {
        self.reported_epochs.insert(from, epoch);
        if epoch > self.known().epoch() && now >= self.next_ask {
            self.next_ask = now + ASK_INTERVAL;
            self.decisions.ask([from]);
        }
    }

    /// Responds to a request. `registry` is this node's gossiped predecessor of the catalogue. The caller must have
    /// closed it to clients' changes, because a change after its import into the catalogue would be lost.
    pub fn handle(
        &mut self,
        from: NodeId,
        request: CatalogueRequest,
        registry: &Registry,
        now: Duration,
    ) -> CatalogueResponse {
        match request {
            // A node learns an edition only once it has all of its entries (G22). `lacks_base`: this node neither has
            // the edition's base nor can make it. `Abstained` tells the sender that the edition is not learnt yet.
            CatalogueRequest::Decision(decisions::DecisionRequest::Learn(edition)) if self.lacks_base(&edition) => {
                self.begin_fetch(from, edition, now);
                CatalogueResponse::Decision(decisions::DecisionResponse::Abstained)
            }
            CatalogueRequest::Decision(request) => {
                let response = self.keeping_base_current(|decisions| decisions.handle(request));
                CatalogueResponse::Decision(response)
            }
            // The sender is downloading the snapshot of the edition `of`, and wants the entries after the name `after`.
            CatalogueRequest::Base { of, after } if of == self.base.of => {
                CatalogueResponse::Base(Some(self.base.page(&after)))
            }
            CatalogueRequest::Base { .. } => CatalogueResponse::Base(None),
            // Only during an upgrade: the sender is importing the registries, and wants the next page of this node's.
            CatalogueRequest::Registry { after } => {
                CatalogueResponse::Registry(takeover::registry_page(registry, &after))
            }
            // Rare: the sender has an old disk, and may have forgotten its votes on the successor of the edition
            // `after`. `upkeep` keeps track of whether too few voters are left for a majority. The response is this
            // node's latest edition.
            CatalogueRequest::LacksVotes(after) => {
                self.note_lost_votes(from, after);
                CatalogueResponse::Decision(self.decisions.handle(decisions::DecisionRequest::Ask))
            }
        }
    }

    /// Takes the response of `from` to a request that this process has sent. A request that got no response need not be
    /// reported.
    pub fn reply(&mut self, from: NodeId, request: &CatalogueRequest, response: CatalogueResponse, now: Duration) {
        match (request, response) {
            (CatalogueRequest::Decision(request), CatalogueResponse::Decision(response)) => {
                self.note_response(from, request, &response, now);
                self.apply_response(from, request, response, now);
            }
            (CatalogueRequest::Base { .. }, CatalogueResponse::Base(page)) => self.on_page(request, page, now),
            (CatalogueRequest::Registry { after }, CatalogueResponse::Registry(page)) => {
                if let Some(next) = self.takeover.on_page(from, after, page) {
                    self.requests.push((from, next));
                }
            }
            _ => {}
        }
    }

    /// Records what a Paxos response says about its sender.
    fn note_response(
        &mut self,
        from: NodeId,
        request: &decisions::DecisionRequest<Edition>,
        response: &decisions::DecisionResponse<Edition>,
        now: Duration,
    ) {
        use decisions::DecisionResponse::{Abstained, Known, Learnt};

        // `Known` carries the latest edition that the sender has learnt.
        if let Known(edition) = response {
            self.reported_epochs.insert(from, edition.epoch());
        }

        match (request, response) {
            (decisions::DecisionRequest::Ask, _) => {
                self.informants.insert(from);
            }
            // A decided edit waits for the members to get its edition. `confirm` notes that this member has it.
            (decisions::DecisionRequest::Learn(edition), Learnt | Known(_)) => {
                self.edits.confirm(from, edition.epoch())
            }
            // A voter that has just started, or is fetching a base, will be ready long before the next ballot. So it
            // gets the same request again.
            (_, Abstained) => {
                let retry = Retry { request: CatalogueRequest::Decision(request.clone()), due_at: now + REPEAT_AFTER };
                self.retries.insert(from, retry);
            }
            _ => {}
        }
    }

    /// Passes a Paxos response to the chain, unless it carries an edition that this node cannot simply learn.
    fn apply_response(
        &mut self,
        from: NodeId,
        request: &decisions::DecisionRequest<Edition>,
        response: decisions::DecisionResponse<Edition>,
        now: Duration,
    ) {
        use decisions::DecisionResponse::Known;

        match response {
            Known(edition) if self.lacks_base(&edition) => self.begin_fetch(from, edition, now),
            // Rare: a different edition at the same *position*. That is the epoch, together with the last recovery by
            // which an operator has continued the chain after losing most voters. It means that voters with old disks
            // have forgotten their votes, and decided a second time (G25).
            Known(edition) if edition.position() == self.known().position() && edition != *self.known() => {
                // `upkeep` then proposes a further edition, which both sides will learn.
                self.upkeep.forked_at = Some(edition.position());
            }
            response => {
                // The usual case. The ignored result can report a conflict between two recoveries by operators. The
                // topology's chain then has the same conflict, and reports it.
                let _ = self.keeping_base_current(|decisions| decisions.reply(from, request, response, now));
            }
        }
    }

    /// Makes a call that may learn an edition, and replaces the base if the new edition needs another.
    fn keeping_base_current<T>(&mut self, call: impl FnOnce(&mut Decisions<Edition>) -> T) -> T {
        let before = self.known().clone();
        let result = call(&mut self.decisions);

        // `rests_on` is false if the call has learnt an edition with a new base. That base is then a snapshot of
        // `before`, so this node can make it. An edition with any other new base never gets here: `lacks_base` diverts
        // it to `fetch`, which installs the base first.
        if !self.known().rests_on(&self.base) {
            self.base = Arc::new(before.table(&self.base).to_base());
        }
        result
    }

    /// Proposes what is due, and returns the requests to send now. Must be called often, and after every other call.
    pub fn tick(&mut self, situation: &ClusterSituation<'_>, now: Duration) -> Vec<(NodeId, CatalogueRequest)> {
        if self.fetch.as_ref().is_some_and(|fetch| fetch.is_overdue(now)) {
            self.fetch = None;
        }
        self.reported_epochs.retain(|node, _| situation.topology.member(*node).is_some());

        // Finish the edits that have reached the members or timed out, and propose those that wait. Then make the
        // proposals that no client asks for.
        self.advance_edits(situation, now);
        self.propose_edits(situation, now);
        self.run_upkeep(situation, now);

        for (to, request) in self.decisions.tick(now) {
            // Notes whether this request offers the proposed edits to a voter.
            self.edits.note_sent(&request);
            self.requests.push((to, CatalogueRequest::Decision(request)));
        }
        // Sends `Learn` to the members that have not confirmed this node's decided edits.
        self.spread_edition(situation, now);
        self.send_retries(now);

        std::mem::take(&mut self.requests)
    }

    /// Repeats the requests from which voters have abstained, as long as a proposal is under way.
    fn send_retries(&mut self, now: Duration) {
        if !self.decisions.is_proposing() {
            self.retries.clear();
        }

        for (voter, retry) in self.retries.extract_if(.., |_, retry| retry.due_at <= now) {
            self.requests.push((voter, retry.request));
        }
    }
}
