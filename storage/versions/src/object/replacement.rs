//! Tells whether a merge or an expiry removes all the values of an object.
//!
//! The store asks this of the object's [summary](Object::summary), which has the versions without their values. If no
//! value remains, the result is the same for the summary as for the whole object, so the store need not read the
//! values.

use super::Object;

impl Object {
    /// Whether a merge with `newer` removes every version of this object, because `newer` has seen and replaced each.
    pub fn is_replaced_by(&self, newer: &Self) -> bool {
        let is_comparable = self.has_plain_versions() && !newer.is_document() && self.generation == newer.generation;
        is_comparable && self.all().all(|version| newer.has_replaced(version.dot))
    }

    /// Whether every version has a value that [`drop_expired`](Self::drop_expired) drops at this time (µs since 1970).
    pub fn has_only_expired_values(&self, until_us: u64) -> bool {
        self.has_plain_versions() && self.all().all(|version| version.value.is_some() && !version.is_live(until_us))
    }

    /// Whether the object has versions, and no data outside their values. A document's fields and a transaction's
    /// intent can outlast a version, so the shortcut does not apply to them.
    fn has_plain_versions(&self) -> bool {
        !self.siblings.is_empty() && !self.is_document() && self.intent().is_none()
    }
}
