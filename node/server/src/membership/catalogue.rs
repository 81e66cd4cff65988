//! Drives the decisions about bucket properties and access tokens (`gossip/src/consensus/catalogue.rs`). An edition is durable here
//! before it is in force. Only the revocation of a token takes effect at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_gossip::Message;
use rondo_gossip::catalogue::{Answer, Base, Catalogue, Edit, Edited, Edition, Entries, Request, Situation, Writes};
use rondo_gossip::decisions::{self, AcceptorState, Decided};
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, Epoch, Liveness, NodeId, Topology};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::EarlierWrites;
use tokio::sync::oneshot;

use super::durable::{self, Durable, HasDurableState, Save};
use super::member::Member;
use super::task::random_id;
use super::{Membership, MembershipEvent};
use crate::catalogue::amendments::{self, Amendments};
use crate::catalogue::buckets::is_linearizable;
use crate::catalogue::error::BucketError;
use crate::membership::files::StoredCatalogue;

/// Time limit for an edit. Only an edit of the registry can take so long, on a disk that hangs.
const EDIT_MAX: Duration = Duration::from_secs(13);
/// Interval at which a node proposes its amendments.
const AMEND_INTERVAL: Duration = Duration::from_secs(2);

type Apply = Box<dyn FnMut(&dyn Entries) -> Writes + Send>;

/// An edit for which a client waits.
pub(super) struct PendingEdit {
    apply: Apply,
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
    /// Changes entries of the catalogue. `edit` may be called several times. Returns the result of the call that was decided,
    /// and the members that have its writes in force.
    pub(crate) async fn edit<T: Send + 'static>(
        &self,
        edit: impl Fn(&dyn Entries, &mut Writes) -> Result<T, BucketError> + Send + 'static,
    ) -> Result<(T, BTreeSet<NodeId>), BucketError> {
        let (result, (reply, answer)) = (Arc::new(Mutex::new(None)), oneshot::channel());
        let last = result.clone();
        let apply = Box::new(move |entries: &dyn Entries| {
            let mut writes = Writes::new();
            *last.lock() = Some(edit(entries, &mut writes));
            writes
        });
        let _ = self.events.send(MembershipEvent::Edit(PendingEdit { apply, reply }));
        let answer = tokio::time::timeout(EDIT_MAX, answer).await.map_err(|_| BucketError::Slow(EDIT_MAX))?;
        let confirmed = answer.map_err(|_| BucketError::Storage("shutting down".into()))??;
        let result = result.lock().take().expect("invariant: an edit that has succeeded was applied");
        Ok((result?, confirmed))
    }
}

/// This node's part in the decisions about the catalogue.
pub(super) struct CatalogueChain {
    pub(super) machine: Catalogue,
    /// What is on disk is in force.
    writes: durable::Writes<StoredCatalogue, Member>,
    /// The edition whose revocations are in force.
    revoked: Epoch,
    /// The writes that began before the fences of the buckets were in force.
    before_fences: Option<EarlierWrites>,
    next_amendment: Duration,
}

impl CatalogueChain {
    fn in_force(&self) -> Option<&Edition> {
        self.writes.durable.as_ref().map(|durable| &durable.votes.known)
    }

    /// Whether the latest edition that this node has heard of is in force.
    pub(super) fn is_up_to_date(&self) -> bool {
        !self.machine.is_fetching() && self.in_force().map(Edition::epoch) == Some(self.machine.state().known.epoch())
    }

    /// Whether the edition in force has its voters from this topology, or from a later one.
    pub(super) fn has_followed(&self, topology: &Topology) -> bool {
        self.in_force().is_some_and(|edition| edition.has_followed(topology))
    }

    /// What the latest edition lacks of the entries in force (G25).
    fn amendments(&self) -> Amendments {
        let Some(durable) = self.writes.durable.as_ref().filter(|_| self.is_complete()) else {
            return Amendments::new();
        };
        let follows = durable.amendments.is_empty() && self.machine.state().known.follows(&durable.votes.known);
        if follows || mutant("amends no catalogue") {
            return Amendments::new();
        }
        amendments::between(&durable.entries(), &self.machine.table()).into_iter().collect()
    }

    fn propose_amendments(&mut self, now: Duration) {
        let is_due = |durable: &&StoredCatalogue| !durable.amendments.is_empty() && now >= self.next_amendment;
        let Some(durable) = self.writes.durable.as_ref().filter(is_due).cloned() else { return };
        tracing::warn!(
            entries = durable.amendments.len(),
            "the voters have lost bucket modes or token revocations: proposing them again"
        );
        reached("amendments proposed");
        let apply = Box::new(move |entries: &dyn Entries| {
            amendments::between(&durable.entries(), entries).into_iter().take(amendments::PROPOSED_MAX).collect()
        });
        self.machine.edit(Box::new(PendingEdit { apply, reply: oneshot::channel().0 }), now);
        self.next_amendment = now + AMEND_INTERVAL;
    }

