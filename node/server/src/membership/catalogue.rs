//! Drives the decisions about bucket properties and access tokens (`gossip/src/catalogue.rs`). An edition is durable here
//! before it is in force. Only the revocation of a token takes effect at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_gossip::Message;
use rondo_gossip::catalogue::{Answer, Base, Catalogue, Edit, Edited, Edition, Entries, Request, Situation, Writes};
use rondo_gossip::decisions::{self, AcceptorState, Decided};
use rondo_ring::{ClusterVersion, Epoch, Liveness, NodeId};
use rondo_simulation::mutant;
use rondo_storage::store::EarlierWrites;
use tokio::sync::oneshot;

use super::task::{Task, random_id};
use super::{Membership, MembershipEvent};
use crate::BucketError;
use crate::catalogue::buckets::is_linearizable;
use crate::lifecycle::files::StoredCatalogue;

/// Time limit for an edit. Only an edit of the registry can take so long, on a disk that hangs.
const EDIT_MAX: Duration = Duration::from_secs(13);
/// Maximum number of answers that wait for the disk. Further requests are declined.
const WAITING_MAX: usize = 256;
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

type Then = Box<dyn FnOnce(&mut Task, Result<(), String>) + Send>;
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

/// This node's part in the decisions about the catalogue. One write is in progress at a time.
pub(super) struct CatalogueChain {
    pub(super) machine: Catalogue,
    /// What is on disk, and in force. `None` before the first write.
    durable: Option<StoredCatalogue>,
    is_writing: bool,
    /// What waits for the next write.
    waiting: Vec<Then>,
    next_attempt: Duration,
    /// The edition whose revocations are in force.
    revoked: Epoch,
    /// The writes that began before the fences of the buckets were in force.
    before_fences: Option<EarlierWrites>,
}

impl CatalogueChain {
    fn in_force(&self) -> Option<&Edition> {
        self.durable.as_ref().map(|durable| &durable.votes.known)
    }

    /// Whether the latest edition that this node has heard of is in force.
    pub(super) fn is_up_to_date(&self) -> bool {
        !self.machine.is_fetching() && self.in_force().map(Edition::epoch) == Some(self.machine.state().known.epoch())
    }

    /// Whether the catalogue has replaced the registry on this node.
    pub(super) fn is_complete(&self) -> bool {
        self.in_force().is_some_and(Edition::is_complete)
    }

    fn is_durable(&self) -> bool {
        !self.is_writing && self.durable.as_ref().is_some_and(|durable| durable.votes == *self.machine.state())
    }
}

impl Task {
    /// Begins to take part in the decisions, once the cluster version allows it.
    pub(super) fn begin_catalogue(&mut self) {
        let (None, Some(chain), Some(founding)) = (&self.catalogue, &self.chain, &self.founding) else { return };
        let version = chain.durable().unwrap_or(&chain.in_force).cluster_version();
        if version < ClusterVersion::CATALOGUE && self.stored_catalogue.is_none() || mutant("gossips the catalogue") {
            return;
        }
        let durable = self.stored_catalogue.take();
        let StoredCatalogue { votes, base } = durable.clone().unwrap_or_else(|| {
            let founded = founding.topology().expect("invariant: no node accepts a founding without a valid topology");
            // An old copy of the disk may be from before the first vote.
            let lacks_votes = chain.decisions.state().lacks_votes;
            let votes = AcceptorState { lacks_votes, ..AcceptorState::new(Edition::first(&founded)) };
            StoredCatalogue { votes, base: Arc::new(Base::default()) }
        });
        self.catalogue = Some(CatalogueChain {
            machine: Catalogue::new(self.this.id, votes, base, is_linearizable, random_id() as u64),
            durable,
            is_writing: false,
            waiting: Vec::new(),
            next_attempt: Duration::ZERO,
            revoked: Epoch(0),
            before_fences: None,
        });
        self.put_catalogue_in_force(None);
        self.store_catalogue();
    }

    /// Takes the edit of a client.
    pub(super) fn edit(&mut self, edit: PendingEdit) {
        let Some(catalogue) = &mut self.catalogue else { return self.edit_registry(edit) };
        catalogue.machine.edit(Box::new(edit), self.clock.now());
        self.tick_catalogue();
    }

    /// Proposes what is due, sends requests, and stores what was learnt. Must be called often.
    pub(super) fn tick_catalogue(&mut self) {
        let Some(topology) = self.chain.as_ref().map(|chain| chain.decisions.known()) else { return };
        let has_edits = self.catalogue.as_ref().is_some_and(|catalogue| catalogue.machine.has_edits());
        let members = topology.members().iter().map(|member| member.id).filter(|_| has_edits);
        let silent = members.filter(|&member| self.liveness(member) != Liveness::Up).collect();
        let mut situation = Situation { topology, down: self.down_members(topology), silent, is_serving: self.serving };
        let Some(catalogue) = &mut self.catalogue else { return };
        // With a disk that fails, this node cannot vote.
        situation.down.extend((self.clock.now() < catalogue.next_attempt).then_some(self.this.id));
        let requests = catalogue.machine.tick(&situation, self.clock.now());
        let known = &catalogue.machine.state().known;
        if known.is_complete() && std::mem::replace(&mut catalogue.revoked, known.epoch()) != known.epoch() {
            self.access.revoke_missing(&catalogue.machine.table());
        }
        requests.into_iter().for_each(|(to, request)| self.ask_about_catalogue(to, request));
        self.store_catalogue();
    }

