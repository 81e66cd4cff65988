//! Writes a bucket's properties as JSON, for clients and for the catalogue.
//!
//! The JSON has only the properties that the bucket's mode has, and omits most optional properties while they are not
//! set. `Serialize` therefore cannot be derived on [`Bucket`] itself.

use std::num::NonZeroU64;

use rondo_ring::ReplicationFactor;
use rondo_storage::engine::Durability;
use rondo_storage::store::{BlindPut, Ttl};
use rondo_storage::versions::Conflict;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Bucket, Conditions, Indexes, Mode, QuorumKind};
use crate::consistency_level::ConsistencyLevel;
use crate::traffic_limits::TrafficLimits;

/// The fields of a bucket's JSON, in their order.
#[derive(Serialize)]
struct BucketJson<'a> {
    n: ReplicationFactor,
    #[serde(flatten)]
    eventual: Option<EventualFields>,
    mode: Mode,
    #[serde(serialize_with = "serialize_durability")]
    durability: Durability,
    ttl: Option<Ttl>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_reads: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limits: Option<TrafficLimits>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_changes: Option<Ttl>,
    #[serde(skip_serializing_if = "Indexes::is_empty")]
    indexes: &'a Indexes,
    #[serde(skip_serializing_if = "Option::is_none")]
    strict: Option<bool>,
}

/// The fields that only an eventual bucket has.
#[derive(Serialize)]
struct EventualFields {
    r: ConsistencyLevel,
    w: ConsistencyLevel,
    quorum: QuorumKind,
    conflict: Conflict,
    blind_put: BlindPut,
    #[serde(skip_serializing_if = "Option::is_none")]
    conditions: Option<Conditions>,
    max_siblings: u16,
}

impl Serialize for Bucket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The catalogue stores this JSON, so a property that is missing here would be lost. The pattern has no `..`,
        // so that a new property does not compile until it is handled.
        let Self {
            n,
            r,
            w,
            quorum,
            mode,
            conflict,
            blind_put,
            conditions,
            durability,
            ttl,
            max_siblings,
            lease_reads,
            limits,
            quota,
            keep_changes,
            ref indexes,
            strict,
            state: _,
        } = *self;

        // The default is omitted, because earlier releases do not know the field.
        let conditions = if conditions == Conditions::Global { None } else { Some(conditions) };

        let eventual = match mode {
            Mode::Eventual => Some(EventualFields { r, w, quorum, conflict, blind_put, conditions, max_siblings }),
            Mode::Linearizable => None,
        };
        let lease_reads = if self.is_linearizable() { Some(lease_reads) } else { None };
        let limits = if limits.are_set() { Some(limits) } else { None };

        let json = BucketJson {
            n,
            eventual,
            mode,
            durability,
            ttl,
            lease_reads,
            limits,
            quota,
            keep_changes,
            indexes,
            strict,
        };
        json.serialize(serializer)
    }
}

/// The word that stands for a [`Durability`] in a bucket's JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum DurabilityName {
    Fsync,
    Interval,
}

fn serialize_durability<S: Serializer>(durability: &Durability, serializer: S) -> Result<S::Ok, S::Error> {
    let name = match durability {
        Durability::Fsync => DurabilityName::Fsync,
        Durability::Interval => DurabilityName::Interval,
    };
    name.serialize(serializer)
}

pub(super) fn deserialize_durability<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Durability, D::Error> {
    match DurabilityName::deserialize(deserializer)? {
        DurabilityName::Fsync => Ok(Durability::Fsync),
        DurabilityName::Interval => Ok(Durability::Interval),
    }
}
