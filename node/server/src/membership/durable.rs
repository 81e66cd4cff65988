//! Stores state before the membership task acts on it. The disk may hang, so the file thread does the writing.

use rondo_gossip::FoundingState;
use rondo_gossip::decisions::AcceptorState;
use rondo_storage::store::DirectoryError;

use super::MembershipEvent;
use super::task::Task;
use crate::lifecycle::files::Files;

/// Maximum number of messages that wait for the disk. Further ones are declined, and sent again.
const WAITING_MAX: usize = 64;

/// Progress of a state on its way to the disk.
pub(super) struct Writes<T> {
    /// The state last written. `None` if it is not known.
    durable: Option<T>,
    under_way: usize,
}

impl<T: Clone + PartialEq> Writes<T> {
    /// `durable`: the state on disk, if it is known.
    pub(super) fn new(durable: Option<T>) -> Self {
        Self { durable, under_way: 0 }
    }

    /// The state on disk, if it is known.
    pub(super) fn durable(&self) -> Option<&T> {
        self.durable.as_ref()
    }

    pub(super) fn are_under_way(&self) -> bool {
        self.under_way > 0
    }

    /// Whether to write a state on which no answer waits. One such write at a time is enough: on a disk that is slower than
    /// the ticks of the task, the node would otherwise always write, and never report or propose anything.
    pub(super) fn is_due(&self, state: &T) -> bool {
        !self.are_under_way() && self.durable.as_ref() != Some(state)
    }

    /// Returns the state if it has to be written before anything follows from it. `None` if it is durable already.
    pub(super) fn begin(&mut self, state: &T) -> Result<Option<T>, String> {
        if !self.are_under_way() && self.durable.as_ref() == Some(state) {
            return Ok(None);
        }
        if self.under_way == WAITING_MAX {
            return Err("the disk is too slow to store what the answer depends on".into());
        }
        self.under_way += 1;
        Ok(Some(state.clone()))
    }

    /// Notes that a write has ended, with the state that is now on disk, or with an error.
    pub(super) fn end(&mut self, written: &Result<T, DirectoryError>) {
        self.under_way -= 1;
        if let Ok(state) = written {
            self.durable = Some(state.clone());
        }
    }
}

impl Task {
    /// Runs `write` on the file thread, in the order of the calls. Then continues with `then` on the task.
    pub(super) fn write<T: Send + 'static>(
        &self,
        write: impl FnOnce(&mut Files) -> Result<T, DirectoryError> + Send + 'static,
        then: impl FnOnce(&mut Self, Result<T, DirectoryError>) + Send + 'static,
    ) {
        let events = self.events.clone();
        self.files.run(move |files| {
            let written = write(files);
            // Sending fails only when the process ends.
            let _ = events.send(MembershipEvent::Written(Box::new(move |task| then(task, written))));
        });
    }

    /// Continues with `then` once the current founding state is durable or could not be written; at once if it is
    /// unchanged.
    pub(super) fn once_founding_is_durable(
        &mut self,
        then: impl FnOnce(&mut Self, Result<(), String>) + Send + 'static,
    ) {
        let state = match self.founding_writes.begin(self.bootstrap.state()) {
            Ok(Some(state)) => state,
            Ok(None) => return then(self, Ok(())),
            Err(slow) => return then(self, Err(slow)),
        };
        let admission = self.bootstrap.admission().filter(|_| self.founding.is_none()).cloned();
        let write = move |files: &mut Files| {
            admission.as_ref().map_or(Ok(()), |admission| files.save_admission(admission))?;
            files.save_founding(&state).map(|()| state)
        };
        self.write(write, |task, written| {
            task.founding_writes.end(&written);
            let written = written.map(|state| task.founding_is_durable(&state)).map_err(|error| {
                tracing::error!(%error, "the founding state could not be stored");
                error.to_string()
            });
            then(task, written);
        });
    }

    fn founding_is_durable(&mut self, state: &FoundingState) {
        let FoundingState::Formed(founding) = state else { return };
        if let Some(admission) = self.bootstrap.admission().filter(|_| self.founding.is_none()) {
            self.stored_topology = Some(AcceptorState::new(admission.topology.clone()));
            self.remembered.clone_from(&admission.members);
        }
        self.on_formed(founding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A write takes as long as three ticks.
    #[test]
    fn a_disk_that_is_slower_than_the_ticks_writes_a_state_once() {
        let (mut writes, mut begun, state) = (Writes::new(Some("old")), 0, "new");
        for tick in 1..=30 {
            if writes.is_due(&state) {
                writes.begin(&state).unwrap();
                begun += 1;
            }
            if tick % 3 == 0 && writes.are_under_way() {
                writes.end(&Ok(state));
            }
        }
        assert_eq!((begun, writes.are_under_way(), writes.durable()), (1, false, Some(&state)));
    }
}
