//! Does the I/O for the voters' decisions on the catalogue: the bucket properties and access tokens.
//!
//! The voters decide on one *edition* of the catalogue after another, by Paxos. The rules are in a state machine,
//! `Catalogue`. This file sends its requests, stores its state, and puts the decided entries into force. When a client
//! changes a bucket at n1:
//!
//! 1. [`Membership::edit`] passes the edit to n1's membership task, whose state is `Member`.
//! 2. [`Member::tick_catalogue`] sends the state machine's requests. Each voter stores its vote before it responds
//!    (`answer_catalogue`).
//! 3. n1 announces the decided edition (`Learn`). Each member stores it, puts it into force (`on_stored`), and confirms
//!    it. Only the revocation of a token takes effect before it is on disk.
//! 4. The edit returns the members that have confirmed it.
//!
//! So a node has two editions. If n1 has learnt edition 8 and is still saving it:
//!
//! | edition | epoch | meaning | where it is in `CatalogueChain` |
//! |---|---|---|---|
//! | the *latest* | 8 | the last that the node has heard of | `machine.state().known` |
//! | the one *in force* | 7 | it is on disk, and requests use it | `writes.durable`, and in that `votes.known` |
//!
//! An edition holds only the recent changes. The other entries are in a *base* that many editions share, and that a
//! node fetches separately if it lacks it.
//!
//! There are three rare cases:
//!
//! - A *fence* in a bucket's entry keeps writes out while its mode or N changes. A member confirms such an edition only
//!   once the client writes that began earlier have ended, so that none slips past the fence.
//! - Voters that were restored from old disks can decide an edition that lacks earlier changes, such as the revocation
//!   of a token or a bucket's new mode. A node that has those changes keeps them in force as *amendments* on top of the
//!   edition, and proposes them again (G25).
//! - A cluster below `ClusterVersion::CATALOGUE` has no catalogue, and gossips the same entries in the *registry*.
//!   After the upgrade the catalogue imports them, and is then *complete*.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_gossip::Message;
use rondo_gossip::catalogue::{
    Catalogue, CatalogueRequest, CatalogueResponse, ClusterSituation, Edit, Edited, Edition, Entries, FullEdition,
    Writes,
};
use rondo_gossip::decisions::{self, AcceptorState, Decided};
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, Epoch, Liveness, NodeId, Topology};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::EarlierWrites;
use tokio::sync::oneshot;

use super::durable::{self, DurableState, HasDurableState, Save, response_if_stored};
use super::member::Member;
use super::task::random_id;
use super::topology::initial_topology;
use super::{Membership, MembershipEvent};
use crate::catalogue::amendments::{self, Amendments};
use crate::catalogue::buckets::is_linearizable;
use crate::catalogue::error::BucketError;
use crate::membership::files::StoredCatalogue;

/// Time limit for an edit. Only an edit of the registry can take so long, on a disk that hangs.
const EDIT_MAX: Duration = Duration::from_secs(13);
/// Interval at which a node proposes its amendments.
const AMEND_INTERVAL: Duration = Duration::from_secs(2);

/// Computes an edit from the current entries. `Writes` holds its *changes*: the entries to set or remove. It is
/// unrelated to `durable::Writes`, which saves files, and to the clients' writes of keys.
type Apply = Box<dyn FnMut(&dyn Entries) -> Writes + Send>;

/// An edit for which a client waits.
pub(super) struct PendingEdit {
    apply: Apply,
    /// Receives the members that have the edit in force.
    pub(super) reply: oneshot::Sender<Result<BTreeSet<NodeId>, BucketError>>,
}

impl Edit for PendingEdit {
    fn apply(&mut self, entries: &dyn Entries) -> Writes {
        (self.apply)(entries)
    }

    fn finish(self: Box<Self>, result: Edited) {
        // The client may be gone.
        let _ = self.reply.send(result.map_err(BucketError::Undecided));
    }
}

