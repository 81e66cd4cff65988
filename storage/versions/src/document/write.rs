//! Applies an edit to an object, and makes the context for its answer.

use rondo_simulation::mutant;

use super::draft::Draft;
use super::entries::{Entries, Entry, Kind};
use super::head::fields_dot;
use super::life::Life;
use super::seen_fields::SeenFields;
use super::{Action, Author, Document, DocumentError, Edit, FIELDS_MAX, Footing, duplicates, merge, shown};
use crate::wire::Length;
use crate::{CausalContext, Dot, Object, Receipt};

impl Object {
    /// Applies a client's edit to a document, or to an empty object, in the form of cluster version 7. Returns the context for the
    /// response (V6). After an error the object is unchanged.
    pub fn edit(&mut self, edit: &Edit, author: &Author<'_>) -> Result<CausalContext, DocumentError> {
        self.edit_on(edit, author, Footing::default()).map(|(context, _)| context)
    }

    /// Like [`edit`](Self::edit), for any cluster version. Also returns the receipt that the row needs if the request has an id.
    pub fn edit_on(
        &mut self,
        edit: &Edit,
        author: &Author<'_>,
        footing: Footing,
    ) -> Result<(CausalContext, Receipt), DocumentError> {
        assert!(author.dot.actor == author.head.actor && author.dot < author.head, "the head follows the fields");
        assert!(!footing.is_exact || fields_dot(author.head) == author.dot, "a receipt names both dots");
        let mut seen_fields = SeenFields::read(&edit.seen_fields);
        // A PUT removes what its client has taken out of the document that it got. The fields of an ended life were not in that.
        // If they went one by one, a renewal could bring back only the member that another PUT has changed (D5).
        let got = if matches!(edit.action, Action::Replace(_)) { seen_fields.leave_ended_lives() } else { None };
        let author = &Author { seen: author.seen.map(|seen| got.as_ref().unwrap_or(seen)), ..*author };
        let held = self.counted_entries(author.dot);
        let held = held.to_vec();
        let life = Life::of(held.iter().copied()).at(author.now_us);
        let mut draft = Draft::new(self, &held, &life, (edit, &seen_fields), author, footing);
        let mut entries = draft.finish(&self.context)?;
        // Ann's PUT has changed `count`, and Bob removes the object without having seen that. He would leave only her `count`. So
        // the write is drafted again, and spares the object (D5).
        let partial = merge::entries_of_partial_puts(&held, |mark| life.has(mark) && !draft.has_seen(mark));
        let torn = merge::torn_objects(&partial, &held, &entries.to_vec(), |path| edit.action.removes_object(path));
        if !torn.is_empty() {
            draft = Draft::new(self, &held, &life, (edit, &seen_fields), author, footing).sparing(torn);
            entries = draft.finish(&self.context)?;
        }
        // What a PUT leaves out may have gone with its whole object, by a write that its client has seen and this node has not.
        // Removing those members one by one would leave the part that another PUT has changed.
        let may_tear = draft.is_behind && matches!(edit.action, Action::Replace(_));
        if may_tear && !merge::torn_objects(&partial, &held, &entries.to_vec(), |_| true).is_empty() {
            draft.refuse()?;
        }
        check_growth(&entries, &held, edit)?;
        let receipt = Receipt::new(author.metadata.write_id, author.head, author.now_us);
        let is_spared = draft.has_spared();
        let (amount, sum) = draft.counted.unzip();
        let receipt = Receipt { amount, sum, trace: draft.trace.encode(), ..receipt };
        let seen = author.seen.map(|seen| self.with_own_write(seen.clone(), author));
        self.context.insert_range(author.knows_after, author.head);
        debug_assert!(self.context.contains(author.dot), "the context covers the new entries");
        if let (Action::Delete, Some(seen)) = (&edit.action, author.seen.filter(|_| !is_spared)) {
            // This also removes what has yet to arrive. Any other write would lose the fields that it leaves alone.
            self.context.join(seen);
        }
        self.set_document(Document { entries, summarized: None });
        Ok((seen.map_or_else(|| self.seen().into_owned(), |seen| self.context_after(seen, author.dot)), receipt))
    }

