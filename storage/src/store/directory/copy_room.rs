//! Limits the disk space that *copies* may take. Copies are the writes for which no client waits: the rows that
//! partition moves, refills and anti-entropy bring, and hints that are stored in the background.
//!
//! Clients may write until the free space falls to the *reserve* (`disk_space.rs`). Copies stop earlier, at a *margin*
//! above the reserve. So a move that does not fit stalls, and clients keep writing.
//!
//! The *room* is what copies may still add. With 80 GB of data and 20 GB free, the default margin is 5 GB. If the
//! reserve is 2 GB, the room is 20 - 2 - 5 = 13 GB.
//!
//! The store calls [`CopyRoom::measure`] once a second, and [`CopyRoom::take`] before each copy.

use parking_lot::Mutex;

/// The default margin is 1/20 of what the node could store: its data plus the free space. Other programs' files do not
/// count, so a node that shares a large file system does not pause its repairs while it has ample room.
const MARGIN_SHARE: u64 = 20;
/// The factor between a row's size and the room that it takes, because it can be in the commit log and in a table at
/// the same time. This is unrelated to the *copies* of the header.
const COPIES_PER_ROW: u64 = 2;
/// A refusal is forgotten after this many measurements, because the work may have been cancelled.
const REFUSAL_MEASUREMENTS: u8 = 60;

/// What a disk holds and has left.
#[derive(Clone, Copy, Debug)]
pub struct DiskFigures {
    /// The size of the node's data, including what has yet to be written to a table.
    pub data_bytes: u64,
    /// The bytes that will be free once all of the data is in tables.
    pub free_bytes: u64,
    /// The free bytes below which the writes of clients are refused.
    pub reserve_bytes: u64,
}

impl DiskFigures {
    /// The figures of a node that is assumed to have the default settings and its own file system.
    pub fn with_default_reserve(data_bytes: u64, free_bytes: u64) -> Self {
        let reserve_bytes = super::disk_space::share_of(data_bytes.saturating_add(free_bytes));
        Self { data_bytes, free_bytes, reserve_bytes }
    }