impl Membership {
    /// Changes entries of the catalogue.
    ///
    /// `edit` reads the current entries and fills in its changes (`Writes`). It may be called several times. Returns
    /// the result of the call whose changes were decided, and the members that have them in force.
    pub(crate) async fn edit<T: Send + 'static>(
        &self,
        edit: impl Fn(&dyn Entries, &mut Writes) -> Result<T, BucketError> + Send + 'static,
    ) -> Result<(T, BTreeSet<NodeId>), BucketError> {
        // The task only sees the changes. The result of each call is left here, replacing the previous one.
        let last_result = Arc::new(Mutex::new(None));
        let result_slot = last_result.clone();
        let apply = Box::new(move |entries: &dyn Entries| {
            let mut writes = Writes::new();
            *result_slot.lock() = Some(edit(entries, &mut writes));
            writes
        });

        let (reply, response) = oneshot::channel();
        let _ = self.events.send(MembershipEvent::Edit(PendingEdit { apply, reply }));
        let confirmed = match tokio::time::timeout(EDIT_MAX, response).await {
            Ok(Ok(decided)) => decided?,
            Ok(Err(_closed)) => return Err(BucketError::Storage("shutting down".into())),
            Err(_elapsed) => return Err(BucketError::Slow(EDIT_MAX)),
        };

        let result = last_result.lock().take().expect("invariant: an edit that has succeeded was applied");
        Ok((result?, confirmed))
    }
}

/// This node's part in the chain of decisions on the catalogue.
pub(super) struct CatalogueChain {
    /// The state machine. Its `state().known` is the latest decided edition, which may not be on disk yet.
    pub(super) machine: Catalogue,
    /// Tracks the saving of the machine's state to disk. Its `durable` is the saved state, which is also the one in
    /// force.
    writes: durable::Writes<StoredCatalogue, Member>,
    /// The epoch of the edition whose token revocations are in force. It can be ahead of the disk.
    revocations_epoch: Epoch,
    /// Marks the clients' writes of keys that were under way when the edition came into force. They may not have seen
    /// its fences. `None` if no bucket has a fence.
    writes_before_fences: Option<EarlierWrites>,
    /// When the amendments may be proposed again.
    next_amendment: Duration,
}

impl CatalogueChain {
    fn in_force(&self) -> Option<&Edition> {
        self.writes.durable.as_ref().map(|durable| &durable.votes.known)
    }

    /// Whether the catalogue has replaced the registry on this node.
    pub(super) fn is_complete(&self) -> bool {
        self.in_force().is_some_and(Edition::is_complete)
    }

    /// Whether the latest edition that this node has heard of is in force. It is not while its base is being fetched.
    pub(super) fn is_up_to_date(&self) -> bool {
        let latest = self.machine.state().known.epoch();
        !self.machine.is_fetching() && self.in_force().map(Edition::epoch) == Some(latest)
    }

    /// Whether the edition in force has taken over the voters of this topology, or of a later one. The catalogue has
    /// its own list of voters, which follows that of the topology.
    pub(super) fn has_followed(&self, topology: &Topology) -> bool {
        self.in_force().is_some_and(|edition| edition.knows_topology(topology))
    }

    /// Computes the amendments to the latest edition: the token revocations and bucket modes in force that it lacks and
    /// must not undo (G25). There are none unless voters were restored from old disks.
    fn amendments(&self) -> Amendments {
        if mutant("amends no catalogue") {
            return Amendments::new();
        }

        let Some(durable) = &self.writes.durable else { return Amendments::new() };
        if !self.is_complete() {
            return Amendments::new();
        }

        // The usual case: the latest edition was built on the one in force, and that one needed no amendments.
        if durable.amendments.is_empty() && self.machine.state().known.descends_from(&durable.votes.known) {
            return Amendments::new();
        }
        // `entries()` is what is in force, with its amendments. `table()` has the entries of the latest edition.
        amendments::between(&durable.entries(), &self.machine.table()).into_iter().collect()
    }

    /// Proposes the amendments in force, if there are any, as an edit for which no client waits.
    fn propose_amendments(&mut self, now: Duration) {
        let Some(durable) = &self.writes.durable else { return };
        if durable.amendments.is_empty() || now < self.next_amendment {
            return;
        }

        let durable = durable.clone();
        tracing::warn!(
            entries = durable.amendments.len(),
            "the voters have lost bucket modes or token revocations: proposing them again"
        );
        reached("amendments proposed");

        let apply = Box::new(move |entries: &dyn Entries| {
            amendments::between(&durable.entries(), entries).into_iter().take(amendments::PROPOSED_MAX).collect()
        });
        let (reply, _) = oneshot::channel();
        self.machine.edit(Box::new(PendingEdit { apply, reply }), now);
        self.next_amendment = now + AMEND_INTERVAL;
    }
}

