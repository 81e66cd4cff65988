//! What a change of the defaults does to the buckets and their clients.

use std::sync::Arc;

use rondo_api::defaults::{AffectedBucket, Copies, DefaultsChange, RegionCopies};
use rondo_coordinator::{Bucket, ConsistencyLevel};
use rondo_ring::{Compatibility, Places, Topology};
use rondo_server::Defaults;

/// The least number of copies in a region with which a local quorum outlives the failure of a node.
const LOCAL_COPIES_MIN: u8 = 3;

/// A change of the defaults.
pub(super) struct Effects<'a> {
    /// The topology before the change.
    pub(super) topology: &'a Topology,
    pub(super) before: &'a Defaults,
    pub(super) after: &'a Defaults,
    /// The places after the change.
    pub(super) places: &'a Places,
}

impl Effects<'_> {
    /// The plan for these buckets, each with its properties and the size of its values.
    pub(super) fn of<'b>(&self, buckets: impl Iterator<Item = (&'b str, Arc<Bucket>, u64)>) -> DefaultsChange {
        let buckets = Vec::from_iter(buckets.map(|(name, bucket, bytes)| self.of_bucket(name, &bucket, bytes)));
        let (before, after) =
            (copies(self.before.bucket(), self.topology.places()), copies(self.after.bucket(), self.places));
        let mut warnings = self.of_clients(&after);
        warnings.extend(self.of_fewer_copies(&before, &after));
        warnings.extend(self.of_strictness());
        warnings.extend(self.of_compatibility());
        warnings.extend(buckets.iter().filter(|bucket| bucket.after.n == bucket.before.n).filter_map(of_fewer_regions));
        let places = if self.places == self.topology.places() { Vec::new() } else { by_region(self.places) };
        DefaultsChange { changed: false, before, after, places, buckets, warnings }
    }

    fn of_bucket(&self, name: &str, bucket: &Bucket, bytes: u64) -> AffectedBucket {
        let changed = self.after.applied_to(bucket.clone());
        let (before, after) = (copies(bucket, self.topology.places()), copies(&changed, self.places));
        let gained = match self.places.is_empty() {
            true => self.replicas(&after).saturating_sub(self.replicas(&before)),
            false => after.regions.iter().map(|it| it.copies.saturating_sub(copies_in(&before, &it.name))).sum(),
        };
        let note = note(name, &changed, &after);
        AffectedBucket { name: name.into(), before, after, bytes_copied: bytes * u64::from(gained), note }
    }

    /// The number of replicas that a key really gets.
    fn replicas(&self, copies: &Copies) -> u8 {
        match self.places.is_empty() {
            true => self.topology.replicas_max().min(copies.n.into()) as u8,
            false => copies.regions.iter().map(|region| region.copies).sum(),
        }
    }

    /// What clients can notice in a bucket with the new defaults.
    fn of_clients(&self, after: &Copies) -> Vec<String> {
        let Bucket { n, r, w, .. } = **self.after.bucket();
        let (is_spread, is_local) = (after.regions.len() > 1, w == ConsistencyLevel::LocalQuorum);
        let mut warnings = Vec::new();
        let mut warn = |applies: bool, text: &str| warnings.extend(applies.then(|| text.to_owned()));
        let reads_miss = is_local && r != ConsistencyLevel::All
            || r == ConsistencyLevel::LocalQuorum
                && ![ConsistencyLevel::All, ConsistencyLevel::EachQuorum].contains(&w);
        warn(
            reads_miss && (is_spread || self.places.is_empty()),
            "A read can miss writes from another region or zone until they have been replicated. Writes to the same \
             key on both sides can become siblings. Give each client the endpoints of one side only.",
        );
        warn(
            is_local && is_spread,
            "If a region is lost, any writes that it has not yet replicated to another region are lost too.",
        );
        warn(
            is_local && is_spread,
            "A conditional write still needs a majority of the replicas across all regions, unless its bucket has \
             conditions=regional.",
        );
        for RegionCopies { name, copies } in after.regions.iter().filter(|it| is_spread && it.copies < LOCAL_COPIES_MIN)
        {
            let text = format!(
                "Region {name} has only {copies} of {LOCAL_COPIES_MIN} replicas, so local quorums fail there while a \
                 node is down."
            );
            warn([r, w].contains(&ConsistencyLevel::LocalQuorum), &text);
        }
        warn(
            is_spread && !is_local,
            "Writes wait for other regions and can fail while a region is cut off. Use w=local-quorum to avoid this.",
        );
        let votes = r.count(n).zip(w.count(n)).map(|(r, w)| r + w);
        warn(
            votes.is_some_and(|votes| votes <= n.get()),
            "R + W is not greater than N, so a read can miss an acknowledged write.",
        );
        let text = format!(
            "A client that sends numeric R and W values is sure to read its own writes only if they add up to more \
             than {}.",
            n.get()
        );
        warn(n > self.before.bucket().n, &text);
        let text = format!(
            "A new linearizable bucket gets n={} and needs a majority of those replicas for every request. With two \
             equal regions, it is unavailable while they are cut off from each other. Give it a smaller n to keep \
             it in the first region.",
            n.get()
        );
        warn(is_spread && n != self.before.bucket().n, &text);
        let text = format!("The cluster has room for only {} of the {} replicas.", self.replicas(after), n.get());
        warn(self.replicas(after) < n.get(), &text);
        warnings
    }

    fn of_strictness(&self) -> Option<String> {
        let effect = match (self.before.bucket().is_strict(), self.after.bucket().is_strict()) {
            (false, true) => "become strict: requests that currently get a Rondo-Warning will get a 400",
            (true, false) => "are no longer strict: requests with likely mistakes are accepted, with a Rondo-Warning",
            _ => return None,
        };
        Some(format!("Buckets that follow the default {effect}."))
    }

    fn of_compatibility(&self) -> Option<String> {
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

    fn of_fewer_copies(&self, before: &Copies, after: &Copies) -> Option<String> {
        let (now, then) = (self.replicas(before), self.replicas(after));
        (then < now)
            .then(|| format!("Buckets with the default N keep {then} of their {now} replicas. The others are removed."))
    }
}

