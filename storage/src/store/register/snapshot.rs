//! Lets a backup read the registers of this disk as they were at one moment, while writes go on.
//!
//! A snapshot can look up a row, but cannot list rows. The backup finds the keys by scanning the current rows instead.
//! That scan misses no key of the snapshot, because no register is reaped while a snapshot exists.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::engine::PinnedObjects;
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::{Registers, StoreCore, StoreError};
use crate::versions::Object;

/// The registers of this disk at one moment. No register is reaped while it exists.
///
/// It keeps the engine's files of that moment open, and so delays the reuse of their space.
pub struct RegisterSnapshot {
    core: Arc<StoreCore>,
    objects: Box<dyn PinnedObjects>,
}

impl Registers<'_> {
    /// Takes a snapshot of all published writes. It copies nothing, and does not wait for the disk.
    ///
    /// A write is *published* once reads can see it. The call fails if the disk has no room for new values.
    pub fn snapshot(&self) -> Result<RegisterSnapshot, StoreError> {
        self.core.check_space(AllowedWrites::Everything)?;
        let objects = self.core.engine.pin_objects()?;
        self.core.registers.snapshots.fetch_add(1, Ordering::SeqCst);
        Ok(RegisterSnapshot { core: self.core.clone(), objects })
    }
}

impl RegisterSnapshot {
    /// The envelope that a row had. Waits for the disk.
    pub fn row(&self, row: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.objects.get(row)? {
            Some(envelope) if Object::decode(&envelope).is_err() => Err(StoreError::Damaged),
            found => Ok(found),
        }
    }

    /// Whether the disk is so full that the snapshot should be dropped.
    pub fn needs_its_space(&self) -> bool {
        self.core.check_space(AllowedWrites::Everything).is_err()
    }
}

impl Drop for RegisterSnapshot {
    fn drop(&mut self) {
        self.core.registers.snapshots.fetch_sub(1, Ordering::SeqCst);

        // Reaping has skipped the registers while the snapshot existed, so it has to visit every partition again.
        if let Some(serving) = self.core.serving.get() {
            for partition in serving.trees.partitions().all() {
                serving.stable.set_due(partition);
            }
        }
    }
}