impl Member {
    /// Begins to take part in the decisions, once the cluster version allows it. `stored` is the catalogue in the data
    /// directory, if there is one.
    pub(super) fn begin_catalogue(&mut self, stored: Option<StoredCatalogue>) {
        if mutant("gossips the catalogue") {
            return;
        }

        // `self.chain` is about the topology, not the catalogue. The cluster version comes from the topology on disk,
        // or from the one in use if none is saved yet.
        let version = self.chain.durable().unwrap_or(&self.chain.in_force).cluster_version();
        let is_too_early = version < ClusterVersion::CATALOGUE && stored.is_none();
        if is_too_early || self.catalogue.is_some() {
            return;
        }

        let StoredCatalogue { votes, base, .. } = stored.clone().unwrap_or_else(|| self.empty_catalogue());
        self.catalogue = Some(CatalogueChain {
            machine: Catalogue::new(self.task.this.id, votes, base, is_linearizable, random_id() as u64),
            writes: durable::Writes::new(stored),
            revocations_epoch: Epoch(0),
            writes_before_fences: None,
            next_amendment: Duration::ZERO,
        });

        // `None` says that no edition was in force before. `self.store::<T>()` has nothing to do with the key-value
        // store: it begins to save the state `T` to its files if that has changed, and does not wait.
        self.put_catalogue_in_force(None);
        self.store::<StoredCatalogue>();
    }

    /// The catalogue with which every node begins: the first edition, without entries.
    fn empty_catalogue(&self) -> StoredCatalogue {
        let first_edition = Edition::first(&initial_topology(&self.bootstrap_record));

        // `lacks_votes` keeps a node from voting if its disk is an old copy, and may have forgotten votes. Such a copy
        // may date from before the node's first vote on the catalogue, so an empty catalogue inherits the flag.
        let lacks_votes = self.chain.decisions.state().lacks_votes;
        let votes = AcceptorState { lacks_votes, ..AcceptorState::new(first_edition) };
        StoredCatalogue { votes, base: Arc::new(FullEdition::default()), amendments: Amendments::new() }
    }

    /// Whether this node has joined an existing cluster, and still has only its own empty catalogue. Until it has a
    /// member's catalogue, it must neither serve requests nor pass its own on (G27).
    pub(super) fn lacks_catalogue(&self) -> bool {
        // `has_prepared` is false only if this node has never served: it is set, durably, just before the first time. A
        // node that has served must have had the catalogue.
        if self.task.transfers.has_prepared() {
            return false;
        }

        let is_initial_member = self.bootstrap_record.members.iter().any(|member| member.id == self.task.this.id);
        if is_initial_member {
            return false;
        }

        let Some(catalogue) = &self.catalogue else { return false };
        // `has_learnt` is true once another member has said which edition it has, and this node has that one or a later
        // one.
        !catalogue.machine.has_learnt() || !catalogue.is_up_to_date()
    }

    /// Takes the edit of a client. In a cluster that has no catalogue yet, it goes to the registry.
    pub(super) fn edit(&mut self, edit: PendingEdit) {
        let Some(catalogue) = &mut self.catalogue else {
            self.edit_registry(edit);
            return;
        };

        catalogue.machine.edit(Box::new(edit), self.task.now());
        self.tick_catalogue();
    }