/// Other places can take a bucket that keeps its N out of a region.
fn of_fewer_regions(AffectedBucket { name, before, after, .. }: &AffectedBucket) -> Option<String> {
    let left = before.regions.iter().map(|region| region.name.as_str()).filter(|region| copies_in(after, region) == 0);
    let left = Vec::from_iter(left).join(", ");
    (!left.is_empty()).then(|| format!("Bucket {name} keeps n={}, so it loses its replicas in {left}.", after.n))
}

fn note(name: &str, bucket: &Bucket, after: &Copies) -> Option<String> {
    let place = match &after.regions[..] {
        [only] => format!(", so it is in {} only", only.name),
        _ => String::new(),
    };
    Some(match (bucket.state.has_own_n, bucket.state.has_own_levels) {
        _ if bucket.is_linearizable() => format!("is linearizable and keeps its N{place} (see rondo bucket convert)"),
        (true, true) => {
            format!("has its own N, R and W{place}. To use the defaults: rondo bucket set {name} n=null r=null w=null")
        }
        (true, false) => format!("has its own N{place}. To use the default: rondo bucket set {name} n=null"),
        (false, true) => format!("has its own R and W. To use the defaults: rondo bucket set {name} r=null w=null"),
        (false, false) => return None,
    })
}

fn copies(bucket: &Bucket, places: &Places) -> Copies {
    let regions = by_region(&places.of_bucket(bucket.n));
    Copies { n: bucket.n.get(), r: bucket.r.to_string(), w: bucket.w.to_string(), regions }
}

fn by_region(places: &Places) -> Vec<RegionCopies> {
    places.iter().map(|(name, copies)| RegionCopies { name: name.into(), copies }).collect()
}

fn copies_in(copies: &Copies, region: &str) -> u8 {
    copies.regions.iter().find(|it| it.name == region).map_or(0, |it| it.copies)
}
