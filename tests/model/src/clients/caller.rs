//! A program that uses a client library. The library chooses the nodes and repeats requests, so the model sees only calls
//! and their results. Both have the form of the lines of a batch.

use std::time::Duration;

use rondo_simulation::Random;
use serde_json::Value;

use super::http::{Codec, Reply, line};
use super::requests::Habits;
use crate::history::{Answer, Bucket, Call, Condition, KeyHistory, NEVER, Request, Time, Usage};

/// A shorter TTL could end while a library waits for a node, and would explain the loss of any write.
const TTL_MIN: Duration = Duration::from_secs(3_600);
const DRAWS_MAX: usize = 100_000;

/// The only client of some keys.
#[derive(Debug)]
pub struct Caller {
    random: Random,
    codec: Codec,
    histories: Vec<KeyHistory>,
    /// The indexes of key and call for each call without a result.
    open: Vec<(usize, usize)>,
}

impl Caller {
    /// Has a key of this name in each bucket. `epoch` is the time since 1970 from which the caller's times count.
    pub fn new(key: &str, buckets: &[Bucket], seed: u64, epoch: Duration) -> Self {
        let history = |&bucket| KeyHistory { bucket, key: key.into(), usage: Usage::Alone, calls: Vec::new() };
        let (histories, codec) = (buckets.iter().map(history).collect(), Codec { epoch, padding: String::new() });
        Self { random: Random::new(seed), codec, histories, open: Vec::new() }
    }

    /// The histories of its keys, in the order of the buckets.
    pub fn histories(&self) -> &[KeyHistory] {
        &self.histories
    }

    /// Begins a single call on the key with this index.
    pub fn call(&mut self, key: usize, is_wanted: impl Fn(&Request) -> bool, now: Time) -> Value {
        self.begin(key, None, is_wanted, now)
    }

    /// Begins a batch with this number of lines on each key. The first of each has no condition: after a failover, a
    /// library cannot tell whether a refusal is the effect of its first attempt.
    pub fn batch(&mut self, lines: usize, now: Time) -> Vec<Value> {
        let keys = self.histories.len();
        let is_wanted = |place, request: &Request| request.is_batched && (place >= keys || request.condition.is_none());
        (0..lines * keys).map(|place| self.begin(place % keys, Some(place), |it| is_wanted(place, it), now)).collect()
    }

    /// Takes a result for each call that has begun, and returns what they say. One of a write that may have been carried
    /// out has the status 503 and the `outcome` `unknown`.
    pub fn end(&mut self, results: &[Value], now: Time) -> Vec<Answer> {
        assert_eq!(results.len(), self.open.len(), "{results:?}");
        let end = |((key, call), result): ((usize, usize), &Value)| {
            let call = &mut self.histories[key].calls[call];
            let Reply { answer, context, etag, .. } = self.codec.reply_in(result, &call.request, false);
            let ended = if answer == Answer::Unknown { NEVER } else { now };
            *call = Call { answer, context, etag, ended, ..std::mem::take(call) };
            call.answer.clone()
        };
        self.open.drain(..).zip(results).map(end).collect()
    }

    fn begin(&mut self, key: usize, place: Option<usize>, is_wanted: impl Fn(&Request) -> bool, began: Time) -> Value {
        let history = &mut self.histories[key];
        // An earlier line has no answer yet, and an addition returns only its sum. An older context would make siblings.
        let is_last = |call: usize| call + 1 == history.calls.len();
        let suits = |it: &Request| {
            let is_stale = matches!(it.condition, Some(Condition::Matches(call)) if !is_last(call));
            it.context.is_none_or(is_last) && !is_stale && it.ttl.is_none_or(|ttl| ttl >= TTL_MIN) && is_wanted(it)
        };
        let drawn = (0..DRAWS_MAX).map(|_| Habits::OF_A_LIBRARY.request(&mut self.random, history, 0)).find(suits);
        let request = Request { is_batched: place.is_some(), ..drawn.expect("the bucket allows the wanted request") };
        let line = line(history, &request);
        self.open.push((key, history.calls.len()));
        history.calls.push(Call { request, began, ended: NEVER, line: place, ..Call::default() });
        line
    }
}
