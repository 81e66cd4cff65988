//! Lets concurrent readers of a very large value share one copy of it in memory.
//!
//! While any reader holds the value, further readers get the same bytes. So the value takes its memory only once,
//! however many requests ask for it at a time. This is not a cache: the value is freed when its last reader drops it.
//! Tables never change, so a shared value cannot be out of date.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::BlockId;
use crate::disk::row::{IoMode, ReadError};

/// The values of blocks above this size are shared.
pub(super) const SHARED_BYTES: usize = 256 << 10;

/// The values that readers hold or are reading. An entry is a weak reference, and keeps no value alive.
#[derive(Default)]
pub(super) struct SharedValues(Mutex<BTreeMap<BlockId, Weak<ValueSlot>>>);

/// Where the readers of one value meet. The first of them fills it.
#[derive(Default)]
struct ValueSlot {
    /// Held while the value is read from the disk.
    reading: Mutex<()>,
    value: OnceLock<Bytes>,
}

/// Backs the `Bytes` that a reader gets, and so keeps the slot alive for as long as the value is in use.
struct ValueInUse {
    value: Bytes,
    _slot: Arc<ValueSlot>,
}

impl AsRef<[u8]> for ValueInUse {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

impl SharedValues {
    /// Returns the value that another reader holds or is reading, or else calls `read`.
    pub(super) fn get_or_read(
        &self,
        block: BlockId,
        mode: IoMode,
        read: impl FnOnce() -> Result<Bytes, ReadError>,
    ) -> Result<Bytes, ReadError> {
        let slot = self.slot(block);
        let value = slot.get_or_read(mode, read)?;
        Ok(Bytes::from_owner(ValueInUse { value, _slot: slot }))
    }

    /// Returns the slot of a block, which is created if no reader has one.
    fn slot(&self, block: BlockId) -> Arc<ValueSlot> {
        let mut slots = self.0.lock();
        if let Some(slot) = slots.get(&block).and_then(Weak::upgrade) {
            return slot;
        }

        // Dropping a value leaves its entry behind, so such entries are removed whenever one is added.
        slots.retain(|_, slot| slot.strong_count() > 0);

        let slot = Arc::default();
        slots.insert(block, Arc::downgrade(&slot));
        slot
    }
}

impl ValueSlot {
    fn get_or_read(&self, mode: IoMode, read: impl FnOnce() -> Result<Bytes, ReadError>) -> Result<Bytes, ReadError> {
        if let Some(value) = self.value.get() {
            return Ok(value.clone());
        }

        // A reader that may not wait for the disk may not wait for another reader either.
        let _reading = match mode {
            IoMode::NonBlocking => self.reading.try_lock().ok_or(ReadError::NeedsDisk)?,
            IoMode::Blocking => self.reading.lock(),
        };

        // The previous holder of the lock may have read the value.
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
