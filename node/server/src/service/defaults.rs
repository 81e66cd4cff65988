//! Changes the default N, R, W, `strict` and `compatibility`. `catalogue/defaults.rs` has the rules.

use rondo_ring::{ClusterVersion, Compatibility};
use serde_json::{Map, Value};

use crate::catalogue::defaults::Defaults;
use crate::catalogue::error::BucketError;
use crate::service::Service;

impl Service {
    /// The release whose results the cluster gives. `None` while this node is no member.
    pub fn compatibility(&self) -> Option<Compatibility> {
        let view = self.view()?;
        Some(self.buckets().chosen().compatibility(view.topology()))
    }

    /// Returns what [`set_defaults`](Self::set_defaults) would make of the defaults. Changes nothing.
    pub fn plan_defaults(&self, fields: &Map<String, Value>) -> Result<Defaults, BucketError> {
        let view = self.view().ok_or(BucketError::NotServing)?;
        let needed = if fields.contains_key(Defaults::COMPATIBILITY) {
            ClusterVersion::COMPATIBILITY
        } else if fields.contains_key("strict") {
            ClusterVersion::STRICT_BUCKETS
        } else {
            ClusterVersion::CHANGING_DEFAULTS
        };
        if view.cluster_version() < needed {
            return Err(BucketError::Upgrading(needed));
        }
        self.buckets().chosen().changed(fields, view.topology().places()).map_err(BucketError::Refused)
    }

    /// Changes the defaults. Another N takes effect by a resize, which begins within seconds.
    pub async fn set_defaults(&self, fields: Map<String, Value>) -> Result<Defaults, BucketError> {
        let (known, view) = (self.plan_defaults(&fields)?, self.view().ok_or(BucketError::NotServing)?);
        let edit = self.shared.membership.edit(move |entries, writes| {
            if !entries.are_decided() {
                return Err(BucketError::Upgrading(ClusterVersion::CHANGING_DEFAULTS));
            }
            let changed = known.of(entries).changed(&fields, view.topology().places()).map_err(BucketError::Refused)?;
            writes.push(changed.entry());
            Ok(changed)
        });
        Ok(edit.await?.0)
    }
}
