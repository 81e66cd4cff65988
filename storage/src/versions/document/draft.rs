//! Carries out an edit: which entries go, and which are added.

use rondo_simulation::mutant;

use super::counter::Tally;
use super::entries::{self, Entries, Entry, Kind};
use super::life::{Head, Life};
use super::shown::{self, Node};
use super::sight::Sight;
use super::{Action, Document, DocumentError, Edit, FIELDS_MAX, Fields, Path};
use crate::versions::wire::{Length, Sink};
use crate::versions::{ActorId, CausalContext, Dot, Metadata, Object, envelope};

/// The storage instance that carries out an edit, and what it knows.
#[derive(Clone, Copy, Debug)]
pub struct Author<'a> {
    /// The dot of the new entries.
    pub dot: Dot,
    /// A later dot, for the head. A client that has not seen all fields does not get it, so it cannot remove their head.
    pub head: Dot,
    /// See [`Object::update_knowing`].
    pub knows_after: u64,
    /// The time in µs since 1970.
    pub now_us: u64,
    /// The expiry time that the write asks for. 0 means never.
    pub expires_us: u64,
    /// The client's context. Without one, it counts as having seen everything here.
    pub seen: Option<&'a CausalContext>,
    /// The id of the write, and the user's metadata.
    pub metadata: &'a Metadata,
    /// The writes that every owner has seen.
    pub stable: &'a CausalContext,
    /// The instances that write no more.
    pub gone: &'a [ActorId],
    /// Whether an owner is known to miss writes.
    pub is_apart: bool,
}

impl<'a> Author<'a> {
    /// The author of a blind write without a lifetime, at the time of its dot.
    pub fn new(dot: Dot, metadata: &'a Metadata, stable: &'a CausalContext) -> Self {
        let (head, now_us) = (Dot { counter: dot.counter + 1, ..dot }, dot.counter);
        Self {
            dot,
            head,
            knows_after: 0,
            now_us,
            expires_us: 0,
            seen: None,
            metadata,
            stable,
            gone: &[],
            is_apart: false,
        }
    }

    pub(super) fn is_stable(&self, entry: &Entry<'_>) -> bool {
        self.stable.contains(entry.dot)
    }

    fn has_seen(&self, entry: &Entry<'_>) -> bool {
        self.seen.is_none_or(|seen| seen.contains(entry.dot)) || mutant("replaces unseen fields")
    }
}

impl Object {
    /// Applies a client's edit to a document, or to an empty object. Returns the context for the response (V6). After an error
    /// the object is unchanged.
    pub fn edit(&mut self, edit: &Edit, author: &Author<'_>) -> Result<CausalContext, DocumentError> {
        let held = self.entries();
        let entries = Draft::new(&held, edit, author).finish()?;
        check_growth(&entries, &held, edit)?;
        let is_unseen = |entry: &Entry<'_>| entry.kind.is_field() && entry.dot != author.dot && !author.has_seen(entry);
        let mut unseen: Vec<Dot> = entries.iter().filter(is_unseen).map(|entry| entry.dot).collect();
        unseen.extend((!unseen.is_empty()).then_some(author.head));
        unseen.sort_unstable();
        self.context.insert_range(author.knows_after, author.head);
        if let (Action::Delete, Some(seen)) = (&edit.action, author.seen) {
            // This also removes what has yet to arrive. Any other write would lose the fields that it leaves alone.
            self.context.join(seen);
        }
        self.set_document(Document { entries, summarized: None });
        let mut context = self.context.clone();
        unseen.into_iter().for_each(|dot| context.remove(dot));
        Ok(context.fitted([author.dot]))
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
        let values = entries.iter().filter(|entry| matches!(entry.kind, Kind::Value | Kind::Doubtful));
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

/// A document while a write changes it.
pub(super) struct Draft<'a> {
    /// The entries before the write.
    pub(super) held: &'a [Entry<'a>],
    pub(super) author: &'a Author<'a>,
    edit: &'a Edit,
    sight: Sight,
    /// Whether each of `held` stays.
    kept: Vec<bool>,
    added: Entries,
}

