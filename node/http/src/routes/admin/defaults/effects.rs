//! Describes what a change of the default bucket properties would do, for the response of `POST /v1/admin/defaults` and
//! `POST /v1/admin/spread`. Nothing here changes the cluster.
//!
//! The description has the N, R, W and regions of each bucket before and after the change (its [`Copies`]), the bytes
//! that must be copied, and warnings about what clients can notice.
//!
//! *Places* are the regions' replica slots, and are empty in a cluster without regions. A bucket uses the first N of
//! them. For example, a change takes the default N from 3 to 6, and the places from `eu=3` to `eu=3 us=3`:
//!
//! - A bucket of 10 GB that follows the default gets three new replicas in `us`, so 30 GB are copied.
//! - A bucket with its own N of 3 stays in `eu`, and gets a note that says so.
//!
//! `Defaults::bucket` returns the properties of a bucket that follows all the defaults. A *level* is a value of R or W:
//! `local-quorum` is a majority of the replicas in the client's site, and `each-quorum` a majority in every site.

use std::sync::Arc;

use rondo_api::defaults::{AffectedBucket, Copies, DefaultsChange, RegionCopies};
use rondo_coordinator::{Bucket, ConsistencyLevel};
use rondo_ring::{Compatibility, ReplicaSlots, Topology};
use rondo_server::Defaults;

/// The smallest number of replicas in a region with which a local quorum survives the failure of a node.
const LOCAL_COPIES_MIN: u8 = 3;

/// A change of the defaults.
pub(super) struct Effects<'a> {
    /// The topology before the change.
    pub(super) topology: &'a Topology,
    pub(super) before: &'a Defaults,
    pub(super) after: &'a Defaults,
    /// The places after the change.
    pub(super) places: &'a ReplicaSlots,
}