    fn ask_about_catalogue(&mut self, to: NodeId, request: Request) {
        if to != self.this.id {
            return self.call_member(to, Message::Catalogue(Box::new(request)));
        }
        let asked = request.clone();
        self.answer_catalogue(to, request, move |task, answer| task.on_catalogue_answer(to, &asked, answer));
    }

    /// Answers a request. A vote is durable first. An edition counts as learnt once it is in force, and no write that its
    /// fences refuse is under way.
    pub(super) fn answer_catalogue(
        &mut self,
        from: NodeId,
        request: Request,
        then: impl FnOnce(&mut Self, Message) + Send + 'static,
    ) {
        let Some(catalogue) = &mut self.catalogue else {
            return then(self, Message::Declined("this node does not know of a catalogue yet".into()));
        };
        let only_reads = !matches!(&request, Request::Decision(asked) if *asked != decisions::Request::Ask);
        let is_told = matches!(request, Request::Decision(decisions::Request::Learn(_)));
        let answer = catalogue.machine.handle(from, request, self.properties.newest(), self.clock.now());
        let answer = Message::CatalogueAnswer(Box::new(answer));
        if only_reads {
            return then(self, answer);
        }
        self.once_catalogue_is_durable(move |task, written| {
            let earlier = task.catalogue.as_ref().and_then(|catalogue| catalogue.before_fences).filter(|_| is_told);
            match earlier.is_none_or(|earlier| task.store.are_done(earlier)) {
                true => then(task, written.map_or_else(Message::Declined, |()| answer)),
                false => then(task, Message::CatalogueAnswer(Box::new(Answer::Decision(decisions::Answer::Abstained)))),
            }
        });
    }

    /// Takes the answer to a request.
    pub(super) fn on_catalogue_answer(&mut self, from: NodeId, request: &Request, answer: Message) {
        let (Some(catalogue), Message::CatalogueAnswer(answer)) = (&mut self.catalogue, answer) else { return };
        catalogue.machine.reply(from, request, *answer, self.clock.now());
        self.tick_catalogue();
    }

    /// Continues with `then` once the known edition and this node's votes are durable, or could not be written.
    pub(super) fn once_catalogue_is_durable(
        &mut self,
        then: impl FnOnce(&mut Self, Result<(), String>) + Send + 'static,
    ) {
        let Some(catalogue) = self.catalogue.as_mut().filter(|catalogue| !catalogue.is_durable()) else {
            return then(self, Ok(()));
        };
        if catalogue.waiting.len() >= WAITING_MAX {
            return then(self, Err("the disk is too slow to store what the answer depends on".into()));
        }
        catalogue.waiting.push(Box::new(then));
        self.store_catalogue();
    }

    fn store_catalogue(&mut self) {
        let Some(catalogue) = self.catalogue.as_mut().filter(|catalogue| !catalogue.is_writing) else { return };
        let waiting = std::mem::take(&mut catalogue.waiting);
        if catalogue.is_durable() || waiting.is_empty() && self.clock.now() < catalogue.next_attempt {
            return waiting.into_iter().for_each(|then| then(self, Ok(())));
        }
        catalogue.is_writing = true;
        let state =
            StoredCatalogue { votes: catalogue.machine.state().clone(), base: catalogue.machine.base().clone() };
        let is_first_base = || *state.base == Base::default();
        let has_base = catalogue.in_force().map_or_else(is_first_base, |edition| edition.rests_on(&state.base));
        self.write(
            move |files| {
                if !has_base {
                    files.save_catalogue_base(&state)?;
                }
                files.save_catalogue_votes(&state).map(|()| state)
            },
            |task, written| {
                let written = task.on_catalogue_written(written.map_err(|error| error.to_string()));
                waiting.into_iter().for_each(|then| then(task, written.clone()));
                task.store_catalogue();
            },
        );
    }

    fn on_catalogue_written(&mut self, written: Result<StoredCatalogue, String>) -> Result<(), String> {
        let Some(catalogue) = &mut self.catalogue else { return Ok(()) };
        catalogue.is_writing = false;
        let state = written.inspect_err(|error| {
            tracing::error!(error, "bucket properties, tokens and this node's votes on them could not be stored");
            catalogue.next_attempt = self.clock.now() + RETRY_PAUSE;
        })?;
        let before = catalogue.durable.replace(state).map(|before| before.votes.known);
        if catalogue.in_force() != before.as_ref() {
            self.put_catalogue_in_force(before.filter(Edition::is_complete));
        }
        Ok(())
    }

    /// `before`: the edition that is in force until now.
    fn put_catalogue_in_force(&mut self, before: Option<Edition>) {
        let Some(catalogue) = self.catalogue.as_mut().filter(|catalogue| catalogue.is_complete()) else { return };
        let (Some(durable), Some(gossip)) = (&catalogue.durable, &mut self.gossip) else { return };
        let table = durable.votes.known.table(&durable.base);
        match before.and_then(|before| durable.votes.known.changed_since(&before)) {
            Some(names) => self.buckets.change(&table, &names, &self.store),
            None => self.buckets.take(&table, &self.store),
        }
        self.access.take(&table);
        gossip.set_catalogue(durable.votes.known.epoch());
        catalogue.before_fences = (!self.buckets.fences().is_empty()).then(|| self.store.earlier_writes());
        self.end_registry();
    }
}