    /// Adds a write to its client's context. A series of writes through one instance takes one range.
    fn with_own_write(&self, mut seen: CausalContext, author: &Author<'_>) -> CausalContext {
        let last = Dot { counter: self.context.highest(author.dot.actor), ..author.dot };
        let after = if seen.contains(fields_dot(last)) { fields_dot(last) } else { last };
        seen.insert_range(after.counter.max(author.knows_after), author.dot);
        seen
    }

    /// The context for the answer to a write. `seen` has that write, and what its client had seen.
    ///
    /// Beside a field that the client has not seen, it has nothing else (V6). If it covered what that field has replaced, the
    /// client's next write would remove it from replicas that lack the field, and readers would get neither.
    fn context_after(&self, seen: CausalContext, dot: Dot) -> CausalContext {
        let entries = &self.as_document().entries;
        let (life, duplicates) = (Life::of(entries.iter()), duplicates::of_seen(&seen, &self.receipts()));
        let changes = entries.iter().filter(|it| life.has(it) && (it.kind.is_field() || it.kind == Kind::FieldRemoved));
        let mut unseen =
            changes.map(|it| it.dot).filter(|dot| !seen.contains(*dot) && !duplicates.contains(*dot)).peekable();
        if unseen.peek().is_some() && !mutant("answers with what others replaced") {
            return seen.fitted([dot]);
        }
        let mut context = self.seen_after(Some(&seen)).into_owned();
        unseen.for_each(|dot| context.remove(dot));
        context
    }

    /// The context for the answer to a repeated write, which has this receipt. `seen` is the context of the request.
    pub(crate) fn context_of_retry(&self, seen: Option<&CausalContext>, earlier: &Receipt) -> CausalContext {
        let is_last = self
            .siblings
            .iter()
            .any(|version| self.receipts().iter().any(|it| (it.id, it.dot) == (earlier.id, version.dot)));
        if seen.is_none() && is_last {
            return self.seen().into_owned();
        }
        let mut seen = seen.cloned().unwrap_or_default();
        seen.insert(fields_dot(earlier.dot));
        self.context_after(seen, fields_dot(earlier.dot))
    }
}

/// Refuses a write that takes a document beyond a limit. One that merges have taken there can still shrink.
fn check_growth(entries: &Entries, held: &[Entry<'_>], edit: &Edit) -> Result<(), DocumentError> {
    // A byte of a name takes up to six in JSON. A sum, quotes and braces take less than this for each entry.
    let bytes_bound = 6 * entries.bytes() + 64 * entries.len();
    if entries.len() <= FIELDS_MAX && bytes_bound <= edit.bytes_max as usize {
        return Ok(());
    }
    let size = |entries: &[Entry<'_>]| {
        let (nodes, mut json) = (shown::nodes(entries), Length::default());
        shown::render(&nodes, &mut json);
        let others = nodes.iter().flat_map(|node| &node.others).map(|value| value.len());
        let life = Life::of(entries.iter().copied());
        let values = entries.iter().filter(|entry| entry.kind.is_value() && life.has(entry));
        let (count, bytes) = values.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.data.len()));
        let fields = nodes.iter().filter(|node| !node.path.is_empty()).count() + others.clone().count();
        (fields.max(count), (json.0 + others.sum::<usize>()).max(bytes))
    };
    let ((fields, bytes), before) = (size(&entries.to_vec()), std::cell::LazyCell::new(|| size(held)));
    if fields > FIELDS_MAX && fields > before.0 {
        return Err(DocumentError::TooManyFields);
    }
    if bytes > edit.bytes_max as usize && bytes > before.1 { Err(DocumentError::TooLarge) } else { Ok(()) }
}
