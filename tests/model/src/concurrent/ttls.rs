//! When a TTL explains that a value is missing, and when it must have ended the value.

use super::Judge;
use crate::copy::{Expiry, keeps_ttl};
use crate::history::Operation;

impl Judge<'_> {
    fn expiry(&self, write: usize) -> Option<Expiry> {
        Expiry::set_by(&self.calls[write], self.bucket, self.circumstances.clock_error)
    }

    /// The writes that may have set the TTL of what `origin` wrote, by the end of a read. A document has one TTL for
    /// all fields. A plain version has its own.
    fn setters(&self, origin: usize, read: usize) -> impl Iterator<Item = usize> {
        self.writes_until(read).filter(move |&write| {
            let is_refresh = self.calls[write].request.operation == Operation::Refresh;
            self.is_document() || write == origin || is_refresh && self.calls[write].ended >= self.calls[origin].began
        })
    }

    /// Whether a TTL that has ended may hide what `origin` wrote. One that was replaced in time may not, whatever a stale
    /// node has done meanwhile. Nor may the TTL of an earlier life of the key.
    pub(super) fn may_have_expired(&self, origin: usize, read: usize) -> bool {
        let calls = self.calls;
        self.setters(origin, read).any(|setter| {
            let Some(expiry) = self.expiry(setter) else { return false };
            let replaces_it = |later: usize| {
                let request = &calls[later].request;
                let may_leave_fields = request.operation == Operation::Delete && request.context.is_some();
                let is_in_time = !expiry.may_have_passed(calls[later].ended);
                calls[setter].precedes(&calls[later])
                    && self.knows(read, later)
                    && !(keeps_ttl(request, self.bucket.kind) || may_leave_fields)
                    && if self.is_document() {
                        is_in_time || later == origin || calls[later].precedes(&calls[origin])
                    } else {
                        is_in_time && calls[origin].precedes(&calls[later])
                    }
            };
            expiry.may_have_passed(calls[read].ended)
                && !expiry.has_passed(calls[origin].began)
                && !self.setters(origin, read).any(replaces_it)
        })
    }

    /// Whether every TTL that it may have had has ended.
    pub(super) fn has_expired(&self, origin: usize, read: usize) -> bool {
        let has_passed = |setter| self.expiry(setter).is_some_and(|expiry| expiry.has_passed(self.calls[read].began));
        self.setters(origin, read).all(has_passed)
    }
}