    /// The bytes that copies may add. Negative if the free space is already below the reserve plus the margin. Without
    /// `margin_bytes`, the default margin applies.
    pub fn copy_room_bytes(self, margin_bytes: Option<u64>) -> i64 {
        let capacity = self.data_bytes.saturating_add(self.free_bytes);
        let margin = margin_bytes.unwrap_or(capacity / MARGIN_SHARE);
        let kept_free = self.reserve_bytes.saturating_add(margin);
        signed(self.free_bytes) - signed(kept_free)
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Admits copies. The disk is measured once a second, and in that time a move can write far more than the margin. So
/// each copy is deducted from the last measurement.
#[derive(Debug)]
pub(in crate::store) struct CopyRoom {
    margin_bytes: Option<u64>,
    state: Mutex<RoomAccount>,
}

/// The last measurement, and what has happened since.
#[derive(Debug, Default)]
struct RoomAccount {
    /// The room at the last measurement. `None` if the file system does not tell its size.
    measured_bytes: Option<i64>,
    /// The size of the node's data at that time.
    data_bytes: u64,
    /// The bytes that copies have taken since.
    taken_bytes: u64,
    refusal: Option<Refusal>,
}

/// The last copy that was refused.
#[derive(Debug)]
struct Refusal {
    bytes: u64,
    /// The number of measurements since.
    age: u8,
}

impl CopyRoom {
    /// Admits everything until the first measurement.
    pub(in crate::store) fn new(margin_bytes: Option<u64>) -> Self {
        Self { margin_bytes, state: Mutex::default() }
    }

    /// Measures the room again. `read_figures` is called without the lock.
    pub(in crate::store) fn measure(&self, read_figures: impl FnOnce() -> Option<DiskFigures>) {
        // The figures include the copies admitted so far. They may miss those that are admitted while they are read, so
        // these later copies stay in `taken_bytes`.
        let taken_before = self.state.lock().taken_bytes;
        let figures = read_figures();

        let mut state = self.state.lock();
        state.measured_bytes = figures.map(|figures| figures.copy_room_bytes(self.margin_bytes));
        state.data_bytes = figures.map_or(0, |figures| figures.data_bytes);
        state.taken_bytes = state.taken_bytes.saturating_sub(taken_before);

        if let Some(refusal) = &mut state.refusal {
            refusal.age += 1;
            if refusal.age >= REFUSAL_MEASUREMENTS {
                state.refusal = None;
            }
        }
    }

    /// Takes the room for a row of this size. Returns false if there is too little.
    pub(in crate::store) fn take(&self, row_bytes: usize) -> bool {
        let mut state = self.state.lock();
        let Some(measured_bytes) = state.measured_bytes else { return true };

        let bytes = row_bytes as u64 * COPIES_PER_ROW;
        if signed(state.taken_bytes + bytes) > measured_bytes {
            state.refusal = Some(Refusal { bytes, age: 0 });
            return false;
        }

        state.taken_bytes += bytes;
        true
    }

    /// The current room: the last measurement, less what the node's data has grown since then to reach `data_bytes`.
    /// That growth includes clients' writes, unlike `taken_bytes`. `None` without a measurement.
    pub(in crate::store) fn bytes(&self, data_bytes: u64) -> Option<i64> {
        let state = self.state.lock();

        // An operator's command may ask right after a bulk load, before the next measurement, so growth is deducted.
        // Shrinkage is not added, because the engine may not have removed its files yet.
        let grown_bytes = data_bytes.saturating_sub(state.data_bytes);

        Some(state.measured_bytes?.saturating_sub(signed(grown_bytes)))
    }

    /// Whether a copy was refused in about the last minute, and is larger than all the measured room. A copy that
    /// failed only because of `taken_bytes` does not count, because the next measurement resets that.
    pub(in crate::store) fn are_copies_paused(&self) -> bool {
        let state = self.state.lock();
        match (&state.refusal, state.measured_bytes) {
            (Some(refusal), Some(measured_bytes)) => signed(refusal.bytes) > measured_bytes,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    fn measure(room: &CopyRoom, free_bytes: u64) {
        room.measure(|| Some(DiskFigures { data_bytes: 0, free_bytes, reserve_bytes: 1_000 }));
    }

    #[test]
    fn the_default_margin_follows_what_the_node_could_store() {
        let room = |data, free| DiskFigures::with_default_reserve(data, free).copy_room_bytes(None);
        assert_eq!(room(90 * MIB, 10 * MIB), 0);
        assert_eq!(room(95 * MIB, 5 * MIB), -signed(5 * MIB));
        assert_eq!(room(3_799 * GIB, 201 * GIB), 0);
    }

    #[test]
    fn a_burst_between_two_measurements_stays_within_the_room() {
        let room = CopyRoom::new(Some(500));
        measure(&room, 2_500);
        assert_eq!((0..100).filter(|_| room.take(100)).count(), 5);
        assert!(!room.are_copies_paused(), "the next measurement may find room");

        measure(&room, 2_000);
        assert_eq!((0..100).filter(|_| room.take(100)).count(), 2);
    }

    #[test]
    fn data_written_since_the_measurement_is_deducted_from_the_room() {
        let room = CopyRoom::new(Some(500));
        room.measure(|| Some(DiskFigures { data_bytes: 300, free_bytes: 2_500, reserve_bytes: 1_000 }));

        let rooms = [0, 300, 900, 1_500].map(|data_bytes| room.bytes(data_bytes));
        assert_eq!(rooms, [1_000, 1_000, 400, -200].map(Some));
    }

    #[test]
    fn a_copy_during_a_measurement_is_deducted_from_it() {
        let room = CopyRoom::new(Some(0));
        measure(&room, 1_200);
        room.measure(|| room.take(100).then_some(DiskFigures { data_bytes: 0, free_bytes: 200, reserve_bytes: 0 }));
        assert!(!room.take(100));
    }

    #[test]
    fn copies_are_paused_until_there_is_room_or_none_is_tried() {
        let room = CopyRoom::new(Some(500));
        measure(&room, 1_400);
        assert!(!room.are_copies_paused());
        assert!(!room.take(100) && room.are_copies_paused());

        measure(&room, 1_700);
        assert!(!room.are_copies_paused() && room.take(100));

        measure(&room, 1_400);
        assert!(room.are_copies_paused());
        (0..REFUSAL_MEASUREMENTS).for_each(|_| measure(&room, 1_400));
        assert!(!room.are_copies_paused());
    }
}
