//! One file: its contents, and what the disk has of them.

use std::borrow::Cow;

use rondo_simulation::Random;

use super::End;

const PAGE_BYTES: usize = 4_096;

/// The contents of one file.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    now: Vec<u8>,
    kept: Vec<u8>,
    /// What the next sync keeps, if that is not `now` because an earlier sync failed.
    next: Option<Vec<u8>>,
}

impl File {
    pub(super) fn synced(content: Vec<u8>) -> Self {
        Self { now: content.clone(), kept: content, next: None }
    }

    pub(super) fn length(&self) -> usize {
        self.now.len()
    }

    /// Writes data. Returns whether the file has grown.
    pub(super) fn write(&mut self, at: usize, data: &[u8]) -> bool {
        let (before, end) = (self.now.len(), at + data.len());
        put(&mut self.now, at, data);
        if let Some(next) = &mut self.next {
            // The kernel writes whole pages.
            let (first, end) = (at / PAGE_BYTES * PAGE_BYTES, end.next_multiple_of(PAGE_BYTES).min(self.now.len()));
            put(next, first, &self.now[first..end]);
        }
        end > before
    }

    pub(super) fn resize(&mut self, length: usize) {
        self.now.resize(length, 0);
        self.next.iter_mut().for_each(|next| next.resize(length, 0));
    }

    pub(super) fn to_sync(&self) -> &[u8] {
        self.next.as_ref().unwrap_or(&self.now)
    }

    pub(super) fn sync_succeeded(&mut self, seen: Self) {
        self.kept = seen.kept;
    }

    pub(super) fn sync_failed(&mut self) {
        self.next = Some(self.kept.clone());
    }

    /// Returns what the disk has of the file after this end.
    pub(super) fn on(&self, end: End, random: &mut Random) -> Cow<'_, [u8]> {
        if end == End::Killed {
            return Cow::Borrowed(&self.now);
        }
        if end == End::Strict || self.kept == self.now {
            return Cow::Borrowed(&self.kept);
        }
        let mut grown = self.kept.clone();
        grown.resize(self.now.len(), 0);
        if end == End::Zeros {
            return Cow::Owned(grown);
        }
        let mut content = if random.chance(500) { grown } else { self.kept.clone() };
        let both = self.kept.len().min(self.now.len());
        for at in (0..both).step_by(PAGE_BYTES).filter(|_| random.chance(500)) {
            let end = (at + PAGE_BYTES).min(both);
            content[at..end].copy_from_slice(&self.now[at..end]);
        }
        Cow::Owned(content)
    }
}

fn put(content: &mut Vec<u8>, at: usize, data: &[u8]) {
    let end = at + data.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[at..end].copy_from_slice(data);
}
