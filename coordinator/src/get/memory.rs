//! Ends a read that finds larger siblings than its caller has reserved memory for.
//!
//! A node often learns the size of a key only from the first reply. If many reads kept such a reply while they waited
//! for memory or for a vote, their memory use would have no limit. So the read drops the reply and fails at once with
//! [`Failure::NeedsMemory`]. Its caller waits for the memory and starts a new read. Read repair is left to that new
//! read.
//!
//! Only siblings above 64 KiB count in a node's memory budget. A size of `None` means that no such siblings are known.

use super::{MergedReplies, Read};
use crate::Actions;
use crate::answer::Failure;

impl Read {
    /// Tells the read how large other requests have found the key's siblings to be. A read that is waiting to retry
    /// busy replicas can then fail now, instead of fetching the siblings only to drop them.
    pub fn notice_siblings(&mut self, bytes: Option<usize>) -> Actions {
        let mut actions = Actions::new();
        self.check_memory(bytes, &mut actions);
        actions
    }

    /// Fails the read if `bytes` exceeds the memory that the caller has reserved for siblings (`siblings_bytes_max`).
    pub(super) fn check_memory(&mut self, bytes: Option<usize>, actions: &mut Actions) {
        let Some(bytes) = bytes else { return };
        let Some(bytes_max) = self.request.siblings_bytes_max else { return };
        if self.is_answered || bytes <= bytes_max {
            return;
        }

        self.lacks_memory = true;
        self.merged = MergedReplies::default();
        self.answer(Err(Failure::NeedsMemory(bytes)), actions);
    }
}
