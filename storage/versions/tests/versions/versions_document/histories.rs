//! Random histories of several replicas, against oracles that know only requests and answers. `FROM` and `SEEDS` choose them.

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::Random;
use rondo_storage_versions::Condition;
use rondo_storage_versions::Conflict;
use rondo_storage_versions::document::{Action, DocumentError};
use serde_json::{Value, json};

use super::replicas::{Replicas, Request, SECOND, Token, add, patch, put, request};

fn seeds() -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    number("FROM", 0)..number("FROM", 0) + number("SEEDS", 40)
}

/// RFC 7396, section 2.
fn patched(target: &Value, patch: &Value) -> Value {
    let Value::Object(changes) = patch else { return patch.clone() };
    let mut members = target.as_object().cloned().unwrap_or_default();
    for (name, change) in changes {
        let before = members.remove(name).unwrap_or_default();
        members.extend((!change.is_null()).then(|| (name.clone(), patched(&before, change))));
    }
    members.into()
}

/// A request, and what it makes of a single copy.
fn any_write(random: &mut Random, copy: &Value, turn: u64) -> (Request, Value) {
    let values = [json!(null), json!(turn), json!({}), json!({"x": turn}), json!({"x": null, "y": {"z": turn}})];
    let change = match random.index(3) {
        0 => json!({"n": values[random.index(2)]}),
        field => json!({format!("f{field}"): values[random.index(values.len())]}),
    };
    match random.below(10) {
        0 => (request(Action::Delete), Value::Null),
        1 => (put(json!({"new": turn})), json!({"new": turn})),
        2..4 => (put(patched(copy, &change)), patched(copy, &change)),
        4..7 => (add("n", 1), patched(copy, &json!({"n": copy["n"].as_i64().unwrap_or(0) + 1}))),
        _ => (patch(&change), patched(copy, &change)),
    }
}

/// D1 to D4 and V11. An attempt that fails stays on its replica, and the two others carry out the request again.
#[test]
fn one_client_at_a_majority_sees_a_single_copy() {
    for seed in seeds() {
        let (mut random, mut replicas, mut log) = (Random::new(seed), Replicas::new(), format!("seed {seed}"));
        let (mut copy, mut expires, mut token) = (Value::Null, false, Token::default());
        replicas.has_quorum = true;
        for turn in 1..40 {
            let (mut write, after) = any_write(&mut random, &copy, turn);
            write = if random.chance(200) { write.lasting(100) } else { write }.keyed(turn);
            write = if random.chance(500) { write.having(&token) } else { write };
            expires = write.ttl_s.is_some() || expires && write.edit.keeps_ttl && !copy.is_null();
            copy = after;
            let (first, has_duplicate) = (random.index(3), random.chance(200));
            let [absent, at, other] = [first, (first + 1) % 3, (first + 2) % 3];
            let (kind, has_context) = (std::mem::discriminant(&write.edit.action), write.seen.is_some());
            log += &format!(
                "\n{kind:?} at {at}, twin {has_duplicate}, context {has_context}, ttl {:?}: {copy}",
                write.ttl_s
            );
            for at in has_duplicate.then_some(absent).into_iter().chain([at]) {
                replicas.send(other, at);
                token = replicas.try_write(at, &write).expect(&log);
            }
            replicas.send(at, other);
            let etag = replicas.copies[at].etag(replicas.now_us, Conflict::Merge);
            match random.below(12) {
                0 => replicas.agree(),
                1 => replicas.crash(at),
                2 => {
                    replicas.now_us += 400 * SECOND;
                    copy = if expires { Value::Null } else { copy };
                    log += "; a pause";
                }
                3..6 => {
                    replicas.send(absent, other);
                    log += "; all meet";
                }
                6..9 => token = replicas.token(at),
                _ => {}
            }
            let read = &replicas.copies[other];
            assert_eq!((&replicas.json(other), read.conflicts().count()), (&copy, 0), "{log}");
            if !copy.is_null() {
                assert_eq!(read.expiries_us().next().is_some(), expires, "{log}");
                assert!(
                    Condition::AnyOf(etag.into_iter().collect()).holds(read, replicas.now_us, Conflict::Merge),
                    "{log}"
                );
            }
        }
    }
}

/// The increments that a replica has heard of, with their amounts, and those that were removed.
#[derive(Clone, Default)]
struct Known {
    added: BTreeMap<u64, i64>,
    removed: BTreeSet<u64>,
}