    /// Whether the catalogue has replaced the registry on this node.
    pub(super) fn is_complete(&self) -> bool {
        self.in_force().is_some_and(Edition::is_complete)
    }
}

impl Member {
    /// Begins to take part in the decisions, once the cluster version allows it. `durable`: what the data directory has.
    pub(super) fn begin_catalogue(&mut self, durable: Option<StoredCatalogue>) {
        let version = self.chain.durable().unwrap_or(&self.chain.in_force).cluster_version();
        let is_early = version < ClusterVersion::CATALOGUE && durable.is_none();
        if is_early || self.catalogue.is_some() || mutant("gossips the catalogue") {
            return;
        }
        let StoredCatalogue { votes, base, .. } = durable.clone().unwrap_or_else(|| {
            let bootstrapped = self
                .bootstrap_record
                .topology()
                .expect("invariant: no node accepts a founding without a valid topology");
            // An old copy of the disk may be from before the first vote.
            let lacks_votes = self.chain.decisions.state().lacks_votes;
            let votes = AcceptorState { lacks_votes, ..AcceptorState::new(Edition::first(&bootstrapped)) };
            StoredCatalogue { votes, base: Arc::new(Base::default()), amendments: Amendments::new() }
        });
        self.catalogue = Some(CatalogueChain {
            machine: Catalogue::new(self.task.this.id, votes, base, is_linearizable, random_id() as u64),
            writes: durable::Writes::new(durable),
            revoked: Epoch(0),
            before_fences: None,
            next_amendment: Duration::ZERO,
        });
        self.put_catalogue_in_force(None);
        self.store::<StoredCatalogue>();
    }

    /// Whether this node has joined the cluster, and has yet to get the catalogue for the first time (G27). Its own is empty.
    pub(super) fn lacks_catalogue(&self) -> bool {
        let is_initial_member =
            || self.bootstrap_record.members.iter().any(|initial_member| initial_member.id == self.task.this.id);
        let has_learnt = |catalogue: &CatalogueChain| catalogue.machine.has_learnt() && catalogue.is_up_to_date();
        !(self.task.transfers.has_prepared() || is_initial_member() || self.catalogue.as_ref().is_none_or(has_learnt))
    }

    /// Takes the edit of a client.
    pub(super) fn edit(&mut self, edit: PendingEdit) {
        let Some(catalogue) = &mut self.catalogue else { return self.edit_registry(edit) };
        catalogue.machine.edit(Box::new(edit), self.task.now());
        self.tick_catalogue();
    }

    /// Proposes what is due, sends requests, and stores what was learnt. Must be called often.
    pub(super) fn tick_catalogue(&mut self) {
        let (topology, is_forgotten) = (self.chain.decisions.known(), self.is_forgotten());
        let has_edits = self.catalogue.as_ref().is_some_and(|catalogue| catalogue.machine.has_edits());
        let members = topology.members().iter().map(|member| member.id).filter(|_| has_edits);
        let silent = members.filter(|&member| self.liveness(member) != Liveness::Up).collect();
        let distance = self.gossip.distances().values().copied().max().unwrap_or_default();
        let mut situation =
            Situation { topology, down: self.down_members(topology), silent, distance, is_serving: self.serving };
        let Some(catalogue) = &mut self.catalogue else { return };
        // With a disk that fails, this node cannot vote.
        situation.down.extend((self.task.now() < catalogue.writes.paused_until).then_some(self.task.this.id));
        // Members that were given up may have gone on by themselves. Their branch does not count.
        let is_member = topology.member(self.task.this.id).is_some_and(|member| member.role != Role::Lost);
        if self.serving && (is_member || is_forgotten) && !catalogue.machine.state().known.is_ahead_of(topology) {
            catalogue.propose_amendments(self.task.now());
        }
        let requests = catalogue.machine.tick(&situation, self.task.now());
        let known = &catalogue.machine.state().known;
        if known.is_complete() && std::mem::replace(&mut catalogue.revoked, known.epoch()) != known.epoch() {
            self.task.access.revoke_missing(&catalogue.machine.table());
        }
        requests.into_iter().for_each(|(to, request)| self.ask_about_catalogue(to, request));
        self.store::<StoredCatalogue>();
    }

