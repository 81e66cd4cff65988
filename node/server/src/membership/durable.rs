//! Stores state before the membership task acts on it. The disk may hang, so the file thread does the writing.
//!
//! Each state has one write under way at a time. All changes that arrive meanwhile go together in the next one.

use std::time::Duration;

use rondo_storage::store::DirectoryError;

use super::Continuation;
use crate::membership::files::Files;

/// Maximum number of answers that wait for the next write of a state. Further requests are declined, and sent again.
const WAITING_MAX: usize = 256;
/// Pause after a failed write.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Writes a state on the file thread, and returns it.
pub(super) type Save<T> = Box<dyn FnOnce(&mut Files) -> Result<T, DirectoryError> + Send>;
type Then<O> = Box<dyn FnOnce(&mut O, Result<(), String>) + Send>;

/// A state that `O` must not forget.
pub(super) trait Durable<O>: Send + Sized + 'static {
    /// Names the state in the log.
    const NAME: &str;

    fn writes(holder: &mut O) -> &mut Writes<Self, O>;

    /// The write of the present state. `None` if that is on disk.
    fn unsaved(holder: &mut O) -> Option<Save<Self>>;

    /// Acts on the state that is now on disk, before any answer is sent.
    fn on_stored(_owner: &mut O, _before: Option<Self>) {}

    /// Returns true if the owner goes back to the stored state after a failed write. Otherwise the write is repeated.
    fn withdraw(_owner: &mut O) -> bool {
        false
    }
}

/// Progress of a state on its way to the disk.
pub(super) struct Writes<T, O> {
    /// The state on disk, if there is one.
    pub(super) durable: Option<T>,
    pub(super) is_writing: bool,
    /// Until this time, only a state for which an answer waits is written, because the last write has failed.
    pub(super) paused_until: Duration,
    waiting: Vec<Then<O>>,
}

impl<T, O> Writes<T, O> {
    pub(super) fn new(durable: Option<T>) -> Self {
        Self { durable, is_writing: false, paused_until: Duration::ZERO, waiting: Vec::new() }
    }

    /// A copy of the state, unless it is the one on disk.
    pub(super) fn changed(&self, state: &T) -> Option<T>
    where
        T: Clone + PartialEq,
    {
        (self.durable.as_ref() != Some(state)).then(|| state.clone())
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }
}

/// A part of the task that has durable states.
pub(super) trait HasDurableState: Sized + 'static {
    fn now(&self) -> Duration;

    /// Runs a job on the file thread, in the order of the calls. The task continues with what the job returns.
    fn on_file_thread(&self, job: impl FnOnce(&mut Files) -> Continuation<Self> + Send + 'static);

    /// Runs `write` on the file thread. Then continues with `then` on the task.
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

    /// Continues with `then` once the present state is durable, or could not be written; at once if it is unchanged.
    fn once_durable<T: Durable<Self>>(&mut self, then: impl FnOnce(&mut Self, Result<(), String>) + Send + 'static) {
        if T::writes(self).is_full() {
            return then(self, Err("the disk is too slow to store the state that the response depends on".into()));
        }
        T::writes(self).waiting.push(Box::new(then));
        self.store::<T>();
    }

    /// Writes the present state, if that is due.
    fn store<T: Durable<Self>>(&mut self) {
        let (now, writes) = (self.now(), T::writes(self));
        if writes.is_writing || writes.waiting.is_empty() && now < writes.paused_until {
            return;
        }
        let mut waiting = std::mem::take(&mut writes.waiting);
        let Some(save) = T::unsaved(self) else { return waiting.into_iter().for_each(|then| then(self, Ok(()))) };
        T::writes(self).is_writing = true;
        self.write(save, move |holder, written| {
            let (now, writes) = (holder.now(), T::writes(holder));
            writes.is_writing = false;
            writes.paused_until = if written.is_ok() { now } else { now + RETRY_PAUSE };
            let before = written.map(|state| writes.durable.replace(state));
            let written = before.map(|before| T::on_stored(holder, before)).map_err(|error| error.to_string());
            if let Err(error) = &written {
                tracing::error!(%error, "{} could not be stored", T::NAME);
                // Later changes build on those that are withdrawn, so they fail with them.
                if T::withdraw(holder) {
                    waiting.append(&mut T::writes(holder).waiting);
                }
            }
            waiting.into_iter().for_each(|then| then(holder, written.clone()));
            holder.store::<T>();
        });
    }
}

#[cfg(test)]
mod tests;
