//! Races for new buckets: an operator makes one linearizable while a client writes its first key, through any two nodes.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{
    ConsistencyLevel, Failure, Origin, QuorumKind, ReadRequest, RegisterAnswer, RegisterRequest, WriteRequest,
};
use rondo_server::{LATE_WRITES_BUCKET, Service};
use rondo_storage::Key;
use rondo_storage::store::Operation;
use serde_json::json;

use crate::clients::objects::LAST_TIMEOUT;
use crate::clients::registers::plain_change;
use crate::exclusions::{self, Extent};
use crate::history::At;
use crate::operator::catalogue::set_bucket;
use crate::world::World;
use crate::world::machine::draw;

/// Name of the invariant.
pub const NAME: &str = "a change of the mode hides no write, and leaves a bucket that works";

/// One race, whose index names its bucket.
#[derive(Debug, Default)]
pub(crate) struct Race {
    began: At,
    written: Option<Written>,
    /// What was wrong when the bucket was last examined.
    verdict: Option<Result<(), String>>,
}

/// How a write was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Written {
    ByOne,
    ByQuorum,
    AsRegister,
}

fn key_of(race: usize, name: &str) -> Key {
    Key::new(&format!("race{race}"), name).expect("a valid key")
}

async fn register(
    service: &Service,
    key: Key,
    operation: Operation,
    origin: Origin,
) -> Result<RegisterAnswer, Failure> {
    let (n, reached, deadline) =
        (service.bucket(key.bucket()).n, service.counter_reached(&key), service.now() + LAST_TIMEOUT);
    let request =
        RegisterRequest { key, n, operation, reached, was_attempted: false, is_leased: false, deadline, origin };
    service.register(request, None).await.result
}

async fn put(service: &Service, key: Key, w: ConsistencyLevel) -> Result<Written, Failure> {
    write(service, key, Some("value"), w).await
}

/// Writes or deletes in the mode that the node knows.
async fn write(service: &Service, key: Key, value: Option<&str>, w: ConsistencyLevel) -> Result<Written, Failure> {
    let (bucket, write_id) = (service.bucket(key.bucket()), NonZeroU64::MIN | draw(|random| random.bits() >> 1));
    let (mut change, origin) = (plain_change(None, value), Origin::Client { write_id });
    (change.metadata.write_id, change.metadata.content_type) = (write_id.get(), Bytes::from(write_id.to_string()));
    if bucket.is_linearizable() {
        return register(service, key, Operation::Write(Box::new(change)), origin).await.map(|_| Written::AsRegister);
    }
    let (n, quorum, deadline) = (bucket.first_n(), QuorumKind::Strict, service.now() + LAST_TIMEOUT);
    service
        .write(WriteRequest { key, change, n, w, quorum, deadline, origin, locality: Default::default() }, None)
        .await
        .result?;
    Ok(if w == ConsistencyLevel::One { Written::ByOne } else { Written::ByQuorum })
}

async fn exists(service: &Service, key: Key) -> Result<bool, Failure> {
    let bucket = service.bucket(key.bucket());
    if bucket.is_linearizable() {
        let answer = register(service, key, Operation::Read, Origin::Client { write_id: NonZeroU64::MIN }).await?;
        return Ok(matches!(answer, RegisterAnswer::Read(read) if read.object.has_value()));
    }
    let (r, quorum, deadline) = (ConsistencyLevel::All, QuorumKind::Strict, service.now() + LAST_TIMEOUT);
    let request = ReadRequest {
        key,
        n: bucket.first_n(),
        r,
        quorum,
        at_least: None,
        unsettled: None,
        siblings_bytes_max: None,
        deadline,
    };
    Ok(service.read(request, None).await.result?.object.has_value())
}

async fn examine(service: &Service, race: usize, written: Option<Written>) -> Result<(), String> {
    let (key, failed) = (key_of(race, "first"), |failure| format!("{failure:?}"));
    put(service, key_of(race, "last"), ConsistencyLevel::Quorum).await.map_err(failed)?;
    let place = match (written, service.bucket(key.bucket()).is_linearizable()) {
        (None, _) => return Ok(()),
        (Some(Written::ByQuorum), true) => return Err("the mode has changed although a quorum had a key".into()),
        (Some(Written::ByOne), is_linearizable)
            if is_linearizable || !exists(service, key.clone()).await.map_err(failed)? =>
        {
            Key::new(LATE_WRITES_BUCKET, &format!("race{race}/first")).expect("a valid key")
        }
        _ => key,
    };
    let is_there = exists(service, place.clone()).await.map_err(failed)?;
    is_there.then_some(()).ok_or_else(|| format!("{place:?} lacks what was written {written:?}"))
}

/// Leaves an empty bucket with a tombstone. A replica that is away gets a hint of it, whose generation the race then ends.
async fn leave_a_tombstone(service: &Service, race: usize) -> Option<()> {
    for value in [Some("value"), None] {
        write(service, key_of(race, "deleted"), value, ConsistencyLevel::Quorum).await.ok()?;
    }
    Some(())
}

