//! Tests of "store, then answer", with a file thread that the test steps.

use std::cell::RefCell;
use std::sync::Arc;

use rondo_storage::store::DataDirectory;

use super::*;

type Job = Box<dyn FnOnce(&mut Files) -> Continuation<Voter>>;

/// Its vote 0 cannot be written, and is withdrawn.
struct Voter {
    vote: u8,
    writes: Writes<u8, Self>,
    job: RefCell<Option<Job>>,
    /// For each answer, the vote that was on disk. `None` for a refusal.
    answers: Vec<Option<u8>>,
}

impl HasDurableState for Voter {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn on_file_thread(&self, job: impl FnOnce(&mut Files) -> Continuation<Self> + Send + 'static) {
        assert!(self.job.replace(Some(Box::new(job))).is_none(), "one write at a time");
    }
}

impl DurableState<Voter> for u8 {
    const NAME: &str = "the vote";

    fn writes(voter: &mut Voter) -> &mut Writes<Self, Voter> {
        &mut voter.writes
    }

    fn unsaved(voter: &mut Voter) -> Option<Save<Self>> {
        let vote = voter.writes.changed(&voter.vote)?;
        let error = DirectoryError::Damaged { path: "vote".into(), reason: String::new() };
        Some(Box::new(move |_| if vote == 0 { Err(error) } else { Ok(vote) }))
    }

    fn withdraw(voter: &mut Voter) -> bool {
        voter.vote = voter.writes.durable.unwrap();
        true
    }
}

/// Casts these votes while the disk hangs. Returns the answers and the number of writes.
fn cast(votes: &[u8]) -> (Vec<Option<u8>>, usize) {
    let dir = tempfile::tempdir().unwrap();
    let mut files = Files::open(Arc::new(DataDirectory::open(dir.path()).unwrap())).unwrap();
    let mut voter = Voter { vote: 1, writes: Writes::new(Some(1)), job: RefCell::default(), answers: Vec::new() };
    for &vote in votes {
        voter.vote = vote;
        voter.once_durable::<u8>(|voter, written| voter.answers.push(written.ok().and(voter.writes.durable)));
        voter.store::<u8>();
    }
    let writes = std::iter::from_fn(|| voter.job.take().map(|job| job(&mut files)(&mut voter))).count();
    (voter.answers, writes)
}

#[test]
fn an_answer_waits_for_its_state_and_a_slow_disk_writes_a_state_once() {
    assert_eq!(cast(&[1]), (vec![Some(1)], 0));
    assert_eq!(cast(&[2, 2, 2]), (vec![Some(2); 3], 1));
    assert_eq!(cast(&[2, 3, 4]), (vec![Some(2), Some(4), Some(4)], 2));
    assert_eq!(cast(&[0, 2]), (vec![None, None], 1), "a change falls with the one that it builds on");
    assert_eq!(cast(&[2; WAITING_MAX + 2]).0[..2], [None, Some(2)], "one request too many is declined at once");
}
