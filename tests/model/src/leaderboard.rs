//! Queries of an index whose fields change all the time. Each key has one writer, so the model knows which values it can have had
//! during a query. One response must then
//!
//! - have each key at most once, and only if one of these values matches,
//! - have each key of which all these values match, unless it ends at a limit,
//! - have no key before such a key, or in place of it, if that was ahead with all their values.
//!
//! A count must lie between the numbers of keys that a response must have and may have.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use rondo_simulation::Random;
use serde_json::{Value, json};

use crate::clients::http::{HttpRequest, HttpResponse};
use crate::history::{Bucket, Kind, NEVER, Time};

/// Scores and badges are below this.
const POINTS: u64 = 1_000;
/// A query with values reads every key, so on a large board it has a limit.
const VALUES_MAX: usize = 100;

/// The keys of a bucket, and all their writes.
#[derive(Debug)]
pub struct Leaderboard {
    bucket: Bucket,
    /// The writes of each key, in order.
    players: Vec<Vec<Write>>,
}

#[derive(Debug)]
struct Write {
    is_listed: bool,
    score: u64,
    badges: Vec<u64>,
    /// A write without an acknowledgement has [`NEVER`]. It may take effect at any later time.
    acknowledged: Time,
}

/// One request for the hits of an index.
#[derive(Clone, Debug)]
pub struct BoardQuery {
    index: Index,
    group: Option<String>,
    /// `gte` and `lt`.
    range: Option<(u64, u64)>,
    is_reversed: bool,
    limit: Option<usize>,
    form: Form,
    began: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Index {
    /// The scores of the players that are listed.
    Scores,
    /// An array of each player.
    Badges,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Page,
    Stream,
    Values,
    Count,
}

/// What a response has said.
struct Hits {
    keys: Vec<String>,
    count: usize,
    /// Whether it has no cursor.
    is_complete: bool,
}

/// The number in the index, and the key.
type Position = (u64, String);

/// Where a key can have been during a query, if any of its values matches.
struct Span {
    best: Position,
    worst: Position,
    matches_throughout: bool,
}

impl Leaderboard {
    /// A board on which nothing is written yet.
    pub fn new(bucket: Bucket, players: usize) -> Self {
        Self { bucket, players: (0..players).map(|_| Vec::new()).collect() }
    }

    /// The property `indexes`.
    pub fn indexes(&self) -> Value {
        let mut indexes = json!({ "scores": ["/listed", "/score"], "badges": ["/badges"] });
        if self.bucket.is_grouped {
            indexes["group-scores"] = json!(["group", "/listed", "/score"]);
            indexes["group-badges"] = json!(["group", "/badges"]);
        }
        json!({ "indexes": indexes })
    }

    /// Draws the next value of a player. Its previous write must have been answered or given up.
    pub fn write(&mut self, player: usize, random: &mut Random) -> HttpRequest {
        // No single replica needs to have a combination of fields from concurrent writes of a document.
        let may_leave = player.is_multiple_of(4) && self.bucket.kind != Kind::Merge;
        let is_listed = !(may_leave && random.chance(200));
        let score = random.below(POINTS);
        let badges = Vec::from_iter((0..=random.index(3)).map(|_| random.below(POINTS)));

        let body = json!({ "listed": is_listed, "score": score, "badges": badges }).to_string();
        self.players[player].push(Write { is_listed, score, badges, acknowledged: NEVER });

        let target = format!("/v1/kv/{}/{}", self.bucket.name(), self.bucket.key(player));
        HttpRequest { method: "PUT", target, headers: vec![("Content-Type", "application/json".into())], body }
    }

    /// Notes that the last write of a player has succeeded.
    pub fn acknowledge(&mut self, player: usize, now: Time) {
        self.players[player].last_mut().expect("the player has written").acknowledged = now;
    }

    /// Draws a query that is sent now.
    pub fn query(&self, random: &mut Random, now: Time) -> BoardQuery {
        let index = [Index::Scores, Index::Badges][random.index(2)];
        let form = [Form::Page, Form::Page, Form::Stream, Form::Values, Form::Count][random.index(5)];
        let group = self.bucket.group_of(random.index(3)).filter(|_| random.chance(600));

        let from = random.below(POINTS / 4);
        let range = random.chance(300).then_some((from, from + 3 * POINTS / 4));

        let all = self.players.len();
        let mut limit = match random.index(3) {
            0 => Some(1 + random.index(12)),
            1 => Some(1 + random.index(all)),
            _ => (form == Form::Page).then_some(all),
        };
        if form == Form::Values && all > VALUES_MAX {
            limit = Some(1 + random.index(VALUES_MAX));
        }

        BoardQuery { index, group, range, is_reversed: random.chance(500), limit, form, began: now }
    }

    /// The request of a query.
    pub fn request(&self, query: &BoardQuery) -> HttpRequest {
        let scope = query.group.as_ref().map_or("index=".into(), |group| format!("group={group}&index=group-"));
        let index = match query.index {
            Index::Scores => "scores&eq=true",
            Index::Badges => "badges",
        };

        let mut target = format!("/v1/kv/{}?{scope}{index}&typed&reverse={}", self.bucket.name(), query.is_reversed);
        target.extend(query.range.map(|(from, to)| format!("&gte={from}&lt={to}")));
        target.extend(query.limit.map(|limit| format!("&limit={limit}")));

        let mut headers = Vec::new();
        match query.form {
            Form::Page => {}
            Form::Stream => headers.push(("Accept", "application/x-ndjson".into())),
            Form::Values => target += "&values=true",
            Form::Count => target += "&count=true",
        }
        HttpRequest { method: "GET", target, headers, body: String::new() }
    }

