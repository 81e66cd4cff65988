//! Finds out whether a transaction has already committed, so that it commits only once (N8).
//!
//! A transaction first locks each key that it writes with an *intent*, which holds the new value. One intent, the
//! *primary*, records whether the transaction has committed. The others are *secondaries*. Any request that meets an
//! intent may finish the transaction: it applies the secondaries if the primary is committed, or else aborts it. Either
//! way it removes the primary, so a primary that is gone does not show what has happened.
//!
//! Only *receipts* show that. A commit leaves one on every written key, with the request's `write_id` and its result. A
//! key keeps only its latest receipts, so the lack of one proves nothing by itself. Suppose that a client retries a
//! transaction that writes a busy key `stock` and a quiet key `order`:
//!
//! - `stock` has no receipt, but has discarded some since the first attempt. It fails with `OutcomeForgotten`.
//! - `order` remembers far enough back, so it decides. It replies `Repeated` if it has the receipt, and otherwise
//!   `New`.
//!
//! So every written key is asked. After `Repeated`, the results are read from the receipts, and the client gets them
//! again. After `New`, the request may commit. If all keys may have forgotten, the outcome is unknown.
//!
//! Usually this takes no call of its own, because a key also answers the question when it takes its intent
//! (`is_known_to_be_new`). The three calls in this file are for the other cases:
//!
//! | call | when | question | sent as |
//! |---|---|---|---|
//! | `receipt_call` | A condition fails in a possible retry. | Committed before? | `PreparePurpose::Recall` |
//! | `commit_receipt_call` | This coordinator's commit finds no primary. | Did it commit? | `PreparePurpose::Recall` |
//! | `recall_call` | A commit is certain. | What was the result? | `Action::Recall` |
//!
//! An *entry* is one operation of the transaction, and is named by its index in `entries`, which are sorted by key. A
//! `TransactionStep` has the calls that the driver makes next. `call_each` returns a step with one call for each entry,
//! and sets the phase, which selects the `on_` method that gets the replies.

use rondo_ring::ClusterVersion;
use rondo_simulation::reached;
use rondo_storage::store::{Attempt, Operation};
use rondo_storage::versions::Metadata;
use rondo_storage::versions::intent::{Action, IntentAnswer, IntentId, IntentSerial, Prepare, PreparePurpose};

use super::{
    AfterRemoval, ClockReading, Entry, RegisterCall, Reply, Transaction, TransactionAnswer, TransactionFailure,
    TransactionKind, TransactionPhase, TransactionStep,
};
use crate::answer::{Failure, Outcome};
use crate::register::RegisterAnswer;

/// Who has committed a transaction whose results come from the receipts.
#[derive(Clone, Copy, Debug)]
pub(super) enum Committer {
    /// This coordinator, as far as it can tell. Another request has finished the transaction for it.
    This,
    /// The coordinator of an earlier request, which the client has now retried.
    Earlier,
}

pub(super) fn any_reply_is(replies: &[(usize, Reply)], wanted: IntentAnswer) -> bool {
    replies.iter().any(|(_, reply)| matches!(reply, Ok(RegisterAnswer::Intent(answer)) if *answer == wanted))
}

impl Transaction {
    /// Whether every key can be asked for a receipt, which needs cluster version 10. At version 9, only the primary's
    /// key detects a retry.
    pub(super) fn can_ask_any_key(&self) -> bool {
        self.terms.cluster_version >= ClusterVersion::OPTIMISTIC_CHECKS
    }

    /// Whether the client may have sent the request before, and the keys can be asked about that. Only a request with
    /// an `Idempotency-Key` has the same write id each time.
    pub(super) fn may_be_retry(&self) -> bool {
        let leaves_receipts = self.kind == TransactionKind::Writes;
        leaves_receipts && Metadata::is_chosen_by_client(self.write_id) && self.can_ask_any_key()
    }

    /// Whether the request may commit: a key has shown that no earlier attempt did, or there is no such check to make.
    pub(super) fn is_known_to_be_new(&self) -> bool {
        if !self.may_be_retry() {
            return true;
        }

        // A key takes an intent only if it has no receipt of the request. So one intent is proof, unless its key has
        // also replied that it may have forgotten the receipt (`is_in_doubt`).
        self.entries.iter().any(|entry| entry.writes() && entry.intent.is_some() && !entry.is_in_doubt)
    }

    /// The failure of a request that all written keys may have forgotten. It names the first line that writes.
    pub(super) fn forgotten(&self) -> TransactionFailure {
        reached("forgotten transactions");

        let writes = self.entries_where(Entry::writes);
        let first = writes.into_iter().min_by_key(|&entry| self.entries[entry].line);
        let first = first.expect("invariant: only a transaction that writes leaves receipts");
        self.failure(first, Err(Failure::OutcomeForgotten), Outcome::Unknown)
    }

