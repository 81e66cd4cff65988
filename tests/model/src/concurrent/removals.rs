//! Which writes may have removed a mark, and which must have (docs/start/consistency.md, "Conflicts"; docs/app/documents.md).

use super::Judge;
use super::marks::{self, Mark};
use crate::history::{Kind, Operation, Quorum, Request};

impl Judge<'_> {
    /// Whether a write asks for the removal of the mark, if it has seen it.
    fn aims_at(&self, write: usize, mark: &Mark) -> bool {
        match &self.calls[write].request.operation {
            Operation::Put(_) | Operation::Delete => !self.marks[write].contains(mark),
            Operation::Patch(patch) => marks::leaves("", patch).iter().any(|it| it != mark && it.collides_with(mark)),
            Operation::Get | Operation::JsonPatch(_) | Operation::Add(..) | Operation::Refresh => false,
        }
    }

    /// Whether a write may have taken the place of the mark that `origin` wrote.
    pub(super) fn may_remove(&self, write: usize, mark: &Mark, origin: usize) -> bool {
        let (call, began) = (&self.calls[write], self.calls[origin].began);
        let may_have_seen = match call.request.context {
            // The clocks decide a race.
            _ if self.bucket.kind == Kind::Lww => !self.knows(origin, write) && !call.precedes(&self.calls[origin]),
            None => began <= call.ended,
            Some(source) => self.may_cover(source, mark, origin),
        };
        may_have_seen && self.aims_at(write, mark)
    }

    /// Whether the context from the answer to a call may cover the mark that `origin` wrote.
    fn may_cover(&self, source: usize, mark: &Mark, origin: usize) -> bool {
        let call = &self.calls[source];
        // The answer to a patch does not say which fields its context covers.
        if self.is_document() && call.is_acknowledged() {
            return self.calls[origin].began <= call.ended;
        }
        // A read that takes a value for expired passes on that its client has seen it before.
        let passes_on = |earlier| self.may_have_expired(origin, source) && self.may_cover(earlier, mark, origin);
        self.marks[source].contains(mark)
            || call.request.operation == Operation::Get && call.request.context.is_some_and(passes_on)
    }

    /// Whether a write has removed the mark that `origin` wrote, for every read that knows the write.
    pub(super) fn removes(&self, write: usize, mark: &Mark, origin: usize) -> bool {
        let call = &self.calls[write];
        let follows = self.calls[origin].precedes(call);
        let has_seen = match (call.request.context, &call.request.operation) {
            (None, _) => follows,
            // A PUT removes what its client has taken out. It and a patch remove only what a replica within reach has.
            (Some(source), Operation::Put(_)) if self.is_document() => {
                follows && self.knows(source, origin) && marks::shown_by(&self.calls[source]).contains(mark)
            }
            (Some(source), Operation::Patch(_)) => follows && self.knows(source, origin),
            (Some(source), _) => self.knows(source, origin) && !self.may_miss_second_round(write, source, origin),
        };
        has_seen
            && !call.request.context.is_some_and(|source| self.may_withhold(source, origin))
            && self.aims_at(write, mark)
            && !(self.removes_object(write, mark) && self.has_missed_a_save(write))
    }

    /// Whether the context from a call may lack a write that its client has never seen. A local read leaves out what it takes
    /// for expired, because another site may have renewed it (docs/start/exceptions.md, "A missed renewal"). So does
    /// the read of a document that was made anew: if the old one turns out to be renewed, its fields are unseen writes.
    fn may_withhold(&self, source: usize, origin: usize) -> bool {
        let Request { operation, quorum, context, .. } = &self.calls[source].request;
        let may_be_anew = self.is_document() && !self.calls[source].versions().is_empty();
        let is_hidden = (*quorum == Quorum::Local || may_be_anew) && self.may_have_expired(origin, source);
        let is_met = *operation == Operation::Get && !is_hidden && self.calls[origin].precedes(&self.calls[source]);
        let inherits = |earlier| self.knows(earlier, origin) && !self.may_withhold(earlier, origin);
        let is_shown = source == origin || self.marks[source].iter().any(|shown| self.origin(shown) == Some(origin));
        !is_shown && !is_met && !context.is_some_and(inherits)
    }

    /// Whether a write without a majority of all replicas may have given the mark's field a value in a new document, because the
    /// old one had expired. If that was renewed elsewhere, it stays whole (docs/start/exceptions.md, "A missed renewal"). A read then
    /// has the old value as a conflict, and shows it only if the new one was removed.
    pub(super) fn may_write_beside(&self, write: usize, mark: &Mark, origin: usize, read: usize) -> bool {
        let call = &self.calls[write];
        let is_edit = matches!(call.request.operation, Operation::Patch(_)) || self.source_of_save(write).is_some();
        let is_hidden = || !marks::shown_by(&self.calls[read]).contains(mark);
        let may_be_removed = |new| self.writes_until(read).any(|later| self.may_remove(later, new, write));
        self.circumstances.allows_renewed_fields
            && is_edit
            && (!call.has_majority() || call.request.quorum == Quorum::Local)
            && self.marks[write].iter().any(|new| new.path == mark.path && (is_hidden() || may_be_removed(new)))
            && self.may_have_expired(origin, write)
    }

    /// Whether neither a write nor the call that its context is from must have met the last form of an overwrite.
    fn may_miss_second_round(&self, write: usize, source: usize, origin: usize) -> bool {
        let (write, overwrite) = (&self.calls[write], &self.calls[origin]);
        let Request { context, condition, has_key, .. } = &overwrite.request;
        let is_blind = self.bucket.kind == Kind::Lww || self.bucket.kind == Kind::Siblings && context.is_none();
        let is_met = write.client == overwrite.client
            || self.calls[source].request.operation == Operation::Get && overwrite.precedes(&self.calls[source])
            || write.request.has_key && overwrite.precedes(write);
        self.circumstances.allows_second_rounds && is_blind && condition.is_none() && !has_key && !is_met
    }

    /// Whether a write with a context may have met the PUT of a document that its client has not seen. It then leaves whole
    /// the objects that this PUT has changed.
    fn has_missed_a_save(&self, write: usize) -> bool {
        let Some(source) = self.calls[write].request.context else { return false };
        self.writes_until(write)
            .any(|save| save != write && self.source_of_save(save).is_some() && !self.knows(source, save))
    }

    /// For the PUT of a document with a context: the call that the context is from.
    fn source_of_save(&self, write: usize) -> Option<usize> {
        let request = &self.calls[write].request;
        request.context.filter(|_| self.is_document() && matches!(request.operation, Operation::Put(_)))
    }

    /// Whether a write asks for the removal of an object around the mark.
    fn removes_object(&self, write: usize, mark: &Mark) -> bool {
        match &self.calls[write].request.operation {
            _ if mark.path.is_empty() => false,
            Operation::Delete => true,
            Operation::Put(value) => {
                let parent = mark.path.rsplit_once('/').map_or("", |(parent, _)| parent);
                self.calls[write].request.context.is_none() || !value.pointer(parent).is_some_and(|it| it.is_object())
            }
            Operation::Patch(patch) => marks::leaves("", patch).iter().any(|leaf| mark.is_below(&leaf.path)),
            Operation::Get | Operation::JsonPatch(_) | Operation::Add(..) | Operation::Refresh => false,
        }
    }

    /// Whether a write is the PUT of a document with a context, and an object around the mark may have been removed since that
    /// context. The object is then stored whole, or it is gone.
    pub(super) fn saves_removed_object(&self, save: usize, mark: &Mark, read: usize) -> bool {
        let Some(source) = self.source_of_save(save) else { return false };
        let is_its_own = self.origin(mark) == Some(save);
        // A removal that the PUT must have met cannot take what the PUT has changed.
        let is_met = |write: usize| is_its_own && self.calls[write].precedes(&self.calls[save]);
        let is_unseen = |write: &usize| *write != save && !self.calls[*write].precedes(&self.calls[source]);
        self.writes_until(read).filter(is_unseen).any(|write| !is_met(write) && self.removes_object(write, mark))
    }
}