fn tell(known: &mut [Known; 3], from: usize, to: usize) {
    let Known { added, removed } = known[from].clone();
    known[to].added.extend(added);
    known[to].removed.extend(removed);
}

/// D2. No write waits for another replica.
#[test]
fn every_replica_counts_each_increment_once_until_it_is_removed() {
    let (mut resets, mut refusals) = (0, 0);
    for seed in seeds() {
        let (mut random, mut replicas, mut known) = (Random::new(seed), Replicas::new(), <[Known; 3]>::default());
        let (mut read, mut log) = (None, format!("seed {seed}"));
        for turn in 1..120 {
            let (at, other, step) = (random.index(3), random.index(3), random.below(20));
            log += &format!("\n{turn}: step {step} at {at} and {other}");
            match step {
                0..8 => {
                    for at in [at, if step < 2 { other } else { at }] {
                        replicas.write(at, &add("n", turn as i64).keyed(turn));
                        known[at].added.insert(turn, turn as i64);
                    }
                }
                8..12 => {
                    replicas.send(at, other);
                    tell(&mut known, at, other);
                }
                12..16 => replicas.crash(at),
                16 => {
                    replicas.agree();
                    replicas.now_us += 10 * SECOND;
                    [(0, 1), (1, 2), (2, 0), (2, 1)].into_iter().for_each(|(from, to)| tell(&mut known, from, to));
                }
                17 => read = Some((at, replicas.token(at), known[at].clone())),
                // Half of the histories leave time for folds.
                _ if seed % 2 == 0 && turn < 80 => {}
                _ => {
                    let (at, token, seen) = read.take().unwrap_or_else(|| (at, replicas.token(at), known[at].clone()));
                    resets += 1;
                    match replicas.try_write(at, &patch(json!({"n": 0})).having(&token)) {
                        Ok(_) => known[at].removed.extend(seen.added.keys()),
                        Err(DocumentError::ContextTooOld) => refusals += 1,
                        Err(error) => panic!("{error}: {log}"),
                    }
                }
            }
            for (at, Known { added, removed }) in known.iter().enumerate() {
                let sum: i64 = added.iter().filter(|(key, _)| !removed.contains(key)).map(|(_, amount)| amount).sum();
                assert_eq!(replicas.json(at)["n"].as_i64().unwrap_or(0), sum, "owner {at}, {log}");
            }
        }
    }
    assert!(refusals * 10 < resets, "{refusals} of {resets} resets were refused");
}

/// D5. Clients write a count only beside a price.
#[test]
fn no_replica_shows_a_fragment() {
    // In the further ones, a delete covers only writes that its replica lacks, and a PUT comes long after a removal.
    for seed in seeds().chain([2_992, 4_369]) {
        let (mut random, mut replicas, mut log) = (Random::new(seed), Replicas::new(), format!("seed {seed}"));
        let mut read = (Value::Null, Token::default());
        for turn in 1..60 {
            let (at, other, step) = (random.index(3), random.index(3), random.below(16));
            let (line, (seen, token)) = (json!({"count": turn, "price": turn}), read.clone());
            let save = |change| put(patched(&seen, &change)).having(&token);
            let write = match step {
                0 => Some(put(patched(&line, &json!({"line": line})))),
                1 => Some(patch(json!({"line": line}))),
                2 => Some(patch(json!({"line": null}))),
                3 => Some(request(Action::Delete)),
                4 => Some(request(Action::Delete).having(&token)),
                5 | 6 => seen.get("price").map(|_| save(json!({"count": turn}))),
                7 | 8 => seen.get("line").map(|_| save(json!({"line": {"count": turn}}))),
                _ => None,
            };
            match (write, step) {
                (Some(write), _) => {
                    assert!(matches!(replicas.try_write(at, &write), Ok(_) | Err(DocumentError::ContextTooOld)))
                }
                (None, 9) => replicas.agree(),
                (None, ..12) => read = (replicas.json(at), replicas.token(at)),
                (None, _) => replicas.send(other, at),
            }
            let shown = replicas.json(at);
            log += &format!("\n{turn}: step {step} at {at} from {other}: {shown}");
            assert!([&shown, &shown["line"]].iter().all(|it| it["count"].is_null() || !it["price"].is_null()), "{log}");
        }
    }
}
