//! The entry points with which an operator changes the cluster's defaults: N, R, W, `strict` and `compatibility`.
//!
//! The defaults are one entry of the catalogue. `catalogue/defaults.rs` validates them, and applies them to buckets.
//!
//! `compatibility` names the release whose API results the cluster gives. A *resize* changes the N of the buckets that
//! follow the default, by moving their data.

use rondo_ring::{ClusterVersion, Compatibility};
use serde_json::{Map, Value};

use crate::catalogue::defaults::Defaults;
use crate::catalogue::error::BucketError;
use crate::service::Service;

impl Service {
    /// The release whose behaviour the cluster presents to clients. `None` until this node is a member.
    pub fn compatibility(&self) -> Option<Compatibility> {
        let view = self.view()?;
        Some(self.buckets().chosen().compatibility(view.topology()))
    }

    /// Returns what [`set_defaults`](Self::set_defaults) would make of the defaults. Changes nothing.
    pub fn plan_defaults(&self, fields: &Map<String, Value>) -> Result<Defaults, BucketError> {
        let view = self.view().ok_or(BucketError::NotServing)?;

        // Each of these fields came with a cluster version. The request needs that of the newest field that it sets.
        let needed_version = if fields.contains_key(Defaults::COMPATIBILITY) {
            ClusterVersion::COMPATIBILITY
        } else if fields.contains_key("strict") {
            ClusterVersion::STRICT_BUCKETS
        } else {
            ClusterVersion::CHANGING_DEFAULTS
        };
        if view.cluster_version() < needed_version {
            return Err(BucketError::Upgrading(needed_version));
        }

        // `chosen` returns the present defaults. The fields are validated against the replica slots of the regions.
        self.buckets().chosen().changed(fields, view.topology().places()).map_err(BucketError::Refused)
    }

    /// Changes the defaults. Another N takes effect by a resize, which begins within seconds.
    pub async fn set_defaults(&self, fields: Map<String, Value>) -> Result<Defaults, BucketError> {
        let planned = self.plan_defaults(&fields)?;
        let view = self.view().ok_or(BucketError::NotServing)?;

        let editing = self.shared.membership.edit(move |entries, writes| {
            // Only the catalogue can hold defaults, not the registry that it replaces.
            if !entries.are_decided() {
                return Err(BucketError::Upgrading(ClusterVersion::CHANGING_DEFAULTS));
            }

            // The plan may rest on outdated defaults, so the fields are applied again to those in the latest entries.
            let latest = planned.of(entries);
            let changed = latest.changed(&fields, view.topology().places()).map_err(BucketError::Refused)?;
            writes.push(changed.entry());
            Ok(changed)
        });

        let (changed, _) = editing.await?;
        Ok(changed)
    }
}