    /// Judges a response that has arrived just now. Returns false if the query was refused.
    pub fn judge(&self, query: &BoardQuery, response: &HttpResponse) -> Result<bool, String> {
        let verdict = match query.read(response) {
            Ok(Some(hits)) => self.check(query, &hits).map(|()| true),
            Ok(None) => Ok(false),
            Err(what) => Err(what),
        };
        verdict.map_err(|what| format!("{} from {:.3?}: {what}", self.request(query).target, query.began))
    }

    fn check(&self, query: &BoardQuery, hits: &Hits) -> Result<(), String> {
        let spans = Vec::from_iter((0..self.players.len()).filter_map(|player| self.span(player, query)));
        if hits.count > query.limit.unwrap_or(usize::MAX).min(spans.len()) {
            return Err(format!("has {} hits, and {} keys may match", hits.count, spans.len()));
        }

        if query.form != Form::Count {
            return query.check_keys(hits, &spans);
        }

        let least = spans.iter().filter(|span| span.matches_throughout).count();
        if hits.is_complete && hits.count < least {
            return Err(format!("counts {}, but {least} keys match throughout", hits.count));
        }
        Ok(())
    }

    fn span(&self, player: usize, query: &BoardQuery) -> Option<Span> {
        let key = self.bucket.key(player);
        if query.group.is_some() && query.group != self.bucket.group_of(player) {
            return None;
        }

        // The last write that was acknowledged before the query has replaced the acknowledged ones before it.
        let writes = &self.players[player];
        let last_before = writes.iter().rposition(|write| write.acknowledged < query.began);
        let is_possible =
            |&(number, write): &(usize, &Write)| Some(number) >= last_before || write.acknowledged == NEVER;
        let possible = writes.iter().enumerate().filter(is_possible);

        let numbers = Vec::from_iter(possible.map(|(_, write)| query.first_match(write)));
        let positions = || numbers.iter().flatten().map(|number| (*number, key.clone()));
        Some(Span {
            best: positions().min_by(|one, other| query.compare(one, other))?,
            worst: positions().max_by(|one, other| query.compare(one, other))?,
            matches_throughout: last_before.is_some() && numbers.iter().all(Option::is_some),
        })
    }
}

impl BoardQuery {
    fn compare<T: Ord>(&self, one: &T, other: &T) -> Ordering {
        if self.is_reversed { other.cmp(one) } else { one.cmp(other) }
    }

    /// The number that gives a value its position.
    fn first_match(&self, write: &Write) -> Option<u64> {
        let numbers = match self.index {
            Index::Scores if write.is_listed => std::slice::from_ref(&write.score),
            Index::Scores => &[],
            Index::Badges => &write.badges,
        };

        let (from, to) = self.range.unwrap_or((0, POINTS));
        numbers
            .iter()
            .copied()
            .filter(|number| (from..to).contains(number))
            .min_by(|one, other| self.compare(one, other))
    }

    /// `None` if the query was refused, also in the middle of a stream, or says that it is not exact.
    fn read(&self, response: &HttpResponse) -> Result<Option<Hits>, String> {
        if matches!(response.status, 429 | 503 | 504) {
            return Ok(None);
        }

        let lines = response.body.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>();
        let lines = lines.unwrap_or_default();
        let Some((last, before)) = lines.split_last().filter(|_| response.status == 200) else {
            return Err(format!("got {} {}", response.status, response.body));
        };
        if last.get("error").is_some() || last["exact"] == false {
            return Ok(None);
        }

        let items = last["items"].as_array().map_or(before, Vec::as_slice);
        let keys = Vec::from_iter(items.iter().filter_map(|item| item["key"].as_str()).map(str::to_owned));
        let count = last["count"].as_u64().map_or(keys.len(), |count| count as usize);
        Ok(Some(Hits { keys, count, is_complete: last["next"].is_null() }))
    }

    fn check_keys(&self, hits: &Hits, spans: &[Span]) -> Result<(), String> {
        let by_key = BTreeMap::from_iter(spans.iter().map(|span| (&span.best.1, span)));

        // The response has reached at least this position.
        let mut reached: Option<&Position> = None;
        let mut shown = BTreeSet::new();
        for key in &hits.keys {
            let Some(span) = by_key.get(key) else { return Err(format!("has {key}, which never matches")) };
            if !shown.insert(key) {
                return Err(format!("has {key} twice"));
            }

            // A stream cannot go back for a key that has only just begun to match.
            let must_be_in_order = self.form == Form::Page || span.matches_throughout;
            if let Some(reached) = reached.filter(|it| must_be_in_order && self.compare(&span.worst, it).is_lt()) {
                return Err(format!("has {:?} after {reached:?}", span.worst));
            }
            if reached.is_none_or(|reached| self.compare(&span.best, reached).is_gt()) {
                reached = Some(&span.best);
            }
        }

        for span in spans.iter().filter(|span| span.matches_throughout && !shown.contains(&span.best.1)) {
            if hits.is_complete {
                return Err(format!("lacks {}, which matches throughout", span.best.1));
            }
            if let Some(reached) = reached.filter(|reached| self.compare(&span.worst, reached).is_lt()) {
                return Err(format!("has {reached:?} in place of {:?}", span.worst));
            }
        }
        Ok(())
    }
}