impl Effects<'_> {
    /// Describes the change for these buckets. Each comes with its name, its properties and the bytes of its values.
    pub(super) fn describe<'b>(&self, buckets: impl Iterator<Item = (&'b str, Arc<Bucket>, u64)>) -> DefaultsChange {
        let buckets: Vec<_> = buckets.map(|(name, bucket, bytes)| self.describe_bucket(name, &bucket, bytes)).collect();
        let before = copies_of(self.before.bucket(), self.topology.places());
        let after = copies_of(self.after.bucket(), self.places);

        let mut warnings = self.quorum_warnings(&after);
        warnings.extend(self.replication_factor_warnings(&after));
        warnings.extend(self.fewer_replicas_warning(&before, &after));
        warnings.extend(self.strictness_warning());
        warnings.extend(self.compatibility_warning());
        warnings.extend(buckets.iter().filter_map(fewer_regions_warning));

        // The replica slots are listed only if they change.
        let places = if self.places == self.topology.places() { Vec::new() } else { by_region(self.places) };
        // The caller sets `changed` if it goes on to apply the change.
        DefaultsChange { changed: false, before, after, places, buckets, warnings }
    }

    fn describe_bucket(&self, name: &str, bucket: &Bucket, bytes: u64) -> AffectedBucket {
        // The bucket keeps the properties that it has set itself, and takes the others from the new defaults.
        let changed = self.after.applied_to(bucket.clone());
        let before = copies_of(bucket, self.topology.places());
        let after = copies_of(&changed, self.places);

        let bytes_copied = bytes * u64::from(self.new_replicas(&before, &after));
        let note = own_properties_note(name, &changed, &after);
        AffectedBucket { name: name.into(), before, after, bytes_copied, note }
    }

    /// The number of new copies that each key needs. With regions, a replica that moves to another region is new too.
    fn new_replicas(&self, before: &Copies, after: &Copies) -> u8 {
        if self.places.is_empty() {
            return self.replicas(after).saturating_sub(self.replicas(before));
        }
        after.regions.iter().map(|region| region.copies.saturating_sub(copies_in(before, &region.name))).sum()
    }

    /// The number of replicas that a key really gets. It is less than N if there are too few members or replica slots.
    fn replicas(&self, copies: &Copies) -> u8 {
        if self.places.is_empty() {
            // Without regions, `replicas_max` is the number of members.
            return self.topology.replicas_max().min(copies.n.into()) as u8;
        }
        copies.regions.iter().map(|region| region.copies).sum()
    }

    /// Warnings about what the new R and W mean for the clients of a bucket that follows the defaults.
    fn quorum_warnings(&self, after: &Copies) -> Vec<String> {
        let Bucket { n, r, w, .. } = **self.after.bucket();
        let spans_regions = after.regions.len() > 1;
        let reads_locally = r == ConsistencyLevel::LocalQuorum;
        let writes_locally = w == ConsistencyLevel::LocalQuorum;
        let mut warnings = Vec::new();

        // Without regions, a local quorum is local to a zone, so the warning can apply there too.
        let may_span_sites = spans_regions || self.places.is_empty();
        if may_span_sites && can_miss_remote_writes(r, w) {
            warnings.push(
                "A read can miss writes from another region or zone until they have been replicated. Writes to the same \
                 key on both sides can become siblings. Give each client the endpoints of one side only."
                    .to_owned(),
            );
        }

        if spans_regions && writes_locally {
            let loss = "If a region is lost, any writes that it has not yet replicated to another region are lost too.";
            let conditions = "A conditional write still needs a majority of the replicas across all regions, unless \
                              its bucket has conditions=regional.";
            warnings.push(loss.to_owned());
            warnings.push(conditions.to_owned());
        }

        if spans_regions && (reads_locally || writes_locally) {
            for RegionCopies { name, copies } in &after.regions {
                if *copies < LOCAL_COPIES_MIN {
                    warnings.push(format!(
                        "Region {name} has only {copies} of {LOCAL_COPIES_MIN} replicas, so local quorums fail there \
                         while a node is down."
                    ));
                }
            }
        }

        if spans_regions && !writes_locally {
            let warning = "Writes wait for other regions and can fail while a region is cut off. Use w=local-quorum \
                           to avoid this.";
            warnings.push(warning.to_owned());
        }

        // `count` is `None` for levels that depend on the sites, such as `local-quorum`.
        if let Some(read_count) = r.count(n)
            && let Some(write_count) = w.count(n)
            && read_count + write_count <= n.get()
        {
            warnings.push("R + W is not greater than N, so a read can miss an acknowledged write.".to_owned());
        }
        warnings
    }

    /// Warnings about the new default N.
    fn replication_factor_warnings(&self, after: &Copies) -> Vec<String> {
        let old_n = self.before.bucket().n;
        let n = self.after.bucket().n;
        let spans_regions = after.regions.len() > 1;
        let mut warnings = Vec::new();

        if n > old_n {
            warnings.push(format!(
                "A client that sends numeric R and W values is sure to read its own writes only if they add up to more \
                 than {}.",
                n.get()
            ));
        }

        if spans_regions && n != old_n {
            warnings.push(format!(
                "A new linearizable bucket gets n={} and needs a majority of those replicas for every request. With \
                 two equal regions, it is unavailable while they are cut off from each other. Give it a smaller n to \
                 keep it in the first region.",
                n.get()
            ));
        }

        let replicas = self.replicas(after);
        if replicas < n.get() {
            warnings.push(format!("The cluster has room for only {} of the {} replicas.", replicas, n.get()));
        }
        warnings
    }

    /// A warning if the property `strict` changes, which makes a bucket refuse requests that are probably mistakes.
    fn strictness_warning(&self) -> Option<String> {
        let effect = match (self.before.bucket().is_strict(), self.after.bucket().is_strict()) {
            (false, true) => "become strict: requests that currently get a Rondo-Warning will get a 400",
            (true, false) => "are no longer strict: requests with likely mistakes are accepted, with a Rondo-Warning",
            _ => return None,
        };
        Some(format!("Buckets that follow the default {effect}."))
    }

    /// A warning if the API switches between the behaviour of an earlier release (`Release4`) and the current one.
    fn compatibility_warning(&self) -> Option<String> {
        let after = self.after.compatibility(self.topology);
        if after == self.before.compatibility(self.topology) {
            return None;
        }

        let effect = match after {
            Compatibility::Release4 => {
                "A missing key will have no ETag. Every POST to a bucket will create a key that sorts by time, even if \
                 it is a retry with the same Idempotency-Key."
            }
            Compatibility::Current => {
                "A missing key will have the ETag `absent`. A POST to a bucket with an Idempotency-Key will create a \
                 key that does not sort by time."
            }
        };
        Some(effect.into())
    }

    fn fewer_replicas_warning(&self, before: &Copies, after: &Copies) -> Option<String> {
        let now = self.replicas(before);
        let then = self.replicas(after);
        if then >= now {
            return None;
        }
        Some(format!("Buckets with the default N keep {then} of their {now} replicas. The others are removed."))
    }
}

