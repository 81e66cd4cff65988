//! Queries of indexes. A query must say of each key what a GET says, if no write of that key can lie between the two.

use rondo_simulation::Random;
use serde_json::{Value, json};

use crate::Circumstances;
use crate::clients::http::{HttpRequest, HttpResponse};
use crate::concurrent::{COUNT, PRICE};
use crate::history::{Answer, Bucket, Call, KeyHistory, Kind, NEVER, Operation, Quorum, Request, Time, Usage, Version};

/// The indexes of a bucket. Queries limit the first field.
const INDEXES: [(&str, &[&str]); 5] = [
    ("whole", &[""]),
    ("count", &["/count"]),
    ("price", &["/line/price"]),
    ("sum", &["/n0"]),
    ("pair", &["/count", "/price"]),
];

/// The indexes that span a grouped bucket. The others begin with the group.
const SPANNING: [&str; 2] = ["price", "sum"];

/// A query with all its pages.
#[derive(Clone, Debug)]
pub struct Query {
    /// The bucket.
    pub bucket: Bucket,
    name: &'static str,
    fields: &'static [&'static str],
    /// `gte` and `lt`: two texts, or two numbers.
    range: Option<(Value, Value)>,
    is_reversed: bool,
    limit: u64,
    /// Its times, its region and its R.
    call: Call,
    cursor: Option<String>,
    hits: Vec<String>,
}

/// What follows a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Paging {
    /// The request for the next page.
    More,
    /// The judgement.
    Complete,
    /// The bucket lacks the index, or too few replicas can answer. The page may be requested again.
    Refused,
    /// No valid query may get this response.
    Unexpected(String),
}

impl Query {
    /// The number of different indexes.
    pub const INDEXES: usize = INDEXES.len();

    /// The property `indexes`, with those whose number is wanted.
    pub fn indexes(bucket: Bucket, mut is_wanted: impl FnMut(usize) -> bool) -> Value {
        let definition = |name: &str, fields: &[&str]| {
            let group = (bucket.is_grouped && !SPANNING.contains(&name)).then_some("group");
            Value::from_iter(group.into_iter().chain(fields.iter().copied()))
        };
        let wanted = INDEXES.iter().enumerate().filter(|(number, _)| is_wanted(*number));
        json!({ "indexes": Value::from_iter(wanted.map(|(_, (name, fields))| (*name, definition(name, fields)))) })
    }

    /// Draws a query of a client in a region.
    pub fn draw(random: &mut Random, bucket: Bucket, (region, quorum): (usize, Quorum), began: Time) -> Self {
        let is_plain = matches!(bucket.kind, Kind::Siblings | Kind::Lww);
        let (name, fields) = INDEXES[if is_plain { 0 } else { random.index(INDEXES.len()) }];
        let (from, width) = (random.below(6), 1 + random.below(4));
        let range = match is_plain || fields[0].ends_with(COUNT) {
            true => (json!(format!("w{from}")), json!(format!("w{}", from + width))),
            false => (json!(from * from), json!((from + width).pow(2))),
        };
        let call =
            Call { region, request: Request { quorum, ..Request::default() }, began, ended: NEVER, ..Call::default() };
        let (range, is_reversed, limit) =
            (random.chance(800).then_some(range), random.chance(500), 1 + random.below(12));
        Self { bucket, name, fields, range, is_reversed, limit, call, cursor: None, hits: Vec::new() }
    }

    /// A query of everything in an index, in a cluster at rest. With R=1, it shows what the node that is asked has indexed.
    pub fn survey(bucket: Bucket, index: usize, began: Time) -> Self {
        let quorum = if bucket.kind == Kind::Linearizable { Quorum::Majority } else { Quorum::One };
        let mut query = Self::draw(&mut Random::new(0), bucket, (0, quorum), began);
        ((query.name, query.fields), query.call.survey) = (INDEXES[index], Some(0));
        Self { range: None, limit: 1_000, ..query }
    }

    /// The request for the next page.
    pub fn request(&self) -> HttpRequest {
        let Self { name, is_reversed, limit, .. } = self;
        let mut target = format!("/v1/kv/{}?index={name}&reverse={is_reversed}&limit={limit}", self.bucket.name());
        target.extend(self.range.iter().map(|(from, to)| format!("&typed&gte={from}&lt={to}").replace('"', "%22")));
        target.extend(self.group().map(|group| format!("&group={group}")));
        target.extend((self.call.request.quorum == Quorum::One).then_some("&r=one"));
        target.extend(self.cursor.iter().map(|cursor| format!("&cursor={cursor}")));
        HttpRequest { method: "GET", target, headers: Vec::new(), body: String::new() }
    }

