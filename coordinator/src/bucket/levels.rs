//! Turns the R or W that a client asks for into the level with which the request runs in a given bucket.
//!
//! Two cases depend on the bucket. The word `strong` stands for a level that makes reads overlap writes, which depends on
//! the bucket's other level. And a linearizable bucket always uses a majority, so it accepts any level that a majority
//! satisfies, and refuses the others.
//!
//! `local-quorum` is a majority of the replicas in the client's site, and `each-quorum` is a majority in every site.
//! These two need no fixed number of replicas, so their `count` is `None`. `LevelUse` says whether a level is an R or a
//! W.

use std::str::FromStr;

use serde_json::{Map, Value};

use super::Bucket;
use crate::consistency_level::{ConsistencyLevel, ConsistencyLevelError, LevelUse, STRONG};

/// R or W as a client writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedLevel {
    /// A level that means the same in every bucket.
    Exact(ConsistencyLevel),
    /// At least a majority, and enough for R + W > N together with the bucket's other level. The node that the client asks
    /// resolves it, so it is never stored, or sent to a member of an earlier release.
    Strong,
}

impl FromStr for RequestedLevel {
    type Err = ConsistencyLevelError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if rondo_text::is_word(text, STRONG) { Ok(Self::Strong) } else { text.parse().map(Self::Exact) }
    }
}

impl Bucket {
    /// Returns the level with which a request runs. The error describes the allowed values.
    pub fn level(&self, requested: RequestedLevel, usage: LevelUse) -> Result<ConsistencyLevel, String> {
        let RequestedLevel::Exact(level) = requested else { return Ok(self.strong_level(usage)) };

        if level.check(self.n, usage).is_err() {
            return Err(self.allowed_levels(usage));
        }
        if !self.is_linearizable() {
            return Ok(level);
        }

        let is_met_by_majority = match level.count(self.n) {
            Some(count) => count <= self.n.get() / 2 + 1,
            // A majority gives every site (a region or zone) the consistency that `local-quorum` promises within one.
            // It does not satisfy `each-quorum`, because the whole majority can be in one site and be lost with it.
            None => level == ConsistencyLevel::LocalQuorum,
        };

        if is_met_by_majority { Ok(ConsistencyLevel::Quorum) } else { Err(self.allowed_levels(usage)) }
    }

    /// Describes the levels that a request can ask for.
    pub fn allowed_levels(&self, usage: LevelUse) -> String {
        if !self.is_linearizable() {
            return ConsistencyLevel::allowed(self.n, usage);
        }

        let majority = self.n.get() / 2 + 1;
        let numbers = if majority == 1 { "1".into() } else { format!("1 to {majority}") };
        format!("{numbers}, one, quorum, local-quorum, {STRONG}; a linearizable bucket always uses a majority")
    }

    /// Replaces R or W with the level that `strong` stands for, if `fields` sets it to `strong`. The result depends on
    /// the other level, so call this after all fields have been set.
    pub fn resolve_strong(&mut self, fields: &Map<String, Value>) {
        let is_strong = |name| {
            let text = fields.get(name).and_then(Value::as_str);
            text.is_some_and(|text| rondo_text::is_word(text, STRONG))
        };

        if is_strong("r") {
            self.r = self.strong_level(LevelUse::Read);
        }
        if is_strong("w") {
            self.w = self.strong_level(LevelUse::Write);
        }
    }

    /// Returns the level that `strong` stands for: at least a majority, and enough to overlap the bucket's other level.
    /// The result is a word rather than a number, so that it stays strong if N changes.
    pub fn strong_level(&self, usage: LevelUse) -> ConsistencyLevel {
        let other = match usage {
            LevelUse::Read => self.w,
            LevelUse::Write => self.r,
        };

        if let Some(other_count) = other.count(self.n) {
            // A majority overlaps any set of at least half the replicas. With N=4, that is 3 + 2 > 4.
            let overlaps_majority = 2 * other_count >= self.n.get();
            return if overlaps_majority { ConsistencyLevel::Quorum } else { ConsistencyLevel::All };
        }

        // A majority of all replicas includes a majority of some site, and `each-quorum` has a majority of every site.
        if other == ConsistencyLevel::EachQuorum {
            return ConsistencyLevel::Quorum;
        }

        // The other level is `local-quorum`. Its clients can be in any site, so this level must cover every site.
        match usage {
            LevelUse::Read => ConsistencyLevel::All,
            LevelUse::Write => ConsistencyLevel::EachQuorum,
        }
    }
}

#[cfg(test)]
mod tests {
    use rondo_ring::ReplicationFactor;
    use serde_json::json;

    use super::*;

    fn bucket(fields: Value) -> Bucket {
        Bucket::parse(fields.as_object().unwrap()).unwrap()
    }

    #[test]
    fn a_strong_level_is_a_majority_that_overlaps_the_other_level() {
        for n in ReplicationFactor::all() {
            for other in 1..=n.get() {
                let bucket = bucket(json!({"n": n.get(), "r": other, "w": other}));
                let strong = bucket.level(RequestedLevel::Strong, LevelUse::Read).unwrap();
                let count = strong.count(n).unwrap();
                assert!(count + other > n.get() && 2 * count > n.get(), "{strong} beside {other} of {n:?}");

                let is_majority_enough = n.get() / 2 + 1 + other > n.get();
                assert_eq!(strong == ConsistencyLevel::Quorum, is_majority_enough);
                assert_eq!(bucket.level(RequestedLevel::Strong, LevelUse::Write), Ok(strong));
            }
        }
    }

    #[test]
    fn a_strong_property_is_stored_as_a_level_that_every_release_knows() {
        for (sent, stored) in [
            (["strong", "STRONG"], ["quorum", "quorum"]),
            (["strong", "one"], ["all", "one"]),
            (["one", "strong"], ["one", "all"]),
            (["strong", "local-quorum"], ["all", "local-quorum"]),
            (["strong", "each-quorum"], ["quorum", "each-quorum"]),
            (["local-quorum", "strong"], ["local-quorum", "each-quorum"]),
        ] {
            let shown = json!(bucket(json!({"r": sent[0], "w": sent[1]})));
            assert_eq!([&shown["r"], &shown["w"]], stored, "{sent:?}");
        }
    }

    #[test]
    fn a_linearizable_bucket_accepts_what_a_majority_satisfies() {
        for (n, accepted, refused) in [
            (2, "1 2 one quorum all local-quorum strong", "3 each-quorum"),
            (3, "1 2 one quorum local-quorum strong", "3 4 all each-quorum"),
            (5, "3", "4"),
        ] {
            let bucket = bucket(json!({"mode": "linearizable", "n": n}));
            for usage in [LevelUse::Read, LevelUse::Write] {
                let level = |text: &str| bucket.level(text.parse().unwrap(), usage);
                for text in accepted.split(' ') {
                    assert_eq!(level(text), Ok(ConsistencyLevel::Quorum), "{text} of {n}");
                }
                for text in refused.split(' ') {
                    assert!(level(text).unwrap_err().ends_with("always uses a majority"), "{text} of {n}");
                }
            }
        }
    }
}