    fn ask_about_catalogue(&mut self, to: NodeId, request: Request) {
        if to != self.task.this.id {
            return self.call_member(to, Message::Catalogue(Box::new(request)));
        }
        let asked = request.clone();
        self.answer_catalogue(to, request, move |member, answer| member.on_catalogue_answer(to, &asked, answer));
    }

    /// Answers a request. A vote is durable first. An edition counts as learnt once it is in force, and no write that its
    /// fences refuse is under way.
    pub(super) fn answer_catalogue(
        &mut self,
        from: NodeId,
        request: Request,
        then: impl FnOnce(&mut Self, Message) + Send + 'static,
    ) {
        let would_mislead = matches!(request, Request::Decision(decisions::Request::Ask)) && self.lacks_catalogue();
        let Some(catalogue) = self.catalogue.as_mut().filter(|_| !would_mislead) else {
            return then(self, Message::Declined("this node does not know of a catalogue yet".into()));
        };
        let only_reads = !matches!(&request, Request::Decision(asked) if *asked != decisions::Request::Ask);
        let is_told = matches!(request, Request::Decision(decisions::Request::Learn(_)));
        let answer = catalogue.machine.handle(from, request, self.properties.newest(), self.task.now());
        let answer = Message::CatalogueAnswer(Box::new(answer));
        if only_reads {
            return then(self, answer);
        }
        self.once_durable::<StoredCatalogue>(move |member, written| {
            let earlier = member.catalogue.as_ref().and_then(|catalogue| catalogue.before_fences).filter(|_| is_told);
            match earlier.is_none_or(|earlier| member.task.store.are_done(earlier)) {
                true => then(member, written.map_or_else(Message::Declined, |()| answer)),
                false => {
                    then(member, Message::CatalogueAnswer(Box::new(Answer::Decision(decisions::Answer::Abstained))))
                }
            }
        });
    }

    /// Takes the answer to a request.
    pub(super) fn on_catalogue_answer(&mut self, from: NodeId, request: &Request, answer: Message) {
        let (Some(catalogue), Message::CatalogueAnswer(answer)) = (&mut self.catalogue, answer) else { return };
        catalogue.machine.reply(from, request, *answer, self.task.now());
        self.tick_catalogue();
    }

    /// `before`: the edition that is in force until now.
    fn put_catalogue_in_force(&mut self, before: Option<Edition>) {
        let Some(catalogue) = self.catalogue.as_mut().filter(|catalogue| catalogue.is_complete()) else { return };
        let Some(durable) = &catalogue.writes.durable else { return };
        let table = durable.entries();
        match before.and_then(|before| durable.votes.known.changed_since(&before)) {
            Some(names) => self.task.buckets.change(&table, &names, &self.task.store),
            None => self.task.buckets.take(&table, &self.task.store),
        }
        self.task.access.take(&table);
        self.gossip.set_catalogue(durable.votes.known.epoch());
        catalogue.before_fences = (!self.task.buckets.fences().is_empty()).then(|| self.task.store.earlier_writes());
        self.end_registry();
    }
}

impl Durable<Member> for StoredCatalogue {
    const NAME: &str = "bucket properties, tokens and this node's votes on them";

    fn writes(member: &mut Member) -> &mut durable::Writes<Self, Member> {
        &mut member.catalogue.as_mut().expect("invariant: only a catalogue that has begun is stored").writes
    }

    fn unsaved(member: &mut Member) -> Option<Save<Self>> {
        let catalogue @ CatalogueChain { machine, writes, .. } = member.catalogue.as_ref()?;
        if writes.durable.as_ref().is_some_and(|durable| durable.votes == *machine.state()) {
            return None;
        }
        let state =
            Self { votes: machine.state().clone(), base: machine.base().clone(), amendments: catalogue.amendments() };
        let has_amendments = writes.durable.as_ref().is_none_or(|durable| durable.amendments == state.amendments);
        let is_first_base = || *state.base == Base::default();
        let has_base =
            writes.durable.as_ref().map_or_else(is_first_base, |durable| Arc::ptr_eq(&durable.base, &state.base));
        Some(Box::new(move |files| {
            if !has_amendments {
                files.save_amendments(&state.amendments)?;
            }
            if !has_base {
                files.save_catalogue_base(&state)?;
            }
            files.save_catalogue_votes(&state).map(|()| state)
        }))
    }

    fn on_stored(member: &mut Member, before: Option<Self>) {
        let before = before.filter(|before| before.amendments.is_empty()).map(|before| before.votes.known);
        if member.catalogue.as_ref().and_then(CatalogueChain::in_force) != before.as_ref() {
            member.put_catalogue_in_force(before.filter(Edition::is_complete));
        }
    }
}