    /// Proposes what is due, sends requests, and stores what was learnt. Must be called often.
    pub(super) fn tick_catalogue(&mut self) {
        let this = self.task.this.id;
        let topology = self.chain.decisions.known();
        // Rare: this node is *forgotten* if the topology lacks it only because the voters were restored from disks that
        // are older than its join.
        let is_forgotten = self.is_forgotten();
        let silent = self.silent_members_during_edits(topology);
        // This is the round trip to the farthest member.
        let distance = self.gossip.distances().values().copied().max().unwrap_or_default();
        let down = self.down_members(topology);
        let mut situation = ClusterSituation { topology, down, silent, distance, is_serving: self.serving };

        let Some(catalogue) = &mut self.catalogue else { return };

        // After a failed save, this node pauses its saves. It cannot store a vote meanwhile, and so counts as down.
        if self.task.now() < catalogue.writes.paused_until {
            situation.down.insert(this);
        }

        // A member or a forgotten node proposes its amendments. A member that the cluster has given up (`Lost`) must
        // not. Lost members may have gone on deciding among themselves, and would bring back entries that do not count.
        let is_member = topology.member(this).is_some_and(|member| member.role != Role::Lost);
        let may_amend = self.serving && (is_member || is_forgotten);
        // If the edition comes from a later topology than this node's (`is_ahead_of`), this node may be lost without
        // knowing it yet, so it waits.
        if may_amend && !catalogue.machine.state().known.is_ahead_of(topology) {
            catalogue.propose_amendments(self.task.now());
        }

        let requests = catalogue.machine.tick(&situation, self.task.now());

        // Revoke the tokens that the latest edition lacks, without waiting for the disk.
        let latest = &catalogue.machine.state().known;
        if latest.is_complete() && catalogue.revocations_epoch != latest.epoch() {
            catalogue.revocations_epoch = latest.epoch();
            self.task.access.revoke_missing(&catalogue.machine.table());
        }

        for (to, request) in requests {
            self.send_catalogue_request(to, request);
        }
        self.store::<StoredCatalogue>();
    }

    /// The members that are suspect or down. The state machine needs them only while it has edits, so the set is empty
    /// otherwise.
    fn silent_members_during_edits(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let has_edits = self.catalogue.as_ref().is_some_and(|catalogue| catalogue.machine.has_edits());
        if !has_edits {
            return BTreeSet::new();
        }

        let members = topology.members().iter().map(|member| member.id);
        members.filter(|&member| self.liveness(member) != Liveness::Up).collect()
    }

    /// Sends a request to a member. A request to this node itself is handled like any other, without the network.
    fn send_catalogue_request(&mut self, to: NodeId, request: CatalogueRequest) {
        if to != self.task.this.id {
            self.call_member(to, Message::Catalogue(Box::new(request)));
            return;
        }

        let sent = request.clone();
        self.answer_catalogue(to, request, move |member, response| member.on_catalogue_response(to, &sent, response));
    }

    /// Handles a request about the catalogue, and passes the response to `respond`.
    ///
    /// A vote is durable before it is sent. This node confirms that it has learnt an edition only once the edition is
    /// in force, and no client write that its fences would refuse is still under way.
    pub(super) fn answer_catalogue(
        &mut self,
        from: NodeId,
        request: CatalogueRequest,
        respond: impl FnOnce(&mut Self, Message) + Send + 'static,
    ) {
        // A new node must not pass off its own empty catalogue as the cluster's (G27).
        let asks_for_edition = matches!(request, CatalogueRequest::Decision(decisions::DecisionRequest::Ask));
        let would_mislead = asks_for_edition && self.lacks_catalogue();
        let catalogue = match &mut self.catalogue {
            Some(catalogue) if !would_mislead => catalogue,
            _ => return respond(self, Message::Declined("this node does not know of a catalogue yet".into())),
        };

        // A request that only reads gets its response at once. A vote, or a decided edition (`Learn`), is stored first.
        let only_reads = asks_for_edition || !matches!(request, CatalogueRequest::Decision(_));
        let announces_edition = matches!(request, CatalogueRequest::Decision(decisions::DecisionRequest::Learn(_)));
        // The machine gets this node's registry because a request may ask for it, to import its entries.
        let response = catalogue.machine.handle(from, request, self.registry.newest(), self.task.now());
        let response = Message::CatalogueAnswer(Box::new(response));
        if only_reads {
            return respond(self, response);
        }

        // The callback runs once the machine's present state is on disk, or saving it has failed. `written` says which.
        self.once_durable::<StoredCatalogue>(move |member, written| {
            if announces_edition && member.has_writes_before_fences() {
                // Rare: a client write that began before a fence is still under way, and could slip past it.
                // `Abstained` withholds the confirmation, and makes the sender repeat its request.
                let abstained = CatalogueResponse::Decision(decisions::DecisionResponse::Abstained);
                respond(member, Message::CatalogueAnswer(Box::new(abstained)));
            } else {
                respond(member, response_if_stored(response, written));
            }
        });
    }

