//! Stores a state, such as a vote, before the membership task acts on it.
//!
//! The disk may hang, so the task never writes a file itself. It hands the write to the file thread, goes on with other
//! events, and continues when the write has ended. A typical use is:
//!
//! 1. A state machine handles a request, which changes its state and yields a response.
//! 2. The task calls [`HasDurableState::once_durable`] with a callback that sends the response.
//! 3. The file thread writes the state, and the task then runs the callback.
//!
//! Each kind of state implements [`DurableState`], and has at most one write under way. All changes that arrive during
//! that write go together in the next one. Say the votes 2 and 3 are cast while vote 1 is being written. When that
//! write ends, the response for vote 1 is sent. One more write then stores the latest state, and the responses for 2
//! and 3 follow it.
//!
//! After a failed write, its callbacks get the error. This file has no timer: the write is retried when the task next
//! calls `store` after a pause, or at once if another callback waits.
//!
//! The type parameter `H` is the *holder*: the struct of the membership task that contains the state, such as `Member`.
//! A `Continuation<H>` is a closure that the file thread sends back, and that the task runs on the holder.

use std::time::Duration;

use rondo_gossip::Message;
use rondo_storage::store::DirectoryError;

use super::Continuation;
use crate::membership::files::Files;

/// Maximum number of responses that wait for the next write of a state. Further requests are declined, and their
/// senders retry.
const WAITING_MAX: usize = 256;
/// Pause after a failed write.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A job for the file thread, which writes a copy of a state and returns that copy.
pub(super) type Save<T> = Box<dyn FnOnce(&mut Files) -> Result<T, DirectoryError> + Send>;
/// A callback that waits for a write. It gets the error message if the write has failed.
type AfterWrite<H> = Box<dyn FnOnce(&mut H, Result<(), String>) + Send>;

/// A state that its holder must not forget in a crash.
pub(super) trait DurableState<H>: Send + Sized + 'static {
    /// Names the state in the log.
    const NAME: &str;

    /// Where the holder tracks the writes of this state.
    fn writes(holder: &mut H) -> &mut Writes<Self, H>;

    /// Returns the job that writes the current state. `None` if the current state is already on disk.
    fn unsaved(holder: &mut H) -> Option<Save<Self>>;

    /// Acts on the state that is now on disk, before any response is sent. `_before` is the state that it has replaced.
    fn on_stored(_holder: &mut H, _before: Option<Self>) {}

    /// Called after a failed write. The holder may undo its unsaved changes, and go back to the state on disk. It
    /// returns true if it has. Otherwise the changes stay, and the write is retried.
    fn withdraw(_holder: &mut H) -> bool {
        false
    }
}

/// The progress of one state on its way to the disk.
pub(super) struct Writes<T, H> {
    /// The state on disk, if there is one.
    pub(super) durable: Option<T>,
    pub(super) is_writing: bool,
    /// The end of the pause after a failed write. During the pause, the state is written only if a response waits for
    /// it.
    pub(super) paused_until: Duration,
    /// The callbacks that wait for the next write. Those of the write under way travel with that write.
    waiting: Vec<AfterWrite<H>>,
}

impl<T, H> Writes<T, H> {
    pub(super) fn new(durable: Option<T>) -> Self {
        Self { durable, is_writing: false, paused_until: Duration::ZERO, waiting: Vec::new() }
    }

    /// Returns a copy of `state`, unless it equals the state on disk.
    pub(super) fn changed(&self, state: &T) -> Option<T>
    where
        T: Clone + PartialEq,
    {
        if self.durable.as_ref() == Some(state) { None } else { Some(state.clone()) }
    }

    /// Whether no further response can wait for the next write.
    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }
}

/// A holder of durable states. It provides the time and the file thread, and gets the methods that store its states.
pub(super) trait HasDurableState: Sized + 'static {
    fn now(&self) -> Duration;

    /// Runs a job on the file thread, in the order of the calls. The task then runs the continuation that the job
    /// returns.
    fn on_file_thread(&self, job: impl FnOnce(&mut Files) -> Continuation<Self> + Send + 'static);

    /// Runs `write` on the file thread, and afterwards `then` on the task.
    fn write<T: Send + 'static>(
        &self,
        write: impl FnOnce(&mut Files) -> Result<T, DirectoryError> + Send + 'static,
        then: impl FnOnce(&mut Self, Result<T, DirectoryError>) + Send + 'static,
    ) {
        self.on_file_thread(move |files| {
            let written = write(files);
            Box::new(move |holder| then(holder, written))
        });
    }

    /// Calls `then` once the current state `T` is durable, or could not be written. If there is nothing to write or to
    /// wait for, the call happens at once.
    fn once_durable<T: DurableState<Self>>(
        &mut self,
        then: impl FnOnce(&mut Self, Result<(), String>) + Send + 'static,
    ) {
        if T::writes(self).is_full() {
            then(self, Err("the disk is too slow to store the state that the response depends on".into()));
            return;
        }

        T::writes(self).waiting.push(Box::new(then));
        self.store::<T>();
    }

    /// Begins to write the current state `T`, if it has changed and a write may begin now.
    fn store<T: DurableState<Self>>(&mut self) {
        let now = self.now();
        let writes = T::writes(self);

        // The write under way calls this function again when it ends.
        if writes.is_writing {
            return;
        }
        if now < writes.paused_until && writes.waiting.is_empty() {
            return;
        }

        let waiting = std::mem::take(&mut writes.waiting);
        // If the current state is on disk already, the callbacks run without a write.
        let Some(save) = T::unsaved(self) else {
            for then in waiting {
                then(self, Ok(()));
            }
            return;
        };

        T::writes(self).is_writing = true;
        self.write(save, move |holder, written| finish_write(holder, written, waiting));
    }
}

/// Takes the result of a write, runs the callbacks that waited for it, and begins the next write if one is needed.
fn finish_write<T: DurableState<H>, H: HasDurableState>(
    holder: &mut H,
    written: Result<T, DirectoryError>,
    mut waiting: Vec<AfterWrite<H>>,
) {
    let now = holder.now();
    let writes = T::writes(holder);
    writes.is_writing = false;

    let result = match written {
        Ok(state) => {
            // A success ends the pause of an earlier failure.
            writes.paused_until = now;
            let before = writes.durable.replace(state);
            T::on_stored(holder, before);
            Ok(())
        }
        Err(error) => {
            writes.paused_until = now + RETRY_PAUSE;
            let error = error.to_string();
            tracing::error!(%error, "{} could not be stored", T::NAME);

            // Changes that arrived during the write build on the ones that are withdrawn, so they fail with them.
            if T::withdraw(holder) {
                waiting.append(&mut T::writes(holder).waiting);
            }
            Err(error)
        }
    };

    for then in waiting {
        then(holder, result.clone());
    }
    holder.store::<T>();
}

/// Returns `response` if the state that it depends on was stored, and a refusal otherwise.
pub(super) fn response_if_stored(response: Message, written: Result<(), String>) -> Message {
    match written {
        Ok(()) => response,
        Err(why) => Message::Declined(why),
    }
}

#[cfg(test)]
mod tests;