    /// The group to which the query is limited. It follows from the limit, which is drawn anyway.
    fn group(&self) -> Option<String> {
        self.bucket.group_of(self.limit as usize).filter(|_| !SPANNING.contains(&self.name))
    }

    /// Takes the response to that request.
    pub fn receive(&mut self, response: &HttpResponse, now: Time) -> Paging {
        let page: Value = serde_json::from_str(&response.body).unwrap_or_default();
        match (response.status, page["items"].as_array()) {
            (200, Some(items)) => {
                self.hits.extend(items.iter().filter_map(|item| item["key"].as_str()).map(Into::into))
            }
            (400, _) if page["parameter"] == "index" => return Paging::Refused,
            (429 | 503 | 504, _) => return Paging::Refused,
            _ => return Paging::Unexpected(format!("{} got {}", self.request().target, response.body)),
        }
        self.cursor = page["next"].as_str().map(Into::into);
        if self.cursor.is_some() {
            return Paging::More;
        }
        (self.call.ended, self.call.answer) = (now, Answer::Read(Vec::new()));
        Paging::Complete
    }

    /// Compares a complete query with the GETs of a key. Returns whether there was one to compare it with.
    pub fn judge(&self, history: &KeyHistory, circumstances: &Circumstances) -> Result<bool, String> {
        let is_comparable = |get: &&Call| matches!(get.answer, Answer::Read(_)) && self.sees_the_same(get, history);
        let Some(get) = history.calls.iter().rev().find(is_comparable) else { return Ok(false) };
        let is_asked = self.group().is_none_or(|group| history.key.starts_with(&format!("{group}/")));
        let found = || get.versions().iter().filter(|version| is_asked && self.finds(version));
        let end = self.call.ended + 2 * circumstances.clock_error;
        let least = found().any(|version| version.expires.is_none_or(|at| at > end)) && !self.may_miss(history);
        // A value may have expired between the query and the GET.
        let most = found().next().is_some() || is_asked && history.has_ttls();
        let times = self.hits.iter().filter(|key| **key == history.key).count();
        if (usize::from(least)..=usize::from(most)).contains(&times) {
            return Ok(true);
        }
        let (target, calls) = (self.request().target, history.calls.iter().map(|call| format!("\n    {call}")));
        Err(format!(
            "{target} ({}) has {} {times} times, unlike {get}:{}",
            self.call,
            history.key,
            String::from_iter(calls)
        ))
    }

    fn sees_the_same(&self, get: &Call, history: &KeyHistory) -> bool {
        if self.call.survey.is_some() {
            return get.survey.is_some();
        }
        let is_outside = |write: &Call| {
            write.is_acknowledged() && write.precedes(get) && write.precedes(&self.call)
                || write.began > get.ended.max(self.call.ended)
        };
        get.has_majority() && history.calls.iter().filter(|call| call.may_have_written()).all(is_outside)
    }

    fn finds(&self, version: &Version) -> bool {
        let plain = |pointer: &&str| version.value.pointer(pointer).filter(|value| !value.is_object());
        let Some(values) = self.fields.iter().map(plain).collect::<Option<Vec<_>>>() else { return false };
        match (&self.range, values[0]) {
            (None, _) => true,
            (Some((Value::String(from), Value::String(to))), Value::String(text)) => (from..to).contains(&text),
            (Some((from, to)), value) => value.is_number() && (from.as_f64()..to.as_f64()).contains(&value.as_f64()),
        }
    }

    /// No single replica needs to have a sum, or a combination of fields, that several clients have changed concurrently.
    fn may_miss(&self, history: &KeyHistory) -> bool {
        let has_increments = history.calls.iter().any(|call| matches!(call.request.operation, Operation::Add(..)));
        let is_counter = has_increments && ![COUNT, PRICE].iter().any(|name| self.fields[0].ends_with(name));
        let is_concurrent = history.bucket.kind == Kind::Merge && history.usage != Usage::Alone;
        is_concurrent && self.call.survey.is_none() && (is_counter || self.fields.len() > 1)
    }
}
