//! The table of bucket properties, with one row for each field of [`Bucket`].
//!
//! Code that handles all properties alike loops over this table, so it cannot overlook one. A row says:
//!
//! - `kinds`: which kinds of bucket have the property;
//! - `requires`: which cluster version some of its values need;
//! - `restore`: which value wins when a backup is restored to a bucket of another kind;
//! - `conversion`: whether `rondo bucket convert` can set it;
//! - `parse`: how its JSON value is parsed.
//!
//! The *kinds* are siblings, last writer wins (`Lww`), documents (`Merge`) and linearizable. A *conversion* rewrites a
//! bucket's keys to change its kind. A cluster version is named after one feature that begins with it, but can bring
//! others: `REGIONS` also brings `conditions`, `keep_changes` and `indexes`.

use rondo_ring::{ClusterVersion, ReplicationFactor};
use rondo_storage::engine::Durability;
use rondo_storage::store::BlindPut;
use rondo_storage::versions::Conflict;
use serde_json::{Map, Value};

use super::values::{boolean, duration, keyword, level, number, quota, replicas};
use super::{Bucket, BucketKind, Conditions, FieldError, Mode, QuorumKind, indexes};
use crate::consistency_level::LevelUse;

/// One bucket property: a row of the table.
#[derive(Debug)]
pub struct Property {
    name: &'static str,
    kinds: &'static [BucketKind],
    /// In ascending order of version.
    requires: &'static [Requirement],
    restore: Restore,
    conversion: Conversion,
    /// Parses a JSON value and stores it in the property's field.
    set: fn(&mut Bucket, &Value) -> Result<(), String>,
    /// Copies the field from the first bucket to the second.
    copy: fn(&Bucket, &mut Bucket),
    /// Compares the field in two buckets.
    differs: fn(&Bucket, &Bucket) -> bool,
}

/// A cluster version that some values of a property need, because members of earlier releases would ignore them.
#[derive(Debug)]
struct Requirement {
    version: ClusterVersion,
    /// Whether the bucket has a value that needs `version`.
    applies: fn(&Bucket) -> bool,
    /// Describes the values that are allowed in earlier versions, for the error message.
    allowed_before: &'static str,
}

/// Which value a property gets when a backup is restored to a bucket that is of another kind and has its own properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restore {
    /// The value in the backup replaces the bucket's value.
    TakesSaved,
    /// The bucket keeps its value, unless it only has the default.
    PrefersOwn,
}

/// What a conversion to another kind does with a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conversion {
    /// The operator can set it. Such properties decide how and where keys are stored.
    Chooses,
    /// The property keeps its value, if the new kind of bucket has the property.
    Keeps,
}

const ALL: &[BucketKind] = &[BucketKind::Siblings, BucketKind::Lww, BucketKind::Merge, BucketKind::Linearizable];
const EVENTUAL: &[BucketKind] = &[BucketKind::Siblings, BucketKind::Lww, BucketKind::Merge];
const LINEARIZABLE: &[BucketKind] = &[BucketKind::Linearizable];

/// Builds the table from one row for each field of [`Bucket`]. `parse` gets the JSON value and the current properties.
macro_rules! table {
    ($($field:ident {
        kinds: $kinds:expr,
        requires: $requires:expr,
        restore: $restore:expr,
        conversion: $conversion:expr,
        parse: $parse:expr,
    })*) => {
        pub(super) const NAMES: &[&str] = &[$(stringify!($field)),*];

        const TABLE: &[Property] = &[$(Property {
            name: stringify!($field),
            kinds: $kinds,
            requires: $requires,
            restore: $restore,
            conversion: $conversion,
            set: |bucket, value| {
                let parse: fn(&Value, &Bucket) -> Result<_, String> = $parse;
                bucket.$field = parse(value, bucket)?;
                Ok(())
            },
            copy: |from, to| to.$field.clone_from(&from.$field),
            differs: |one, other| one.$field != other.$field,
        }),*];

        // If this does not compile, a field of `Bucket` has no row in the table.
        const _: fn(Bucket) -> Bucket = |bucket| Bucket { $($field: bucket.$field,)* state: bucket.state };
    };
}

