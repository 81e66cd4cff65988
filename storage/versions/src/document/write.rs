//! Applies a client's write to a document, and computes the context for the response.
//!
//! [`Object::edit_on`] is called while the key is locked. It lets a [`Draft`] work out the new entries, checks them
//! against the size limits, and only then changes the object.
//!
//! A document is stored as *entries*: small parts of writes, each with a path, a kind and a dot. *Fields* are the
//! entries that contribute to the JSON. The `Author` is the storage instance that carries out the write. It has the
//! client's context (`seen`) and two new dots: `head` for the entry that stands for the whole write, and `dot` for the
//! other entries.
//!
//! For example, n1 has `{"count":1,"price":3}`, and a client that has read it patches `count` to 2. The draft removes
//! the old entry of `count` and the old head. It adds an entry for the 2 with the dot n1:20, and a head with n1:21. The
//! entry of `price` stays. That is the main path. Most other code in this file serves two rare cases.
//!
//! The first is a key that expires and is written again. A `Life` is the writes from one creation of the document to
//! its expiry. The entries of an earlier life stay for a while, hidden from readers, because another replica may have
//! renewed its TTL.
//!
//! The second is a JSON object that is changed and removed concurrently (D5). A PUT with a context is *partial*: it
//! stores only the values that its client has changed. If Ann changes `count` in `{"count":1,"price":3}` while Bob
//! removes that object, only her `count` would be left. The object would be *torn*.

use std::cell::LazyCell;

use rondo_simulation::mutant;

use super::draft::Draft;
use super::entries::{Entries, Entry, Kind};
use super::head::fields_dot;
use super::life::Life;
use super::seen_fields::SeenFields;
use super::{Action, Author, Document, DocumentError, Edit, FIELDS_MAX, ReplicaAssumptions, duplicates, merge, shown};
use crate::wire::Length;
use crate::{CausalContext, Dot, Object, Receipt};

/// The most bytes that one byte of a name takes in JSON, as in `\u0001`.
const JSON_BYTES_PER_BYTE_MAX: usize = 6;
/// A counter's sum, quotes and braces take fewer bytes of JSON than this for each entry.
const JSON_BYTES_PER_ENTRY_MAX: usize = 64;

/// The result of an edit that is not yet stored in its object.
struct PreparedWrite {
    entries: Entries,
    receipt: Receipt,
    /// Whether the write has kept a JSON object that it was meant to remove, because only a part of it would have gone.
    has_spared: bool,
}

impl Object {
    /// Applies a client's edit to a document, or to an empty object, by the rules of cluster version 7. Returns the
    /// context for the response (V6). After an error the object is unchanged.
    pub fn edit(&mut self, edit: &Edit, author: &Author<'_>) -> Result<CausalContext, DocumentError> {
        self.edit_on(edit, author, ReplicaAssumptions::default()).map(|(context, _)| context)
    }

    /// Like [`edit`](Self::edit), for any cluster version. Also returns the receipt that the row needs if the request
    /// has an id.
    ///
    /// `footing` is what the writing node can assume about the other replicas. `footing.is_exact` is true from cluster
    /// version 8 on. A write whose context is too vague for a correct merge is then refused, instead of being applied
    /// by a best guess.
    ///
    /// The body handles three contexts:
    ///
    /// ```text
    /// author.seen        what the client had read, or `None` if it has sent no context
    /// self.context       all writes that this replica knows of the key
    /// response_context   what the client gets back
    /// ```
    pub fn edit_on(
        &mut self,
        edit: &Edit,
        author: &Author<'_>,
        footing: ReplicaAssumptions,
    ) -> Result<(CausalContext, Receipt), DocumentError> {
        // The caller takes two dots for a write. From cluster version 8 on they are consecutive, such as n1:20 for the
        // fields and n1:21 for the head. A receipt stores only the head's, and `fields_dot` gets the other by
        // subtracting 1.
        assert!(author.dot.actor == author.head.actor && author.dot < author.head, "the head follows the fields");
        assert!(!footing.is_exact || fields_dot(author.head) == author.dot, "a receipt names both dots");

        // `seen_fields` come from the client's context token, and record the values that it has read. Rarely, the key
        // has expired and was written again before that read. The client's context then also covers hidden entries from
        // before the expiry, and `seen_fields` include `last_life`, the context without them.
        //
        // A PUT uses `last_life` as its context. It removes the fields that its context covers and its body lacks, and
        // so would otherwise remove the hidden fields one by one. If a renewal of the old TTL then arrived, readers
        // would get an object with missing members.
        let mut seen_fields = SeenFields::read(&edit.seen_fields);
        let is_put = matches!(edit.action, Action::Replace(_));
        let last_life = if is_put { seen_fields.take_last_life() } else { None };
        let seen = author.seen.map(|seen| last_life.as_ref().unwrap_or(seen));
        let author = &Author { seen, ..*author };

        let PreparedWrite { entries, receipt, has_spared } = self.prepare_write(edit, &seen_fields, author, footing)?;

        // The client's context with this write added. It is computed from the object's context as it was before the
        // write.
        let seen_with_write = author.seen.map(|seen| self.with_own_write(seen.clone(), author));

        // The object has all writes that this storage instance has made to the key above the counter `knows_after`, so
        // its context can cover the range from there to the new head. That counter is 0, except on a fallback, which
        // drops its writes once it has delivered them.
        self.context.insert_range(author.knows_after, author.head);
        debug_assert!(self.context.contains(author.dot), "the context covers the new entries");

        // A delete adds its client's context to the object's, and so also removes the writes that the client has seen
        // but that have yet to arrive here. Other writes must not do so: fields that they leave unchanged would count
        // as replaced when they arrive. The same goes for a delete that has kept an object to avoid tearing it
        // (`has_spared`).
        let removes_everything = matches!(edit.action, Action::Delete) && !has_spared;
        if removes_everything && let Some(seen) = author.seen {
            self.context.join(seen);
        }
        self.set_document(Document { entries, summarized: None });

        // A client without a context counts as having seen all that is here, so it gets a reader's context (`seen()`).
        let response_context = match seen_with_write {
            Some(seen) => self.context_after(seen, author.dot),
            None => self.seen().into_owned(),
        };
        Ok((response_context, receipt))
    }

