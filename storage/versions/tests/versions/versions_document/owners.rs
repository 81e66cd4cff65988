//! Three owners of one document, with clocks of their own. A test decides what each of them learns, and when.

use rondo_storage_versions::StableContext;
use rondo_storage_versions::document::{Action, Author, DocumentError, Edit, Fields, Footing, Path, note_counters};
use rondo_storage_versions::{ActorId, CausalContext, Dot, Metadata, Object};
use serde_json::Value;

pub(super) const SECOND: u64 = 1_000_000;

/// A context with its sight.
pub(super) type Token = (CausalContext, Vec<u8>);

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub edit: Edit,
    pub seen: Option<CausalContext>,
    pub metadata: Metadata,
    pub ttl_s: Option<u64>,
}

pub(super) fn request(action: Action) -> Request {
    Request { edit: Edit::new(action), seen: None, metadata: Metadata::default(), ttl_s: None }
}

pub(super) fn put(json: impl ToString) -> Request {
    request(Action::Replace(Fields::of_document(json.to_string().as_bytes()).unwrap()))
}

pub(super) fn patch(json: impl ToString) -> Request {
    request(Action::Patch(Fields::of_patch(json.to_string().as_bytes()).unwrap()))
}

pub(super) fn add(name: &str, amount: i64) -> Request {
    request(Action::Add(Path::new(&[name.into()]).unwrap(), amount))
}

impl Request {
    pub(super) fn having(mut self, (seen, sight): &Token) -> Self {
        (self.seen, self.edit.sight) = (Some(seen.clone()), sight.clone().into());
        self
    }

    pub(super) fn keyed(mut self, key: u64) -> Self {
        self.metadata.write_id = 1 << 63 | key << Metadata::CONTENT_BITS;
        self
    }

    pub(super) fn lasting(mut self, seconds: u64) -> Self {
        (self.ttl_s, self.edit.keeps_lifetime) = (Some(seconds), false);
        self
    }
}

pub(super) struct Owners {
    pub copies: [Object; 3],
    pub now_us: u64,
    /// The cluster version is 8.
    pub is_exact: bool,
    pub has_quorum: bool,
    /// The last dot of each owner.
    dots: [Dot; 3],
    stable: StableContext,
}

impl Owners {
    /// The clocks are some milliseconds apart. That of the first owner was once a day ahead, and its counters still are.
    pub(super) fn new() -> Self {
        let now_us = 1 << 50;
        let dots =
            [(1, now_us + 86_400 * SECOND), (2, 0), (3, 0)].map(|(id, counter)| Dot { actor: ActorId(id), counter });
        Self {
            copies: Default::default(),
            now_us,
            is_exact: true,
            has_quorum: false,
            dots,
            stable: StableContext::default(),
        }
    }

    /// Owners that all have this write.
    pub(super) fn after(request: &Request) -> Self {
        let mut owners = Self::new();
        owners.write(0, request);
        owners.heal();
        owners
    }

    /// Carries out a request at one owner, as its store does.
    pub(super) fn try_write(&mut self, at: usize, request: &Request) -> Result<Token, DocumentError> {
        self.now_us += 10_000;
        let (copy, now_us, id) = (&mut self.copies[at], self.now_us + 3_000 * at as u64, request.metadata.write_id);
        let now_us = request.edit.time(copy, now_us);
        let mut sight = if let Action::Replace(fields) = &request.edit.action { fields.sight() } else { Vec::new() };
        let mut receipts = copy.receipts();
        if let Some(earlier) = receipts.of(id) {
            return Ok((copy.context_of_repetition(request.seen.as_ref(), &earlier), sight));
        }
        let others = copy.context.actors().map(|(_, counter)| counter).max().unwrap_or(0).min(now_us + 60 * SECOND);
        self.dots[at].counter = self.dots[at].counter.max(others).max(now_us) + 2;
        let expires_us = request.ttl_s.map_or(0, |ttl| now_us + ttl * SECOND);
        let blind = Author::new(self.dots[at], &request.metadata, &self.stable.seen);
        let author = Author { now_us, expires_us, seen: request.seen.as_ref(), gone: &self.stable.gone, ..blind };
        let footing =
            Footing { is_exact: self.is_exact, has_quorum: self.has_quorum, agreed_us: self.stable.expired_us };
        let (context, receipt) = copy.edit_on(&request.edit, &author, footing)?;
        receipts.forget(now_us, self.stable.expired_us);
        if id != 0 && self.is_exact {
            receipts.add(receipt);
        }
        copy.set_receipts(&receipts);
        if copy.has_counters() {
            note_counters(&mut sight);
        }
        Ok((context, sight))
    }

    #[track_caller]
    pub(super) fn write(&mut self, at: usize, request: &Request) -> Token {
        self.try_write(at, request).unwrap()
    }

    pub(super) fn send(&mut self, from: usize, to: usize) {
        let mut sent = Object::decode(&self.copies[from].encode()).unwrap();
        sent.drop_replaced(&self.stable.seen, &self.copies[to]);
        let reverse = super::merged(&sent, &self.copies[to]);
        self.copies[to].merge(sent.clone());
        assert!(self.copies[to] == reverse && reverse.dominates(&sent));
    }

    pub(super) fn heal(&mut self) {
        [(0, 1), (1, 2), (2, 0), (2, 1)].into_iter().for_each(|(from, to)| self.send(from, to));
        assert!(self.copies.iter().all(|copy| *copy == self.copies[0]));
    }

    /// Lets the owners agree on what they have seen.
    pub(super) fn agree(&mut self) {
        self.heal();
        let seen = self.copies[0].context.clone();
        let gone = seen.actors().map(|(actor, _)| actor).filter(|actor| self.dots.iter().all(|it| it.actor != *actor));
        self.stable.join(&StableContext { gone: gone.collect(), seen, expired_us: self.now_us });
    }

    /// Gives an owner a new storage instance.
    pub(super) fn crash(&mut self, at: usize) {
        self.dots[at].actor.0 += 3;
    }

    /// The document at an owner, or `null`.
    pub(super) fn json(&self, at: usize) -> Value {
        let text = super::text(&self.copies[at], self.now_us);
        if text.is_empty() { Value::Null } else { serde_json::from_str(&text).unwrap() }
    }

    pub(super) fn healed(&mut self) -> Value {
        self.heal();
        self.json(0)
    }

    /// What a GET at this owner gives a client beside the document.
    pub(super) fn token(&self, at: usize) -> Token {
        self.token_after(at, None)
    }

    /// The same for a GET that may have a context.
    pub(super) fn token_after(&self, at: usize, earlier: Option<&Token>) -> Token {
        let copy = &self.copies[at];
        let expiry = copy.sight_of_expiry(self.now_us).unwrap_or_default();
        let context = copy.seen_after(earlier.map(|(context, _)| context)).into_owned();
        let sight = if self.json(at).is_null() { expiry } else { copy.sight(&context) };
        (context, sight)
    }
}
