//! Reads that meet larger siblings than their caller has reserved memory for.
//!
//! A node often learns the size of a key only from the first reply. If many reads kept such a reply while they waited for memory
//! or for a vote, they would take any amount. So the read drops it and ends at once. Its caller waits for the memory, and reads
//! again. That read also makes the repairs.

use super::{MergedReplies, Read};
use crate::Actions;
use crate::answer::Failure;

impl Read {
    /// Tells the read what other requests have found. A read that waits for busy replicas then need not fetch the siblings itself,
    /// only to drop them.
    pub fn notice_siblings(&mut self, bytes: Option<usize>) -> Actions {
        let mut actions = Actions::new();
        self.check_memory(bytes, &mut actions);
        actions
    }

    /// Ends the read if it may not hold siblings of this size.
    pub(super) fn check_memory(&mut self, bytes: Option<usize>, actions: &mut Actions) {
        let (Some(bytes), Some(bytes_max)) = (bytes, self.request.siblings_bytes_max) else { return };
        if self.answered || bytes <= bytes_max {
            return;
        }

        self.lacks_memory = true;
        self.merged = MergedReplies::default();
        self.answer(Err(Failure::NeedsMemory(bytes)), actions);
    }
}