    /// Works out the entries after an edit, or refuses it.
    fn prepare_write(
        &self,
        edit: &Edit,
        seen_fields: &SeenFields,
        author: &Author<'_>,
        footing: ReplicaAssumptions,
    ) -> Result<PreparedWrite, DocumentError> {
        // The stored entries, plus corrections to counters for increments that have expired or were applied twice.
        let held = self.entries_with_derived(author.dot);
        let held = held.to_vec();
        // `at` ends the last life if it has expired by now, so that this write begins a new one.
        let life = Life::of(held.iter().copied()).at(author.now_us);

        let mut draft = Draft::new(self, &held, &life, edit, seen_fields, author, footing);
        let mut entries = draft.finish(&self.context)?;

        // Rare: this write would tear an object. Ann's PUT has changed only `count`, and this write removes the object
        // around it without having seen her PUT. It removes only what its client has seen, which would leave just her
        // `count`. So the write is drafted again, and then *spares* (keeps) such objects whole.
        //
        // `partial` has the entries of the PUTs that the client has not seen. Each such PUT has left a *mark*, an entry
        // by which it is found.
        let partial = merge::entries_of_partial_puts(&held, |mark| life.has(mark) && !draft.has_seen(mark));
        let torn = merge::torn_objects(&partial, &held, &entries.to_vec(), |path| edit.action.removes_object(path));
        if !torn.is_empty() {
            // `torn` has the paths of the objects to keep.
            draft = Draft::new(self, &held, &life, edit, seen_fields, author, footing).sparing(torn);
            entries = draft.finish(&self.context)?;
        }

        // A PUT can also tear an object if this node is *behind*, and lacks writes that the client has seen:
        // 1. Bob removes an object at another replica, and Carol reads the document there.
        // 2. Her PUT arrives here before his removal. Its body lacks the object, so it removes the members she covers.
        // 3. Only the member that Ann's concurrent partial PUT has changed would be left.
        // So the PUT is refused. Before cluster version 8, `refuse_if_exact` returns `Ok`, and the PUT goes ahead.
        let may_tear = draft.is_behind && matches!(edit.action, Action::Replace(_));
        // The closure says which objects count as removed. Here all do: the missing writes may have removed any.
        if may_tear && !merge::torn_objects(&partial, &held, &entries.to_vec(), |_| true).is_empty() {
            draft.refuse_if_exact()?;
        }

        check_growth(&entries, &held, edit)?;

        let receipt = Receipt {
            amount: draft.addition.map(|addition| addition.amount),
            sum: draft.addition.map(|addition| addition.sum),
            // How much this attempt has written, in case another replica carries out the same request.
            trace: draft.trace.encode(),
            ..Receipt::new(author.metadata.write_id, author.head, author.now_us)
        };
        Ok(PreparedWrite { entries, receipt, has_spared: draft.has_spared() })
    }

    /// Adds a write to its client's context, as a range of the instance's counters.
    ///
    /// A context stores ranges, so adding only the write's dot would make it grow with each write. Suppose that the
    /// instance's previous write to this key has the dots 10 (fields) and 11 (head), and that this write's fields have
    /// 20:
    ///
    /// - The instance has written nothing to the key in between, so the range 12 to 20 is always safe to add.
    /// - If the client has seen 10, the head 11 is added too. The range 11 to 20 then joins the one that it has.
    fn with_own_write(&self, mut seen: CausalContext, author: &Author<'_>) -> CausalContext {
        // `fields_dot` gives the dot before a head.
        let previous_head = Dot { counter: self.context.highest(author.dot.actor), ..author.dot };
        let previous_fields = fields_dot(previous_head);

        // The range begins just after this dot.
        let after = if seen.contains(previous_fields) { previous_fields } else { previous_head };
        // On a fallback, the range must not reach below `knows_after`, because it may have dropped its writes up to
        // there.
        seen.insert_range(after.counter.max(author.knows_after), author.dot);
        seen
    }

