//! Finds out whether an earlier attempt of the request has committed (N8).
//!
//! A commit leaves a receipt on every written key. A busy key forgets it within moments, but the key of an order or a job keeps it.
//! So each written key is asked, and any one that remembers far enough back decides.

use rondo_ring::ClusterVersion;
use rondo_simulation::reached;
use rondo_storage::store::{Attempt, Operation};
use rondo_storage::versions::Metadata;
use rondo_storage::versions::intent::{Action, IntentAnswer, IntentId, Prepare, Purpose, Serial};

use super::{
    Call, Entry, Kind, Moment, Phase, Reply, Sequel, Transaction, TransactionAnswer, TransactionFailure,
    TransactionStep,
};
use crate::answer::{Failure, Outcome};
use crate::register::RegisterAnswer;

/// Who has committed a transaction whose results come from the receipts.
#[derive(Clone, Copy, Debug)]
pub(super) enum Committer {
    /// This coordinator, as far as it can tell. Another node has completed the transaction.
    This,
    /// An earlier attempt of the client.
    Earlier,
}

/// Whether any reply is this answer.
pub(super) fn any_is(replies: &[(usize, Reply)], wanted: IntentAnswer) -> bool {
    replies.iter().any(|(_, reply)| matches!(reply, Ok(RegisterAnswer::Intent(answer)) if *answer == wanted))
}

impl Transaction {
    /// Whether all nodes can tell what a key remembers. At cluster version 9, the primary alone decides.
    pub(super) fn can_ask_any_key(&self) -> bool {
        self.terms.cluster_version >= ClusterVersion::OPTIMISTIC_CHECKS
    }

    /// Whether the client may have sent the request before, and keys can be asked about that.
    pub(super) fn may_be_retry(&self) -> bool {
        self.kind == Kind::Writes && Metadata::is_chosen_by_client(self.id) && self.can_ask_any_key()
    }

    /// Whether the intents of this attempt show that no other attempt has committed.
    pub(super) fn is_known_to_be_new(&self) -> bool {
        let is_witness = |entry: &Entry| entry.writes() && entry.held.is_some() && !entry.is_in_doubt;
        !self.may_be_retry() || self.entries.iter().any(is_witness)
    }

    /// The failure of a request that all written keys may have forgotten. It names the first of them.
    pub(super) fn forgotten(&self) -> TransactionFailure {
        reached("forgotten transactions");
        let first = self.entries_where(Entry::writes).into_iter().min_by_key(|&entry| self.entries[entry].line);
        let first = first.expect("invariant: only a transaction that writes leaves receipts");
        self.failure(first, Err(Failure::OutcomeForgotten), Outcome::Unknown)
    }

    /// Asks a written key whether the request has committed since the time that `attempt` names.
    pub(super) fn question(&self, entry: usize, attempt: Attempt) -> Call {
        let mut line = Operation::check(None);
        let change = line.change_mut().expect("invariant: a check has a change");
        (change.metadata.write_id, change.attempt) = (self.id, attempt);
        let recall = Prepare { line, attempt: self.attempt, primary: None, purpose: Purpose::Recall };
        Call { waits: true, ..Call::new(&self.entries[entry].key, Operation::Prepare(Box::new(recall))) }
    }

    /// Asks the written keys about a commit whose primary is gone without a receipt, which may have been forgotten.
    pub(super) fn doubt(&mut self, failure: TransactionFailure, moment: Moment) -> TransactionStep {
        let witnesses = self.entries_where(|entry| entry.writes() && self.can_ask_any_key());
        if witnesses.is_empty() {
            return self.on_doubted(&[], failure, moment);
        }
        self.ask(Phase::Doubting(failure), witnesses, |this, entry| {
            let own = &this.entries[entry].change().attempt;
            let question = this.question(entry, Attempt { is_repeated: true, since_us: own.asked_us, ..own.clone() });
            // If the generation of the intent has ended, so has the receipt.
            Call { generation: Some(this.id_of(entry).serial.generation), was_attempted: true, ..question }
        })
    }

    /// The primary is gone, so no intent that is left counts.
    pub(super) fn on_doubted(
        &mut self,
        replies: &[(usize, Reply)],
        failure: TransactionFailure,
        moment: Moment,
    ) -> TransactionStep {
        if any_is(replies, IntentAnswer::Repeated) {
            self.remove_secondaries(Sequel::Recall(Committer::This), moment)
        } else if any_is(replies, IntentAnswer::New) {
            self.remove_secondaries(Sequel::BeginAgain, moment)
        } else {
            self.remove_secondaries(Sequel::End, moment).after(Err(failure))
        }
    }

    /// Collects the results of a transaction that has committed. Each key answers once its line is applied (N5).
    pub(super) fn recall(&mut self, committer: Committer) -> TransactionStep {
        let writes = self.entries_where(Entry::writes);
        if writes.is_empty() {
            return self.on_recalled(Vec::new(), committer);
        }
        self.ask(Phase::Recalling(committer), writes, |this, entry| {
            let id = IntentId { key: this.entries[entry].key.clone(), serial: Serial::default() };
            Call { generation: None, waits: true, ..Call::step(&id, this.id, Action::Recall) }
        })
    }

    /// The transaction has taken effect, whether or not its keys still know their results.
    pub(super) fn on_recalled(&mut self, replies: Vec<(usize, Reply)>, committer: Committer) -> TransactionStep {
        for (entry, reply) in replies {
            if reply.is_err() {
                // A listing could lack this line, so it is no success yet (N5).
                return TransactionStep::last(Err(self.failure(entry, reply, Outcome::Unknown)));
            }
            self.note_result(entry, reply);
        }
        TransactionStep::last(Ok(match committer {
            Committer::This => TransactionAnswer::Written(self.results()),
            Committer::Earlier => TransactionAnswer::Replayed(self.results()),
        }))
    }
}