/// Whether a local quorum lets a read miss a write that another site has acknowledged.
fn can_miss_remote_writes(r: ConsistencyLevel, w: ConsistencyLevel) -> bool {
    let misses_local_write = w == ConsistencyLevel::LocalQuorum && r != ConsistencyLevel::All;

    let writes_to_every_site = matches!(w, ConsistencyLevel::All | ConsistencyLevel::EachQuorum);
    let local_read_misses = r == ConsistencyLevel::LocalQuorum && !writes_to_every_site;

    misses_local_write || local_read_misses
}

/// A warning if a bucket keeps its N but leaves a region. For example, when `eu=2 us=1` becomes `eu=3 us=3`, the first
/// three slots are all in `eu`, so a bucket with N=3 leaves `us`.
fn fewer_regions_warning(AffectedBucket { name, before, after, .. }: &AffectedBucket) -> Option<String> {
    if after.n != before.n {
        return None;
    }

    let regions_before = before.regions.iter().map(|region| region.name.as_str());
    let left: Vec<&str> = regions_before.filter(|region| copies_in(after, region) == 0).collect();
    let left = left.join(", ");
    if left.is_empty() {
        return None;
    }
    Some(format!("Bucket {name} keeps n={}, so it loses its replicas in {left}.", after.n))
}

/// Explains why a bucket does not follow all of the new defaults. `None` if it does.
fn own_properties_note(name: &str, bucket: &Bucket, after: &Copies) -> Option<String> {
    let place = match &after.regions[..] {
        [only] => format!(", so it is in {} only", only.name),
        _ => String::new(),
    };
    if bucket.is_linearizable() {
        return Some(format!("is linearizable and keeps its N{place} (see rondo bucket convert)"));
    }

    Some(match (bucket.state.has_own_n, bucket.state.has_own_levels) {
        (true, true) => {
            format!("has its own N, R and W{place}. To use the defaults: rondo bucket set {name} n=null r=null w=null")
        }
        (true, false) => format!("has its own N{place}. To use the default: rondo bucket set {name} n=null"),
        (false, true) => format!("has its own R and W. To use the defaults: rondo bucket set {name} r=null w=null"),
        (false, false) => return None,
    })
}

/// A bucket's N, R and W, and its number of replicas in each region.
fn copies_of(bucket: &Bucket, places: &ReplicaSlots) -> Copies {
    // A bucket uses the first N slots. With `eu=3 us=3` and N=4, it has three replicas in `eu` and one in `us`.
    let regions = by_region(&places.of_bucket(bucket.n));
    Copies { n: bucket.n.get(), r: bucket.r.to_string(), w: bucket.w.to_string(), regions }
}

fn by_region(places: &ReplicaSlots) -> Vec<RegionCopies> {
    places.iter().map(|(name, copies)| RegionCopies { name: name.into(), copies }).collect()
}

fn copies_in(copies: &Copies, region: &str) -> u8 {
    copies.regions.iter().find(|entry| entry.name == region).map_or(0, |entry| entry.copies)
}
