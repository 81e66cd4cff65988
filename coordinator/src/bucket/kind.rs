//! The four kinds of bucket, and the rules for properties that only some kinds have.
//!
//! A bucket's *kind* follows from its properties `mode` and `conflict`. A *conversion* (`rondo bucket convert`) changes
//! the kind of a bucket that holds data, by rewriting all its keys. This file computes the properties that result.
//!
//! A `Bucket` is the properties of a bucket, and a `Property` describes one of them: which kinds have it, and what a
//! conversion does with it. A conversion `Chooses` `mode`, `conflict` and `n`, which the operator can set, and `Keeps`
//! the others. `fields` is always the JSON object that the client has sent, such as `{"conflict":"lww"}`.

use rondo_storage::versions::Conflict;
use serde_json::{Map, Value};

use super::properties::{Conversion, Property};
use super::{Bucket, FieldError, Mode};

/// The kind of a bucket, which follows from its `mode` and `conflict`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketKind {
    /// Concurrent writes are kept as siblings.
    Siblings,
    /// The last of concurrent writes wins.
    Lww,
    /// Values are JSON documents, and concurrent writes are merged.
    Merge,
    /// Each key is a register.
    Linearizable,
}

impl Bucket {
    /// The kind of this bucket.
    pub fn kind(&self) -> BucketKind {
        match (self.mode, self.conflict) {
            (Mode::Linearizable, _) => BucketKind::Linearizable,
            (Mode::Eventual, Conflict::Siblings) => BucketKind::Siblings,
            (Mode::Eventual, Conflict::Lww) => BucketKind::Lww,
            (Mode::Eventual, Conflict::Merge) => BucketKind::Merge,
        }
    }

    /// Returns the properties after a conversion that sets these fields. Every other property keeps its value if the
    /// new kind has it, and the internal state stays too.
    ///
    /// [`changed`](Self::changed) applies an ordinary change of properties. A conversion differs from it in three ways:
    ///
    /// - Only `mode`, `conflict` and `n` can be set.
    /// - The N of a linearizable bucket can change.
    /// - Setting `conflict` alone makes a linearizable bucket eventual.
    pub fn converted(&self, fields: &Map<String, Value>) -> Result<Self, Vec<FieldError>> {
        let errors = refuse_in_conversion(fields);
        if !errors.is_empty() {
            return Err(errors);
        }

        // `changed` refuses a new N for a linearizable bucket. A conversion writes all keys anew and can allow it, so
        // it starts from an eventual copy of the properties.
        let as_eventual = Self { mode: Mode::Eventual, ..self.clone() };

        // The copy is made linearizable again if the bucket was, unless the conversion sets `mode` or `conflict`.
        let mut fields = fields.clone();
        if self.is_linearizable() && !fields.contains_key("conflict") {
            fields.entry("mode").or_insert_with(|| "linearizable".into());
        }

        let mut converted = as_eventual.changed(&fields);

        // An error can be about a property that the client has not sent: the new N may be too low for the bucket's R or
        // W. A conversion cannot set those, so the message says how to.
        if let Err(errors) = &mut converted {
            for error in errors.iter_mut().filter(|error| !fields.contains_key(&error.field)) {
                error.allowed.push_str("; change it first, with `rondo bucket set`");
            }
        }
        converted
    }

    /// The properties that this bucket has set, and that it loses when it is [converted](Self::converted) to `after`.
    pub fn lost_by_conversion(&self, after: &Self) -> Vec<&'static str> {
        // A kept property differs afterwards only if the new kind lacks it, so that it was reset to its default.
        let normally_kept = Property::ALL.iter().filter(|property| property.conversion() == Conversion::Keeps);
        let lost = normally_kept.filter(|property| property.differs(self, after));
        lost.map(Property::name).collect()
    }

    /// Returns an error for each of the fields that only other kinds of bucket have. `self` is the result of applying
    /// `fields`, so its kind is the new one.
    pub(super) fn refuse_other_kinds(&self, fields: &Map<String, Value>) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let foreign_properties = Property::ALL.iter().filter(|property| !property.applies_to(self.kind()));

        for property in foreign_properties {
            let name = property.name();
            let Some(value) = fields.get(name) else { continue };

            if self.is_linearizable() {
                let own = Property::names(|other| other.applies_to(BucketKind::Linearizable));
                let allowed = format!("{name} only in eventual buckets; a linearizable bucket has {own}");
                errors.push(FieldError::new(name, value, allowed));
                continue;
            }

            // An eventual bucket refuses only a value other than the default. So a client can read a linearizable
            // bucket's JSON, and send it back with another mode.
            if property.differs(self, &Self::default()) {
                errors.push(FieldError::new(name, value, format!("{name} only in linearizable buckets")));
            }
        }

        errors
    }

    /// Resets the properties that only other kinds of bucket have.
    pub(super) fn reset_other_kinds(&mut self) {
        let kind = self.kind();
        for property in Property::ALL.iter().filter(|property| !property.applies_to(kind)) {
            property.copy(&Self::default(), self);
        }
    }
}

/// Returns an error for each of the fields that names a property which a conversion cannot set.
fn refuse_in_conversion(fields: &Map<String, Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (field, value) in fields {
        if let Some(property) = Property::named(field)
            && property.conversion() == Conversion::Keeps
        {
            let chosen = Property::names(|property| property.conversion() == Conversion::Chooses);
            errors.push(FieldError::new(field, value, format!("only {chosen} in a conversion")));
        }
    }
    errors
}