    /// The context for the response to the write with this dot. `seen` covers that write, and what its client had seen.
    ///
    /// Usually the client has missed no change, and gets the document's whole context. If it has missed one, the result
    /// covers no more than `seen` (V6). It must not even cover what that change has replaced:
    ///
    /// 1. Bob replaces the price 3 with 4, and n3 misses that. Ann, who has seen neither, writes another field.
    /// 2. If her context covered the 3, her next PUT would remove it from n3.
    /// 3. Readers at n3 would get neither price.
    fn context_after(&self, seen: CausalContext, dot: Dot) -> CausalContext {
        let entries = &self.as_document().entries;
        let life = Life::of(entries.iter());
        // A client that has seen one attempt of a request counts as having seen the others.
        let duplicates = duplicates::dots_of_seen_requests(&seen, &self.receipts());

        // A `FieldRemoved` entry stands for a write that has removed a field, which is a change too.
        let is_change =
            |entry: &Entry<'_>| life.has(entry) && (entry.kind.is_field() || entry.kind == Kind::FieldRemoved);
        let is_unseen = |dot: &Dot| !seen.contains(*dot) && !duplicates.contains(*dot);
        let mut unseen = entries.iter().filter(is_change).map(|entry| entry.dot).filter(is_unseen).peekable();

        // The client has missed nothing, so it gets the document's own context. `seen_after` and `fitted` cut a context
        // to the size of a token.
        if unseen.peek().is_none() {
            return self.seen_after(Some(&seen)).into_owned();
        }

        if mutant("answers with what others replaced") {
            let mut context = self.seen_after(Some(&seen)).into_owned();
            for dot in unseen {
                context.remove(dot);
            }
            return context;
        }
        seen.fitted([dot])
    }

    /// The context for the response to a retry. `earlier` is the receipt of the attempt that was carried out, and
    /// `seen` is the context of the request.
    pub(crate) fn context_of_retry(&self, seen: Option<&CausalContext>, earlier: &Receipt) -> CausalContext {
        // A document has one sibling. Its dot is that of the head if there is only one head, and a receipt has the dot
        // of its write's head. So they match only if no other write has followed or is concurrent.
        let is_latest_write = self.siblings.iter().any(|version| {
            self.receipts().iter().any(|receipt| receipt.id == earlier.id && receipt.dot == version.dot)
        });
        // The request had no context, and no write has followed it. So it gets the document's own context, as its first
        // attempt did.
        if seen.is_none() && is_latest_write {
            return self.seen().into_owned();
        }

        // Otherwise it gets what its client had seen, and its own write. The receipt has the dot of that write's head.
        let earlier_dot = fields_dot(earlier.dot);
        let mut seen = seen.cloned().unwrap_or_default();
        seen.insert(earlier_dot);
        self.context_after(seen, earlier_dot)
    }
}

/// Refuses a write that makes a document grow beyond a limit. A document that merges have already made too large can
/// still shrink.
fn check_growth(entries: &Entries, held: &[Entry<'_>], edit: &Edit) -> Result<(), DocumentError> {
    let bytes_max = edit.bytes_max as usize;

    // A document that is far below the limits need not be measured.
    let bytes_bound = JSON_BYTES_PER_BYTE_MAX * entries.bytes() + JSON_BYTES_PER_ENTRY_MAX * entries.len();
    if entries.len() <= FIELDS_MAX && bytes_bound <= bytes_max {
        return Ok(());
    }

    let after = DocumentSize::of(&entries.to_vec());
    let before = LazyCell::new(|| DocumentSize::of(held));
    if after.fields > FIELDS_MAX && after.fields > before.fields {
        return Err(DocumentError::TooManyFields);
    }
    if after.bytes > bytes_max && after.bytes > before.bytes {
        return Err(DocumentError::TooLarge);
    }
    Ok(())
}

/// The size of a document as its limits count it.
struct DocumentSize {
    fields: usize,
    bytes: usize,
}

impl DocumentSize {
    /// Measures both what readers can get, including conflicts (concurrent values that are not shown), and the values
    /// that are stored. The larger one counts.
    fn of(entries: &[Entry<'_>]) -> Self {
        let nodes = shown::nodes(entries);
        let mut json = Length::default();
        shown::render(&nodes, &mut json);

        let members = nodes.iter().filter(|node| !node.path.is_empty()).count();
        let mut readable = Self { fields: members, bytes: json.0 };
        for conflict in nodes.iter().flat_map(|node| &node.conflicts) {
            readable.fields += 1;
            readable.bytes += conflict.len();
        }

        let life = Life::of(entries.iter().copied());
        let mut stored = Self { fields: 0, bytes: 0 };
        for value in entries.iter().filter(|entry| entry.kind.is_value() && life.has(entry)) {
            stored.fields += 1;
            stored.bytes += value.data.len();
        }

        Self { fields: readable.fields.max(stored.fields), bytes: readable.bytes.max(stored.bytes) }
    }
}
