//! The entry points with which an operator changes the cluster's defaults: N, R, W, `strict` and `compatibility`.
//!
//! The defaults are one entry of the catalogue. `catalogue/defaults.rs` validates them, and applies them to buckets.
//!
//! `strict` turns likely mistakes in requests into errors instead of warnings. `compatibility` names the release whose
//! API behaviour the cluster presents to clients.

use rondo_ring::{ClusterVersion, Compatibility};
use serde_json::{Map, Value};

use crate::catalogue::defaults::Defaults;
use crate::catalogue::error::BucketError;
use crate::service::Service;

impl Service {
    /// The release whose behaviour the cluster presents to clients. `None` until this node is a member.
    pub fn compatibility(&self) -> Option<Compatibility> {
        let view = self.view()?;
        Some(self.buckets().current_defaults().compatibility(view.topology()))
    }

    /// Returns what [`set_defaults`](Self::set_defaults) would make of the defaults. Changes nothing.
    pub fn plan_defaults(&self, fields: &Map<String, Value>) -> Result<Defaults, BucketError> {
        let view = self.view().ok_or(BucketError::NotServing)?;

        // Each field was introduced in some cluster version. The cluster must have reached the version of the newest
        // field that the request sets.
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

        // `current_defaults` returns the present defaults. The new N is validated against `places`, the replica slots of the
        // regions.
        self.buckets().current_defaults().changed(fields, view.topology().places()).map_err(BucketError::Refused)
    }

    /// Changes the defaults. If N changes, the buckets that follow the default are *resized* by moving their data,
    /// which begins within seconds.
    pub async fn set_defaults(&self, fields: Map<String, Value>) -> Result<Defaults, BucketError> {
        let planned = self.plan_defaults(&fields)?;
        let view = self.view().ok_or(BucketError::NotServing)?;

        // `edit` runs the closure on the latest catalogue `entries`, and has the voters decide its `writes`.
        let editing = self.shared.membership.edit(move |entries, writes| {
            // Early in an upgrade, the entries still come from the older, gossiped registry, which cannot hold
            // defaults.
            if !entries.are_decided() {
                return Err(BucketError::Upgrading(ClusterVersion::CHANGING_DEFAULTS));
            }

            // `planned` may rest on outdated defaults. So read the defaults again from the entries (`with_entries`), and apply
            // the fields to those.
            let latest = planned.with_entries(entries);
            let changed = latest.changed(&fields, view.topology().places()).map_err(BucketError::Refused)?;
            writes.push(changed.entry());
            Ok(changed)
        });

        let (changed, _) = editing.await?;
        Ok(changed)
    }
}
