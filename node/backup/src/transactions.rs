//! Finds out whether any transaction has run while a backup copied the rows. If none has, the backup cannot contain
//! half of one, even though it was not made from a snapshot (invariant B8 in `lib.rs`).
//!
//! A backup copies keys at different times. If a transfer from `a` to `b` commits in between, the backup can have the
//! old `a` and the new `b`.
//!
//! A transaction stores an *intent*, its pending change, on the replicas of each of its keys. Each member has a *mark*,
//! a number that changes whenever it stores an intent of a transaction that writes. A member is *quiet* if it has no
//! such intent at present, and coordinates no such transaction. The backup reads the `Marks` of all members before the
//! copy (`begin`, `settle`) and after it (`end`), and compares them (`verdict`). Here are two possible results:
//!
//! ```text
//!           n1   n2   n3
//! before     5    8    2    all are quiet
//! after      5    8    -    Whole: n3 is silent, but every majority includes n1 or n2
//! after      5    9    2    MaybeSplit: n2 has stored an intent
//! ```
//!
//! # Why that is enough
//!
//! A transaction commits when a majority of replicas store that decision in one of its intents, the *primary*. No key
//! gets its new value before that. The primary is removed last, after all keys have their new values.
//!
//! Suppose that every majority includes a member that responds to both reads (`Marks::meets_majorities`). Then for each
//! commit, one such member has stored it, at one of three times:
//!
//! - Before its first response. If the member was quiet then, the primary was already removed. So the transaction was
//!   complete before the copy, and the backup has all of it.
//! - Between its responses. Its mark has then changed, and the verdict is `MaybeSplit`.
//! - After its last response. The commit then reached its majority only after the copy, so the backup has none of the
//!   transaction. The one exception is the primary's own key, which the backup may have read from a replica that stored
//!   the commit earlier. The caller (`copy.rs`) looks for committed primaries among the copied rows, and reports
//!   `MaybeSplit` by itself if it finds one.

use std::time::Duration;

use rondo_api::backup::{Marks, MarksRequest, Transactions};
use tokio::time::{Instant, sleep};

use crate::Source;

/// The marks must be unchanged for this long before the copy begins. The slowest replica gets the writes of a finished
/// transaction later than the others, which changes its mark.
const SETTLING_PAUSE: Duration = Duration::from_millis(200);

/// How long a backup without a snapshot waits for transactions to end.
const SETTLING_TIMEOUT: Duration = Duration::from_secs(2);

/// The marks from before and after a copy. Each is `None` if the cluster version had no transactions at that time.
///
/// Within `Marks::of_members`, a member that has not responded has no entry, and one that has never stored an intent
/// has the mark `None`.
pub(crate) struct TransactionWitness {
    before: Option<Marks>,
    after: Option<Marks>,
}

impl TransactionWitness {
    /// Reads the marks before a copy.
    pub(crate) async fn begin<S: Source>(source: &S) -> Result<Self, S::Error> {
        let before = source.marks(MarksRequest::default()).await?;
        Ok(Self { before, after: None })
    }

    /// Reads the marks again until they stop changing and the cluster is quiet, or until the timeout. The last ones
    /// become `before`. Does nothing if the cluster has never had a transaction.
    pub(crate) async fn settle<S: Source>(&mut self, source: &S) -> Result<(), S::Error> {
        let deadline = Instant::now() + SETTLING_TIMEOUT;

        while self.cluster_has_transactions() && Instant::now() < deadline {
            sleep(SETTLING_PAUSE).await;
            let latest = source.marks(MarksRequest::default()).await?;

            let is_settled = latest == self.before && latest.as_ref().is_some_and(|marks| marks.is_quiet);
            self.before = latest;
            if is_settled {
                break;
            }
        }
        Ok(())
    }

    /// Reads the marks after the copy.
    pub(crate) async fn end<S: Source>(&mut self, source: &S) -> Result<(), S::Error> {
        // Have `meets_majorities` computed only over the members that also responded the first time.
        let among = self.before.as_ref().map(|marks| marks.of_members.keys().copied().collect());
        self.after = source.marks(MarksRequest { among, ..MarksRequest::default() }).await?;
        Ok(())
    }

    /// Whether the cluster has ever had a transaction.
    pub(crate) fn cluster_has_transactions(&self) -> bool {
        self.before.iter().chain(&self.after).any(Marks::has_any)
    }

