//! Finds out whether a backup has each transaction whole or not at all (B8), and holds transactions back to that end.
//!
//! The hold proves nothing: it may lapse, and a member that is cut off does not know of it. The proof comes from the members
//! that answer both before and after the copy. If they meet every majority, one of them stores the commit of each transaction.
//!
//! | that member stores the commit | what the backup has |
//! |---|---|
//! | before its first answer | The member is quiet, so the primary was released. A majority had each new version before the copy. |
//! | between its answers | Unknown, and the mark has changed. |
//! | after its last answer | Nothing, unless it has copied the primary from an owner that was faster. That row shows the commit. |

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use rondo_api::backup::{Hold, Marks, MarksRequest, Transactions};
use tokio::time::{Instant, sleep};

use crate::Source;

/// Pause between two renewals of a hold.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);
/// The marks must stand still for this time before the copy begins. The last owner gets its writes after the others.
const SETTLING_PAUSE: Duration = Duration::from_millis(200);
/// How long a backup waits for transactions to end: with a hold, and without.
const HELD_PATIENCE: Duration = Duration::from_secs(30);
const PLAIN_PATIENCE: Duration = Duration::from_secs(2);

/// The marks from before and after a copy. There are none below the cluster version of transactions.
pub(crate) struct Witness {
    before: Option<Marks>,
    after: Option<Marks>,
}

impl Witness {
    /// Reads the marks around a copy. With the id of a `hold`, transactions wait meanwhile.
    pub(crate) async fn of<S: Source>(
        source: &S,
        hold: Option<u64>,
        copy: impl Future<Output = Result<(), S::Error>>,
    ) -> Result<Self, S::Error> {
        let Some(id) = hold else {
            let before = settle(source, Hold::Unchanged, PLAIN_PATIENCE).await?;
            return Self::after(source, before, copy).await;
        };
        let before = settle(source, Hold::Renew(id), HELD_PATIENCE).await?;
        if !before.as_ref().is_some_and(|marks| marks.is_quiet && marks.meets_majorities) {
            // The hold would stop clients for nothing.
            end(source, id).await;
            return Self::after(source, before, copy).await;
        }
        let witness = match select(pin!(Self::after(source, before, copy)), pin!(renew(source, id))).await {
            Either::Left((witness, _)) => witness,
            Either::Right((never, _)) => match never {},
        };
        end(source, id).await;
        witness
    }

    async fn after<S: Source>(
        source: &S,
        before: Option<Marks>,
        copy: impl Future<Output = Result<(), S::Error>>,
    ) -> Result<Self, S::Error> {
        copy.await?;
        let among = before.as_ref().map(|marks| marks.of_members.keys().copied().collect());
        Ok(Self { before, after: source.marks(MarksRequest { hold: Hold::Unchanged, among }).await? })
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
    // The owners in between are not known, so every member must answer. A new one must have no mark.
    let has_lost_none = before.of_members.keys().all(|member| after.of_members.contains_key(member));
    let is_same = after.of_members.iter().all(|(member, mark)| earlier(member).flatten() == *mark);
    before.is_complete && after.is_complete && has_lost_none && is_same
}

/// Returns the marks once the cluster is quiet, or after the `patience`.
async fn settle<S: Source>(source: &S, hold: Hold, patience: Duration) -> Result<Option<Marks>, S::Error> {
    let (until, mut earlier) = (Instant::now() + patience, None);
    loop {
        let Some(marks) = source.marks(MarksRequest { hold, among: None }).await? else { return Ok(None) };
        let is_settled = marks.is_quiet && (!marks.has_any() || earlier.as_ref() == Some(&marks));
        if is_settled || Instant::now() >= until {
            return Ok(Some(marks));
        }
        earlier = Some(marks);
        sleep(SETTLING_PAUSE).await;
    }
}

async fn renew(source: &impl Source, id: u64) -> Infallible {
    loop {
        sleep(RENEWAL_PAUSE).await;
        // If this fails, the hold may lapse. The marks then show whether a transaction has run.
        drop(source.marks(MarksRequest { hold: Hold::Renew(id), among: None }).await);
    }
}

async fn end(source: &impl Source, id: u64) {
    // If this fails, the hold lapses.
    drop(tokio::time::timeout(Hold::LIFETIME, source.marks(MarksRequest { hold: Hold::End(id), among: None })).await);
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
