//! Large values that are in memory because a reader holds them. Further readers get the same bytes, so a value takes its memory
//! once, however many requests ask for it at a time. Tables never change, so a shared value cannot be outdated.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::disk::row::{IoMode, ReadError};

/// Blocks above this size are shared.
pub(super) const SHARED_BYTES: usize = 256 << 10;

/// The values by their table and their offset in it. An entry keeps no value alive.
#[derive(Default)]
pub(super) struct SharedValues(Mutex<BTreeMap<(u64, u64), Weak<Slot>>>);

#[derive(Default)]
struct Slot {
    /// Held while the value is read from the disk.
    reading: Mutex<()>,
    value: OnceLock<Bytes>,
}

/// Keeps a slot alive for as long as its value is in use.
struct InUse {
    value: Bytes,
    _slot: Arc<Slot>,
}

impl AsRef<[u8]> for InUse {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

impl SharedValues {
    /// Returns the value that another reader holds or is reading, or else calls `read`.
    pub(super) fn get_or_read(
        &self,
        place: (u64, u64),
        mode: IoMode,
        read: impl FnOnce() -> Result<Bytes, ReadError>,
    ) -> Result<Bytes, ReadError> {
        let slot = self.slot(place);
        let value = slot.get_or_read(mode, read)?;
        Ok(Bytes::from_owner(InUse { value, _slot: slot }))
    }

    fn slot(&self, place: (u64, u64)) -> Arc<Slot> {
        let mut slots = self.0.lock();
        if let Some(slot) = slots.get(&place).and_then(Weak::upgrade) {
            return slot;
        }

        slots.retain(|_, slot| slot.strong_count() > 0);
        let slot = Arc::default();
        slots.insert(place, Arc::downgrade(&slot));
        slot
    }
}

impl Slot {
    fn get_or_read(&self, mode: IoMode, read: impl FnOnce() -> Result<Bytes, ReadError>) -> Result<Bytes, ReadError> {
        if let Some(value) = self.value.get() {
            return Ok(value.clone());
        }

        let _reading = match mode {
            IoMode::NonBlocking => self.reading.try_lock().ok_or(ReadError::NeedsDisk)?,
            IoMode::Blocking => self.reading.lock(),
        };
        if let Some(value) = self.value.get() {
            return Ok(value.clone());
        }

        let value = read()?;
        Ok(self.value.get_or_init(|| value).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(values: &SharedValues, offset: u64, on_disk: &'static str) -> Bytes {
        values.get_or_read((1, offset), IoMode::NonBlocking, || Ok(on_disk.into())).ok().unwrap()
    }

    #[test]
    fn a_value_is_read_again_only_after_its_last_reader_has_dropped_it() {
        let values = SharedValues::default();
        let held = get(&values, 0, "first").slice(1..);
        assert_eq!([get(&values, 0, "second"), get(&values, 9, "other")], ["first", "other"]);

        drop(held);
        assert_eq!(get(&values, 0, "third"), "third");
        assert_eq!(values.0.lock().len(), 1);
    }

    #[test]
    fn a_reader_that_may_not_wait_does_not_wait_for_another() {
        let values = SharedValues::default();
        let meanwhile = || values.get_or_read((1, 0), IoMode::NonBlocking, || Ok("copy".into()));
        assert!(matches!(values.get_or_read((1, 0), IoMode::Blocking, meanwhile), Err(ReadError::NeedsDisk)));
    }
}