    /// Whether the marks prove that each transaction is whole in the rows that were copied between them.
    ///
    /// The caller asks only if `cluster_has_transactions`. So `before` is missing only if an upgrade enabled
    /// transactions during the copy, and then nothing is proved.
    pub(crate) fn verdict(&self) -> Transactions {
        if let Some(before) = &self.before
            && let Some(after) = &self.after
            && before.is_quiet
            && rules_out_transactions(before, after)
        {
            return Transactions::Whole;
        }
        Transactions::MaybeSplit
    }
}

/// Whether the marks prove that no majority has stored an intent between the two reads.
fn rules_out_transactions(before: &Marks, after: &Marks) -> bool {
    if before.epoch != after.epoch {
        // The topology has changed, so the replicas in between are not known. Any member could have been one.
        return is_every_member_unchanged(before, after);
    }

    // A member that responded only once is ignored. That is safe, because `meets_majorities` counts only the members
    // that responded both times (see `end`).
    let is_unchanged = |(member, mark)| before.of_members.get(member).is_none_or(|earlier| earlier == mark);
    after.meets_majorities && after.of_members.iter().all(is_unchanged)
}

/// Whether all members have responded both times, with the same marks.
fn is_every_member_unchanged(before: &Marks, after: &Marks) -> bool {
    if !before.is_complete || !after.is_complete {
        return false;
    }

    // A member that has left may have stored an intent first.
    let has_any_left = before.of_members.keys().any(|member| !after.of_members.contains_key(member));
    if has_any_left {
        return false;
    }

    // Each mark must be the same as before. A member that has joined since must have none: it has stored no intent.
    let earlier_mark = |member| before.of_members.get(member).copied().flatten();
    after.of_members.iter().all(|(member, mark)| earlier_mark(member) == *mark)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Transactions::{MaybeSplit, Whole};

    /// The marks of the members 1, 2 and so on. 0 stands for none, and -1 for a member that does not answer.
    fn marks(all: &[i64]) -> Marks {
        let answered = (1..).zip(all).filter(|(_, mark)| **mark >= 0);
        Marks {
            epoch: 1,
            of_members: answered.map(|(member, mark)| (member, (*mark > 0).then_some(*mark as u64))).collect(),
            is_complete: !all.contains(&-1),
            meets_majorities: true,
            is_quiet: true,
        }
    }

    fn verdict(before: Marks, after: Marks) -> Transactions {
        TransactionWitness { before: Some(before), after: Some(after) }.verdict()
    }

    #[test]
    fn the_marks_of_the_members_that_answer_twice_must_stand_still() {
        let before = || marks(&[5, 6, 0]);
        assert_eq!(verdict(before(), before()), Whole);
        assert_eq!(verdict(before(), Marks { is_quiet: false, ..marks(&[5, -1, 0]) }), Whole);
        assert_eq!(verdict(marks(&[5, -1, 0]), marks(&[5, 9, 0])), Whole);
        for after in [[5, 7, 0], [5, 6, 7], [0, 6, 0]] {
            assert_eq!(verdict(before(), marks(&after)), MaybeSplit, "{after:?}");
        }
        assert_eq!(verdict(before(), Marks { meets_majorities: false, ..before() }), MaybeSplit);
    }

    #[test]
    fn a_transaction_that_was_not_finished_before_the_copy_may_be_split() {
        assert_eq!(verdict(Marks { is_quiet: false, ..marks(&[5, 6]) }, marks(&[5, 6])), MaybeSplit);
    }

    #[test]
    fn after_a_change_of_the_topology_every_member_counts() {
        let later = |all: &[i64]| verdict(marks(&[5, 6, 0]), Marks { epoch: 2, ..marks(all) });
        assert_eq!([later(&[5, 6, 0]), later(&[5, 6, 0, 0])], [Whole; 2]);
        assert_eq!([later(&[5, 6, 0, 7]), later(&[5, 6]), later(&[5, 6, 0, -1])], [MaybeSplit; 3]);
    }

    #[test]
    fn an_upgrade_during_the_copy_leaves_it_open() {
        let witness = TransactionWitness { before: None, after: Some(marks(&[5])) };
        assert_eq!((witness.cluster_has_transactions(), witness.verdict()), (true, MaybeSplit));
        assert!(!TransactionWitness { before: None, after: Some(marks(&[0])) }.cluster_has_transactions());
    }
}