/// Leaves an empty, eventual bucket whose first key was a register.
async fn leave_a_register(service: &Service, race: usize) -> Option<()> {
    let key = key_of(race, "first");
    set_bucket(service, key.bucket(), json!({ "mode": "linearizable" })).await.then_some(())?;
    for value in [Some("value"), None] {
        write(service, key.clone(), value, ConsistencyLevel::All).await.ok()?;
    }
    set_bucket(service, key.bucket(), json!({ "mode": "eventual" })).await.then_some(())
}

/// Empties a linearizable bucket, and makes it eventual again. Its former registers must take values.
async fn turn_back(service: &Service, race: usize) -> Result<(), String> {
    let (key, failed) = (key_of(race, "last"), |failure| format!("{failure:?}"));
    if service.bucket(key.bucket()).is_linearizable() {
        for key in [key_of(race, "first"), key.clone()] {
            write(service, key, None, ConsistencyLevel::All).await.map_err(failed)?;
        }
        if !set_bucket(service, key.bucket(), json!({ "mode": "eventual" })).await {
            return Err("the empty bucket stays linearizable".into());
        }
    }
    put(service, key.clone(), ConsistencyLevel::All).await.map_err(failed)?;
    exists(service, key).await.map_err(failed)?.then_some(()).ok_or_else(|| "a former register takes no value".into())
}

impl World {
    /// Begins a race, and the next one after about this time.
    pub(crate) fn race(&mut self, interval: Duration) {
        if self.is_healed() {
            return;
        }
        let (race, pause) = (self.races.len(), self.random.around(interval));
        self.after(pause, move |world| world.race(interval));
        let Some(node) = self.any_with_catalogue() else { return };
        self.races.push(Race { began: self.now, ..Race::default() });
        if self.random.chance(500) {
            return self.begin_race(race);
        }
        let (pause, was_linearizable) = (self.random.around(Duration::from_secs(2)), self.random.chance(600));
        self.ask(
            node,
            move |service| async move {
                match was_linearizable {
                    true => leave_a_register(&service, race).await,
                    false => leave_a_tombstone(&service, race).await,
                }
            },
            move |world, done| {
                if done.is_some() {
                    world.after(pause, move |world| world.begin_race(race));
                }
            },
        );
    }

    fn begin_race(&mut self, race: usize) {
        let Some(node) = self.any_with_catalogue().filter(|_| !self.is_healed()) else { return };
        let (name, fields) = (format!("race{race}"), json!({ "mode": "linearizable" }));
        self.ask(
            node,
            |service| async move { set_bucket(&service, &name, fields).await },
            move |world, is_set| {
                world
                    .trace
                    .event(world.now, node, "changes the mode", is_set.into(), || format!("race{race}: {is_set}"));
            },
        );
        let most = Duration::from_millis([10, 60, 2_000][self.random.index(3)]);
        let delay = self.random.duration(Duration::ZERO, most);
        self.after(delay, move |world| world.write_first_key(race));
    }

    fn write_first_key(&mut self, race: usize) {
        let Some(node) = self.any_answering() else { return };
        let w = [ConsistencyLevel::One, ConsistencyLevel::Quorum][self.random.index(2)];
        self.ask(
            node,
            move |service| async move { put(&service, key_of(race, "first"), w).await },
            move |world, it| {
                world.trace.event(world.now, node, "races", race as u64, || format!("race{race}: {it:?}"));
                world.races[race].written = it.ok();
            },
        );
    }

    /// Examines a bucket until all is well.
    fn examine_race(&mut self, race: usize) {
        let Some(node) = self.any_answering() else { return };
        // A late write moves to another key, so any loss may have met it.
        let has_met =
            |extent| self.history.losses.iter().any(|it| it.extent == extent && self.races[race].began <= it.until);
        let is_safe = |written: &Written| {
            self.races[race].verdict.is_none()
                || !(exclusions::DOUBLE_LOSS.applies_if(has_met(Extent::AllCopies))
                    || exclusions::ONLY_COPY.applies_if(*written == Written::ByOne && has_met(Extent::OneDisk)))
        };
        let written = self.races[race].written.filter(is_safe);
        self.ask(
            node,
            move |service| async move { examine(&service, race, written).await },
            move |world, verdict| {
                if verdict.is_err() {
                    world.after(Duration::from_secs(2), move |world| world.examine_race(race));
                }
                world.races[race].verdict = Some(verdict);
            },
        );
    }

    /// Waits while fences are lifted and late writes are moved.
    pub(crate) async fn judge_races(&mut self) {
        (0..self.races.len()).for_each(|race| self.examine_race(race));
        let wrong = |world: &Self| -> Vec<String> {
            let wrong = world.races.iter().enumerate().filter(|(_, race)| race.verdict != Some(Ok(())));
            wrong.map(|(index, race)| format!("race{index}: {:?}", race.verdict)).collect()
        };
        self.run_until(Duration::from_secs(30), |world| wrong(world).is_empty()).await;
        self.violated(NAME, wrong(self));
        for race in 0..self.races.len().min(3) {
            let Some(node) = self.any_answering() else { return };
            self.races[race].verdict = None;
            self.ask(
                node,
                move |service| async move { turn_back(&service, race).await },
                move |world, verdict| world.races[race].verdict = Some(verdict),
            );
        }
        self.run_until(Duration::from_secs(30), |world| world.races.iter().all(|race| race.verdict.is_some())).await;
        self.violated(NAME, wrong(self));
    }
}
