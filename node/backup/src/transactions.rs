//! Finds out whether any transaction has run during a copy. If none has, the backup is consistent even without a snapshot (B8).
//!
//! The proof comes from the members that answer both before and after the copy. If they meet every majority, one of them stores
//! the commit of each transaction.
//!
//! | that member stores the commit | what the backup has |
//! |---|---|
//! | before its first answer | The member is quiet, so the primary was released. A majority had each new version before the copy. |
//! | between its answers | Unknown, and the mark has changed. |
//! | after its last answer | Nothing, unless it has copied the primary from a replica that was faster. That row shows the commit. |

use std::time::Duration;

use rondo_api::backup::{Marks, MarksRequest, Transactions};
use tokio::time::{Instant, sleep};

use crate::Source;

/// The marks must stand still for this time before the copy begins. The last replica gets its writes after the others.
const SETTLING_PAUSE: Duration = Duration::from_millis(200);
/// How long a backup without a snapshot waits for transactions to end.
const PATIENCE: Duration = Duration::from_secs(2);

/// The marks from before and after a copy. There are none below the cluster version of transactions.
pub(crate) struct Witness {
    before: Option<Marks>,
    after: Option<Marks>,
}

impl Witness {
    /// Reads the marks before a copy.
    pub(crate) async fn begin<S: Source>(source: &S) -> Result<Self, S::Error> {
        Ok(Self { before: source.marks(MarksRequest::default()).await?, after: None })
    }

    /// Reads them again until the cluster is quiet, or the patience ends.
    pub(crate) async fn settle<S: Source>(&mut self, source: &S) -> Result<(), S::Error> {
        let until = Instant::now() + PATIENCE;
        while self.has_seen_any() && Instant::now() < until {
            sleep(SETTLING_PAUSE).await;
            let earlier = std::mem::replace(&mut self.before, source.marks(MarksRequest::default()).await?);
            if self.before == earlier && earlier.is_some_and(|marks| marks.is_quiet) {
                break;
            }
        }
        Ok(())
    }

    /// Reads the marks after the copy.
    pub(crate) async fn end<S: Source>(&mut self, source: &S) -> Result<(), S::Error> {
        let among = self.before.as_ref().map(|marks| marks.of_members.keys().copied().collect());
        self.after = source.marks(MarksRequest { among, ..MarksRequest::default() }).await?;
        Ok(())
    }

    /// Whether the cluster has ever had a transaction.
    pub(crate) fn has_seen_any(&self) -> bool {
        self.before.iter().chain(&self.after).any(Marks::has_any)
    }

    /// What the marks say of the rows that were copied between them.
    pub(crate) fn verdict(&self) -> Transactions {
        match self.before.as_ref().zip(self.after.as_ref()) {
            Some((before, after)) if before.is_quiet && stand_still(before, after) => Transactions::Whole,
            _ => Transactions::MaybeSplit,
        }
    }
}

/// Whether no majority can have stored an intent in between.
fn stand_still(before: &Marks, after: &Marks) -> bool {
    let earlier = |member: &u128| before.of_members.get(member).copied();
    if before.epoch == after.epoch {
        let is_same = |(member, mark): (&u128, &Option<u64>)| earlier(member).is_none_or(|earlier| earlier == *mark);
        return after.meets_majorities && after.of_members.iter().all(is_same);
    }
    // The replicas in between are not known, so every member must answer. A new one must have no mark.
    let has_lost_none = before.of_members.keys().all(|member| after.of_members.contains_key(member));
    let is_same = after.of_members.iter().all(|(member, mark)| earlier(member).flatten() == *mark);
    before.is_complete && after.is_complete && has_lost_none && is_same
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
        Witness { before: Some(before), after: Some(after) }.verdict()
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
        let witness = Witness { before: None, after: Some(marks(&[5])) };
        assert_eq!((witness.has_seen_any(), witness.verdict()), (true, MaybeSplit));
        assert!(!Witness { before: None, after: Some(marks(&[0])) }.has_seen_any());
    }
}