    /// Whether client writes that began before the buckets' fences came into force are still under way. A *fence* keeps
    /// writes out of a bucket while its mode or N changes.
    fn has_writes_before_fences(&self) -> bool {
        let earlier = self.catalogue.as_ref().and_then(|catalogue| catalogue.writes_before_fences);
        earlier.is_some_and(|earlier| !self.task.store.are_done(earlier))
    }

    /// Takes a member's response to a request about the catalogue.
    pub(super) fn on_catalogue_response(&mut self, from: NodeId, request: &CatalogueRequest, response: Message) {
        let Some(catalogue) = &mut self.catalogue else { return };
        let Message::CatalogueAnswer(response) = response else { return };

        catalogue.machine.reply(from, request, *response, self.task.now());
        self.tick_catalogue();
    }

    /// Makes the rest of the node use the catalogue that is on disk. `before` is the edition that was in force so far.
    /// With it, only the buckets that have changed need an update.
    fn put_catalogue_in_force(&mut self, before: Option<Edition>) {
        let Some(catalogue) = &mut self.catalogue else { return };
        let Some(durable) = &catalogue.writes.durable else { return };

        // The registry stays in force until the catalogue has imported its entries.
        if !catalogue.is_complete() {
            return;
        }

        let entries = durable.entries();
        let changed_names = before.and_then(|before| durable.votes.known.changed_since(&before));
        // `adopt_changed_entries` updates only the named buckets, whereas `adopt_entries` replaces all entries in use.
        match changed_names {
            Some(names) => self.task.buckets.adopt_changed_entries(&entries, &names, &self.task.store),
            None => self.task.buckets.adopt_entries(&entries, &self.task.store),
        }
        // The access tokens take effect here, and gossip tells the peers which edition this node has.
        self.task.access.take(&entries, &catalogue.machine.table());
        self.gossip.set_catalogue(durable.votes.known.epoch());

        let has_fences = !self.task.buckets.fences().is_empty();
        catalogue.writes_before_fences = if has_fences { Some(self.task.store.earlier_writes()) } else { None };

        // This empties the registry, so that its tokens can never become valid again.
        self.end_registry();
    }
}

// `Member::store` calls `unsaved`, and runs the closure that it returns on the file thread. Once the files are written,
// it sets `writes.durable` to the new state, and calls `on_stored` with the old one.
impl DurableState<Member> for StoredCatalogue {
    const NAME: &str = "bucket properties, tokens and this node's votes on them";

    fn writes(member: &mut Member) -> &mut durable::Writes<Self, Member> {
        &mut member.catalogue.as_mut().expect("invariant: only a catalogue that has begun is stored").writes
    }

    fn unsaved(member: &mut Member) -> Option<Save<Self>> {
        let catalogue = member.catalogue.as_ref()?;
        let on_disk = catalogue.writes.durable.as_ref();
        if on_disk.is_some_and(|on_disk| on_disk.votes == *catalogue.machine.state()) {
            return None;
        }

        let state = Self {
            votes: catalogue.machine.state().clone(),
            base: catalogue.machine.base().clone(),
            amendments: catalogue.amendments(),
        };

        // The amendments and the base have their own files, which are written only when they change.
        let has_new_amendments = on_disk.is_some_and(|on_disk| on_disk.amendments != state.amendments);
        let has_new_base = match on_disk {
            Some(on_disk) => !Arc::ptr_eq(&on_disk.base, &state.base),
            None => *state.base != FullEdition::default(),
        };

        Some(Box::new(move |files| {
            if has_new_amendments {
                files.save_amendments(&state.amendments)?;
            }
            if has_new_base {
                files.save_catalogue_base(&state)?;
            }
            files.save_catalogue_votes(&state)?;
            Ok(state)
        }))
    }

    fn on_stored(member: &mut Member, before: Option<Self>) {
        // If there were amendments, the previous edition alone does not describe what was in force. `None` then makes
        // all entries be replaced, instead of only the changed ones.
        let edition_before = match before {
            Some(before) if before.amendments.is_empty() => Some(before.votes.known),
            _ => None,
        };

        let edition_now = member.catalogue.as_ref().and_then(CatalogueChain::in_force);
        if edition_now != edition_before.as_ref() {
            member.put_catalogue_in_force(edition_before.filter(Edition::is_complete));
        }
    }
}