table! {
    n {
        kinds: ALL,
        requires: &[Requirement {
            version: ClusterVersion::NINE_COPIES,
            applies: |bucket| bucket.n.get() > ReplicationFactor::EARLIER_MAX,
            allowed_before: "1 to 7",
        }],
        restore: Restore::PrefersOwn,
        conversion: Conversion::Chooses,
        parse: |value, _| number(value, 1, ReplicationFactor::MAX.into()).and_then(replicas),
    }
    r {
        kinds: EVENTUAL,
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Keeps,
        parse: |value, _| level(value, LevelUse::Read),
    }
    w {
        kinds: EVENTUAL,
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Keeps,
        parse: |value, _| level(value, LevelUse::Write),
    }
    quorum {
        kinds: EVENTUAL,
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Keeps,
        parse: |value, _| keyword(value, &[("strict", QuorumKind::Strict), ("sloppy", QuorumKind::Sloppy)]),
    }
    mode {
        kinds: ALL,
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Chooses,
        parse: |value, _| keyword(value, &[("eventual", Mode::Eventual), ("linearizable", Mode::Linearizable)]),
    }
    conflict {
        kinds: EVENTUAL,
        // `merge` needs a catalogue that the voters decide. The server checks that when it edits the bucket's entry.
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Chooses,
        parse: |value, _| {
            keyword(value, &[("siblings", Conflict::Siblings), ("lww", Conflict::Lww), ("merge", Conflict::Merge)])
        },
    }
    blind_put {
        kinds: EVENTUAL,
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Keeps,
        parse: |value, _| keyword(value, &[("overwrite", BlindPut::Overwrite), ("sibling", BlindPut::Sibling)]),
    }
    conditions {
        kinds: EVENTUAL,
        requires: &[Requirement {
            version: ClusterVersion::REGIONS,
            applies: |bucket| bucket.conditions != Conditions::Global,
            allowed_before: "global",
        }],
        restore: Restore::TakesSaved,
        conversion: Conversion::Keeps,
        parse: |value, _| keyword(value, &[("global", Conditions::Global), ("regional", Conditions::Regional)]),
    }
    durability {
        kinds: ALL,
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Keeps,
        parse: |value, _| keyword(value, &[("fsync", Durability::Fsync), ("interval", Durability::Interval)]),
    }
    ttl {
        kinds: ALL,
        requires: &[],
        restore: Restore::PrefersOwn,
        conversion: Conversion::Keeps,
        parse: |value, _| duration(value, "no expiry"),
    }
    max_siblings {
        kinds: EVENTUAL,
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Keeps,
        parse: |value, _| number(value, 1, Bucket::SIBLINGS_MAX),
    }
    lease_reads {
        kinds: LINEARIZABLE,
        requires: &[],
        restore: Restore::TakesSaved,
        conversion: Conversion::Keeps,
        parse: |value, _| boolean(value).ok_or_else(|| "true, false".into()),
    }
    limits {
        kinds: ALL,
        requires: &[],
        restore: Restore::PrefersOwn,
        conversion: Conversion::Keeps,
        parse: |value, bucket| Ok(bucket.limits.changed(value)?),
    }
    quota {
        kinds: ALL,
        requires: &[Requirement {
            version: ClusterVersion::QUOTAS,
            applies: |bucket| bucket.quota.is_some(),
            allowed_before: "null",
        }],
        restore: Restore::PrefersOwn,
        conversion: Conversion::Keeps,
        parse: |value, _| quota(value),
    }
    keep_changes {
        kinds: ALL,
        requires: &[Requirement {
            version: ClusterVersion::REGIONS,
            applies: |bucket| bucket.keep_changes.is_some(),
            allowed_before: "null",
        }],
        restore: Restore::PrefersOwn,
        conversion: Conversion::Keeps,
        parse: |value, _| duration(value, "none"),
    }
    indexes {
        kinds: ALL,
        requires: &[
            Requirement {
                version: ClusterVersion::REGIONS,
                applies: |bucket| !bucket.indexes.is_empty(),
                allowed_before: "null",
            },
            Requirement {
                version: ClusterVersion::INDEX_OPTIONS,
                applies: |bucket| bucket.indexes.values().any(|index| !index.is_plain()),
                allowed_before: "lists of JSON Pointers",
            },
        ],
        restore: Restore::PrefersOwn,
        conversion: Conversion::Keeps,
        parse: |value, _| indexes::parse(value),
    }
    strict {
        kinds: ALL,
        requires: &[Requirement {
            version: ClusterVersion::STRICT_BUCKETS,
            applies: |bucket| bucket.strict.is_some(),
            allowed_before: "null",
        }],
        restore: Restore::PrefersOwn,
        conversion: Conversion::Keeps,
        parse: |value, _| match value {
            Value::Null => Ok(None),
            _ => boolean(value).map(Some).ok_or_else(|| "true, false; null for the default".into()),
        },
    }
}

impl Property {
    /// All properties.
    pub const ALL: &[Self] = TABLE;

    /// Its name in the JSON of a bucket.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Whether buckets of this kind have it.
    pub fn applies_to(&self, kind: BucketKind) -> bool {
        self.kinds.contains(&kind)
    }

    pub(super) fn named(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|property| property.name == name)
    }

    /// The names of the selected properties, as in `n, mode and ttl`.
    pub(super) fn names(is_selected: impl Fn(&Self) -> bool) -> String {
        let names = Vec::from_iter(Self::ALL.iter().filter(|property| is_selected(property)).map(Self::name));

        match names.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
            _ => names.concat(),
        }
    }

    pub(super) fn conversion(&self) -> Conversion {
        self.conversion
    }

    /// Sets the property in `bucket`. The error describes the allowed values.
    pub(super) fn set(&self, bucket: &mut Bucket, value: &Value) -> Result<(), String> {
        (self.set)(bucket, value)
    }

    pub(super) fn copy(&self, from: &Bucket, to: &mut Bucket) {
        (self.copy)(from, to);
    }

    pub(super) fn differs(&self, one: &Bucket, other: &Bucket) -> bool {
        (self.differs)(one, other)
    }
}

impl Bucket {
    /// Returns an error for each property whose value needs a later cluster version than `version`. The errors quote
    /// the values from `fields`, the client's request.
    pub fn refused_in(&self, version: ClusterVersion, fields: &Map<String, Value>) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let is_unmet = |requirement: &Requirement| version < requirement.version && (requirement.applies)(self);

        for property in Property::ALL {
            let Some(requirement) = property.requires.iter().find(|requirement| is_unmet(requirement)) else {
                continue;
            };

            let value = fields.get(property.name).unwrap_or(&Value::Null);
            let allowed = format!("{}, until the upgrade of the cluster is finished", requirement.allowed_before);
            errors.push(FieldError::new(property.name, value, allowed));
        }

        errors
    }

    /// Returns the properties that a bucket has after a backup of another kind of bucket is restored to it.
    ///
    /// `self` has the properties in the backup, and `own` has the bucket's properties before the restore.
    #[must_use]
    pub fn restored_over(&self, own: &Self, defaults: &Self) -> Self {
        let mut restored = self.clone();
        for property in Property::ALL {
            if property.restore == Restore::PrefersOwn && property.differs(own, defaults) {
                property.copy(own, &mut restored);
            }
        }
        restored
    }
}

#[cfg(test)]
mod tests;
