//! The kinds of bucket, and the properties that a bucket has after it is converted to another kind.

use rondo_storage::versions::Conflict;
use serde_json::{Map, Value};

use super::properties::{Conversion, Property};
use super::{Bucket, FieldError, Mode};

/// What `mode` and `conflict` make of a bucket.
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

    /// The properties after a conversion that sets these fields. Every other property stays if the new kind has it, and
    /// so does the state.
    ///
    /// It differs from [`changed`](Self::changed) in three ways. Only `mode`, `conflict` and `n` can be set. The N of a
    /// linearizable bucket can change. And `conflict` alone makes a linearizable bucket eventual.
    pub fn converted(&self, fields: &Map<String, Value>) -> Result<Self, Vec<FieldError>> {
        let mut errors = Vec::new();
        for (field, value) in fields {
            if Property::named(field).is_some_and(|property| property.conversion() == Conversion::Keeps) {
                let chosen = Property::names(|property| property.conversion() == Conversion::Chooses);
                errors.push(FieldError::new(field, value, format!("only {chosen} in a conversion")));
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }

        let mut fields = fields.clone();
        if self.is_linearizable() && !fields.contains_key("conflict") {
            fields.entry("mode").or_insert_with(|| "linearizable".into());
        }

        // All keys are written anew, so the N of the old registers does not bind the new ones.
        let mut converted = Self { mode: Mode::Eventual, ..self.clone() }.changed(&fields);

        // The new N may not allow an R or W that stays.
        if let Err(errors) = &mut converted {
            for error in errors.iter_mut().filter(|error| !fields.contains_key(&error.field)) {
                error.allowed.push_str("; change it first, with `rondo bucket set`");
            }
        }
        converted
    }

    /// The properties that this bucket has set, and that it loses when it is [converted](Self::converted) to `after`.
    pub fn lost_by_conversion(&self, after: &Self) -> Vec<&'static str> {
        let kept = Property::ALL.iter().filter(|property| property.conversion() == Conversion::Keeps);
        kept.filter(|property| property.differs(self, after)).map(Property::name).collect()
    }

    /// Refuses those of the fields that only other kinds of bucket have.
    pub(super) fn refuse_other_kinds(&self, fields: &Map<String, Value>) -> Vec<FieldError> {
        let mut errors = Vec::new();
        for property in Property::ALL.iter().filter(|property| !property.applies_to(self.kind())) {
            let name = property.name();
            let Some(value) = fields.get(name) else { continue };

            if self.is_linearizable() {
                let own = Property::names(|other| other.applies_to(BucketKind::Linearizable));
                let allowed = format!("{name} only in eventual buckets; a linearizable bucket has {own}");
                errors.push(FieldError::new(name, value, allowed));
            } else if property.differs(self, &Self::default()) {
                // The default is accepted, so that a client can send a linearizable bucket's JSON back with another mode.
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