impl<'a> Draft<'a> {
    fn new(held: &'a [Entry<'a>], edit: &'a Edit, author: &'a Author<'a>) -> Self {
        let (sight, kept) = (Sight::read(&edit.sight), vec![true; held.len()]);
        Self { held, author, edit, sight, kept, added: Entries::default() }
    }

    fn finish(mut self) -> Result<Entries, DocumentError> {
        let life = Life::of(self.held.iter().copied());
        let has_expired = life.has_ended(self.author.now_us);
        for place in 0..self.held.len() {
            let entry = &self.held[place];
            if entry.kind.is_head() || entry.is_replaceable() && (has_expired || !life.has(entry)) {
                self.remove(place);
            }
        }
        let is_alive = self.has_fields();
        self.tidy_counters();
        match &self.edit.action {
            Action::Replace(fields) if self.author.seen.is_some() && !has_expired => self.replace_changed(fields),
            Action::Replace(fields) => self.replace(fields),
            Action::Patch(fields) => self.patch(fields),
            Action::Add(path, amount) => self.add_to(path, *amount, is_alive)?,
            Action::Refresh if !is_alive => return Err(DocumentError::Missing),
            Action::Refresh => {}
            Action::Delete => self.replace_targets(),
        }
        self.add_head(is_alive.then_some(life));
        let mut all: Vec<Entry<'_>> = self.staying().chain(self.added.iter()).collect();
        all.sort();
        all.dedup();
        Ok(all.into_iter().collect())
    }

    fn replace(&mut self, fields: &Fields) {
        self.replace_targets();
        fields.0.iter().for_each(|field| self.add(field.path, field.kind, field.data));
        self.add_metadata();
    }

    fn patch(&mut self, fields: &Fields) {
        self.replace_targets();
        let mut fields = fields.0.iter().peekable();
        while let Some(field) = fields.next() {
            let has_members = fields.peek().is_some_and(|next| next.path.starts_with(field.path));
            match field.kind {
                Kind::Removal => {}
                // So a patch that only removes members does not bring a deleted object back.
                Kind::Object if has_members && self.kept_at(field.path).any(|it| it.kind == Kind::Object) => {}
                Kind::Object => self.add_object(field.path),
                kind => self.add(field.path, kind, field.data),
            }
        }
    }

    /// Writes the values that differ from those that the client has seen, and removes the others that it has seen (D3).
    fn replace_changed(&mut self, fields: &Fields) {
        let sent = fields.0.to_vec();
        let (nodes, mut unchanged) = (shown::nodes(&sent), Vec::new());
        for (leaf, is_unchanged) in self.sight.compare(&nodes) {
            let (kind, is_known) =
                (if leaf.value.is_some() { Kind::Value } else { Kind::Object }, is_unchanged.is_some());
            let is_contested = self.kept_at(leaf.path).any(|it| it.kind.is_field() && !self.author.has_seen(&it));
            if is_unchanged.unwrap_or_else(|| self.seems_unchanged(leaf)) && !mutant("writes unchanged fields") {
                unchanged.push(leaf.path);
            } else if let Some(value) = &leaf.value {
                self.add(leaf.path, if is_contested && !is_known { Kind::Doubtful } else { kind }, value);
            } else {
                self.add_object(leaf.path);
            }
        }
        let is_counter = |path| self.held[entries::at(self.held, path)].iter().any(|entry| entry.kind == Kind::Tally);
        let stays = |entry: &Entry<'a>| {
            let Some(field) = sent[entries::at(&sent, entry.path)].first() else { return false };
            match (field.kind, entry.kind) {
                (_, Kind::Meta) => false,
                (Kind::Object, kind) => kind == Kind::Object,
                _ => {
                    unchanged.binary_search(&entry.path).is_ok() && (entry.data == field.data || is_counter(entry.path))
                }
            }
        };
        let replaced: Vec<usize> = (0..self.held.len()).filter(|place| !stays(&self.held[*place])).collect();
        replaced.into_iter().for_each(|place| self.replace_if_seen(place));
        self.add_metadata();
    }

    /// Judges a value by the entries that the client has seen and that are still here. A counter that has gone on since is
    /// left alone, since its increments would count twice.
    fn seems_unchanged(&self, leaf: &Node<'_>) -> bool {
        let is_seen = |entry: &Entry<'_>| entry.kind.is_field() && self.keeps(entry) && self.author.has_seen(entry);
        let seen = shown::node(&self.held[entries::at(self.held, leaf.path)], false, is_seen);
        seen.is_some_and(|seen| seen.value == leaf.value)
            || self.kept_at(leaf.path).any(|entry| entry.kind == Kind::Tally && !self.author.has_seen(&entry))
    }

    fn add_to(&mut self, path: &Path, amount: i64, is_alive: bool) -> Result<(), DocumentError> {
        let id = Some(self.author.metadata.write_id).filter(|id| Metadata::is_chosen_by_client(*id));
        if id.map(|id| self.has_receipt(id)).transpose()? == Some(true) {
            return Ok(());
        }
        let before = if is_alive { shown::number_at(self.held, path)?.unwrap_or(0) } else { 0 };
        i64::try_from(before.saturating_add(amount.into())).map_err(|_| DocumentError::NotANumber)?;
        self.increment(&path.0, amount, id)
    }

    /// `life`: that of the document before the write, if it had one.
    fn add_head(&mut self, life: Option<Life>) {
        let Author { dot, head, now_us, expires_us, metadata, .. } = *self.author;
        let new = Life { since: dot.counter, set_at: 0, expires_us };
        // The clock of the creator may have been far ahead.
        let mut life = life.map_or(new, |life| Life { since: life.since.min(dot.counter), ..life });
        if !self.edit.keeps_lifetime {
            (life.set_at, life.expires_us) = (dot.counter.max(life.set_at + 1), expires_us);
        }
        let is_deleted = matches!(self.edit.action, Action::Delete) && !self.has_fields();
        let (kind, life) = if is_deleted { (Kind::Deletion, Life::default()) } else { (Kind::Head, life) };
        let data = varints(Head { modified_us: now_us, write_id: metadata.write_id, life }.numbers());
        self.added.push(Entry { path: &[], kind, dot: head, data: &data });
    }

    fn add_metadata(&mut self) {
        if !self.author.metadata.user.is_empty() {
            let mut data = Vec::new();
            envelope::put_user(&mut data, &self.author.metadata.user);
            self.add(&[], Kind::Meta, &data);
        }
    }

    /// One such entry for a path is enough.
    fn add_object(&mut self, path: &[u8]) {
        let earlier: Vec<_> = self.kept_at(path).filter(|entry| entry.kind == Kind::Object).collect();
        earlier.iter().for_each(|entry| self.discard(entry));
        self.add(path, Kind::Object, &[]);
    }

    fn add(&mut self, path: &[u8], kind: Kind, data: &[u8]) {
        self.added.push(Entry { path, kind, dot: self.author.dot, data });
    }

    pub(super) fn add_numbers<const N: usize>(&mut self, path: &[u8], kind: Kind, numbers: [u64; N]) {
        self.add(path, kind, &varints(numbers));
    }

    fn replace_targets(&mut self) {
        self.edit.action.targets(self.held).into_iter().flatten().for_each(|place| self.replace_if_seen(place));
    }

    /// Of a tally that has grown since the client has seen it, only the part that it has seen goes.
    fn replace_if_seen(&mut self, place: usize) {
        let entry = self.held[place];
        if !self.kept[place] || !entry.is_replaceable() {
            return;
        }
        if self.author.has_seen(&entry) {
            self.remove(place);
        } else if let (Kind::Tally, Some(seen)) = (entry.kind, self.author.seen) {
            let tally = Tally::of(entry);
            if let Some(total) = self.sight.total_of(&tally) {
                self.take(&tally, seen.highest(entry.dot.actor), total);
            }
        }
    }

    fn remove(&mut self, place: usize) {
        let entry = self.held[place];
        self.kept[place] = false;
        if entry.kind == Kind::Tally {
            let tally = Tally::of(entry);
            self.take(&tally, entry.dot.counter, tally.total);
        }
    }

    /// Removes an entry without a trace.
    pub(super) fn discard(&mut self, entry: &Entry<'_>) {
        if let Ok(place) = self.held.binary_search(entry) {
            self.kept[place] = false;
        }
    }

    pub(super) fn keeps(&self, entry: &Entry<'_>) -> bool {
        self.held.binary_search(entry).is_ok_and(|place| self.kept[place])
    }

    fn kept_at(&self, path: &[u8]) -> impl Iterator<Item = Entry<'a>> {
        entries::at(self.held, path).filter(|place| self.kept[*place]).map(|place| self.held[place])
    }

    fn staying(&self) -> impl Iterator<Item = Entry<'_>> {
        self.held.iter().zip(&self.kept).filter(|(_, kept)| **kept).map(|(entry, _)| *entry)
    }

    fn has_fields(&self) -> bool {
        self.staying().any(|entry| entry.kind.is_field())
    }
}

fn varints<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    let mut data = Vec::with_capacity(10 * N);
    numbers.into_iter().for_each(|number| data.put_varint(number));
    data
}