    /// The call that asks a written key whether the request has committed since `attempt.since_us`. The key replies
    /// `Repeated` or `New`, or fails with `OutcomeForgotten` if its receipts do not reach back that far.
    ///
    /// Despite its name, `attempt` is not one run of the transaction. It describes the client's retrying: whether this
    /// is a retry, and since when the client has been trying.
    pub(super) fn receipt_call(&self, entry: usize, attempt: Attempt) -> RegisterCall {
        // The question is sent as a `Prepare` with the purpose `Recall`, which lays no intent. Its line is an empty
        // check, which only carries the write id and the times in `attempt`.
        let mut line = Operation::check(None);
        let change = line.change_mut().expect("invariant: a check has a change");
        change.metadata.write_id = self.write_id;
        change.attempt = attempt;

        // `self.attempt` is unrelated to the argument. It is the random number that identifies this coordinator's
        // intents.
        let recall = Prepare { line, attempt: self.attempt, primary: None, purpose: PreparePurpose::Recall };
        RegisterCall {
            // If another transaction has locked the key, the driver waits instead of failing the call.
            waits: true,
            ..RegisterCall::new(&self.entries[entry].key, Operation::Prepare(Box::new(recall)))
        }
    }

    /// Rare: asks the written keys whether this coordinator's commit has taken effect. For example:
    ///
    /// 1. The coordinator sends its commit to the primary's key, and gets no reply.
    /// 2. Another request finishes the transaction, and removes the primary.
    /// 3. The coordinator sends the commit again. The key has no receipt, but is so busy that it may have forgotten
    ///    one.
    ///
    /// If no other key knows either, the client gets `failure`.
    pub(super) fn look_for_commit_receipts(
        &mut self,
        failure: TransactionFailure,
        moment: ClockReading,
    ) -> TransactionStep {
        let writes = self.entries_where(Entry::writes);
        if writes.is_empty() || !self.can_ask_any_key() {
            return self.remove_secondaries_and_answer(Err(failure), moment);
        }

        self.call_each(TransactionPhase::Doubting(failure), writes, Self::commit_receipt_call)
    }

    /// The call that asks a written key whether this coordinator's commit has taken effect.
    fn commit_receipt_call(&self, entry: usize) -> RegisterCall {
        // Only this coordinator's commit is in question. So the key's receipts only have to reach back (`since_us`) to
        // when this coordinator got the request (`asked_us`).
        let own = &self.entries[entry].change().attempt;
        let attempt = Attempt { is_retry: true, since_us: own.asked_us, ..own.clone() };

        let mut call = self.receipt_call(entry, attempt);
        // The commit may have taken effect, so a failure of this call must not be reported as "not applied".
        call.was_attempted = true;

        // The call names the generation in which the intent was laid. If the bucket's mode has changed since, the
        // receipt is gone, and its absence proves nothing.
        call.generation = Some(self.intent_id(entry).serial.generation);
        call
    }

    /// Handles the replies to the `commit_receipt_call`s.
    ///
    /// The secondaries are removed first in every case. After a commit they are already applied, and the removal does
    /// nothing. After an abort they are leftovers. `AfterRemoval` says what follows the removal.
    pub(super) fn on_commit_receipts(
        &mut self,
        replies: &[(usize, Reply)],
        failure: TransactionFailure,
        moment: ClockReading,
    ) -> TransactionStep {
        if any_reply_is(replies, IntentAnswer::Repeated) {
            self.remove_secondaries(AfterRemoval::Recall(Committer::This), moment)
        } else if any_reply_is(replies, IntentAnswer::New) {
            // A key remembers far enough back, and has no receipt. So the primary was aborted instead of committed, and
            // the transaction can safely run again.
            self.remove_secondaries(AfterRemoval::BeginAgain, moment)
        } else {
            self.remove_secondaries_and_answer(Err(failure), moment)
        }
    }

    /// Collects the results of a transaction that has committed, from the receipts of its written keys. Each key
    /// replies only once it has its new value, because the client must not be answered before that (N5).
    pub(super) fn recall(&mut self, committer: Committer) -> TransactionStep {
        let writes = self.entries_where(Entry::writes);
        if writes.is_empty() {
            return self.on_recalled(Vec::new(), committer);
        }

        self.call_each(TransactionPhase::Recalling(committer), writes, Self::recall_call)
    }

    /// The call that fetches the result of an entry's write from its receipt.
    fn recall_call(&self, entry: usize) -> RegisterCall {
        // `on_intent` needs the id of an intent, but this call is about a receipt. So the id is a placeholder, and
        // `generation: None` keeps the driver from checking it against the bucket's generation.
        let id = IntentId { key: self.entries[entry].key.clone(), serial: IntentSerial::default() };
        RegisterCall { generation: None, waits: true, ..RegisterCall::on_intent(&id, self.write_id, Action::Recall) }
    }

    /// Answers the client, given the replies to the `recall_call`s. A key that has forgotten its result does not make
    /// the transaction fail, but a call that has failed does.
    pub(super) fn on_recalled(&mut self, replies: Vec<(usize, Reply)>, committer: Committer) -> TransactionStep {
        for (entry, reply) in replies {
            // The key may not have its new value yet, and a listing could show the old one. So success cannot be
            // reported (N5).
            if reply.is_err() {
                let failure = self.failure(entry, reply, Outcome::Unknown);
                return TransactionStep::last(Err(failure));
            }
            // This stores the result in the entry, from which `results` builds the answer.
            self.note_result(entry, reply);
        }

        let answer = match committer {
            Committer::This => TransactionAnswer::Written(self.results()),
            Committer::Earlier => TransactionAnswer::Replayed(self.results()),
        };
        TransactionStep::last(Ok(answer))
    }
}
