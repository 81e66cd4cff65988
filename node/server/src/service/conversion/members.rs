//! What a conversion asks all members: whether they can still change its bucket, which deleted keys they have, and whether they have space.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_host::spawn_blocking;
use rondo_ring::NodeId;
use rondo_ring::topology::Role;
use rondo_simulation::mutant;
use rondo_storage::store::{ConversionStep, DeletedKeys, Store};
use rondo_storage::versions::Round;
use rondo_storage::versions::intent;
use serde::{Deserialize, Serialize};

use crate::background::backup::name_of;
use crate::control::messages::SLOW_REQUEST_LIMIT;
use crate::control::{ControlMessage, MalformedResponse, PeerControl};
use crate::request::drive::Driver;

/// How often a member looks whether its earlier writes are done, and the pause in between.
const LOOKS_MAX: u32 = 500;
const LOOK_PAUSE: Duration = Duration::from_millis(2);
/// The number of intents that are read at once.
const INTENTS_AT_ONCE: usize = 1_000;

/// The control message with which a conversion asks a member. It exists from cluster version 11 on.
pub(crate) struct ConversionMessage;

impl ControlMessage for ConversionMessage {
    const TAG: u8 = 34;
    const TIME_LIMIT: Duration = SLOW_REQUEST_LIMIT;
    const ON_MALFORMED: MalformedResponse = MalformedResponse::Empty;
    type Request = Question;
    type Response = Answer;
}

/// This is a wire format (postcard).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    Step(StepQuestion),
    /// See [`deleted_keys`](rondo_storage::store::Buckets::deleted_keys).
    DeletedKeys {
        bucket: String,
        after: Option<Bytes>,
        at_us: u64,
    },
    IsDiskFull,
}

/// Asks whether a step is in force, and nothing is left of the one before.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StepQuestion {
    pub(super) bucket: String,
    pub(super) id: u64,
    pub(super) step: ConversionStep,
}

/// The answer of a member. This is a wire format (postcard).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// It has yet to learn of the step, or to finish the writes from before.
    Behind,
    /// It has intents that only the bucket's present registers can resolve.
    HasIntents,
    /// It has hints for the bucket. They may be the only copies of sloppy writes.
    HasHints,
    /// Nothing is left. This is the highest round that it has promised.
    Ready(Round),
    /// The page that was asked for. `None` if its disk cannot be read.
    DeletedKeys(Option<DeletedKeys>),
    /// Whether it refuses new values.
    IsDiskFull(bool),
}

/// This node's answer.
pub(crate) async fn answer(driver: &Driver, question: Question) -> Answer {
    match question {
        Question::Step(question) => readiness(driver, question).await,
        Question::DeletedKeys { bucket, after, at_us } => {
            let store = driver.local.store().clone();
            let reading = spawn_blocking(move || store.buckets().deleted_keys(&bucket, after.as_deref(), at_us).ok());
            Answer::DeletedKeys(reading.await.ok().flatten())
        }
        Question::IsDiskFull => {
            let store = driver.local.store().clone();
            Answer::IsDiskFull(spawn_blocking(move || store.status().low_disk).await.unwrap_or(false))
        }
    }
}

async fn readiness(driver: &Driver, question: StepQuestion) -> Answer {
    let conversion = driver.buckets.get(&question.bucket).state.conversion;
    let is_in_force = conversion.is_some_and(|it| it.id == question.id && it.step == question.step);
    let Some(view) = (driver.newest_view)().filter(|_| is_in_force) else { return Answer::Behind };

    let store = driver.local.store().clone();
    if !earlier_writes_end(&store).await {
        return Answer::Behind;
    }

    let examining = spawn_blocking(move || match question.step {
        ConversionStep::Draining if has_intents(&store, &question.bucket) => Answer::HasIntents,
        ConversionStep::Copying if has_hints(&store, &question.bucket) => Answer::HasHints,
        _ => {
            let rounds = view.partitions().all().flat_map(|partition| store.registers().promises(partition));
            Answer::Ready(rounds.max().unwrap_or_default())
        }
    });
    examining.await.unwrap_or(Answer::Behind)
}

/// Asks every member once. Returns the name and the answer of each.
pub(super) async fn ask_all(
    driver: &Driver,
    peers: &Arc<PeerControl>,
    question: &Question,
) -> Result<Vec<(String, Option<Answer>)>, String> {
    let view = (driver.newest_view)().ok_or("this node does not serve requests")?;
    let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
    let others = members.map(|member| member.id).filter(|node| *node != view.this());

    let asked = peers.ask_each(others, |peers, node| {
        let question = question.clone();
        async move { (node, peers.send::<ConversionMessage>(node, &question).await) }
    });
    let own = answer(driver, question.clone()).await;

    let mut answers: Vec<(NodeId, Option<Answer>)> = vec![(view.this(), Some(own))];
    answers.extend(asked.join_all().await);
    answers.sort_by_key(|(node, _)| *node);
    Ok(answers.into_iter().map(|(node, answer)| (name_of(&view, node), answer)).collect())
}

/// Returns the highest round if every member is ready for the step, or else what one lacks.
pub(super) async fn are_ready(
    driver: &Driver,
    peers: &Arc<PeerControl>,
    question: &StepQuestion,
) -> Result<Round, String> {
    let mut highest = Round::default();
    for (member, answer) in ask_all(driver, peers, &Question::Step(question.clone())).await? {
        let lack = match answer {
            Some(Answer::Ready(round)) => {
                highest = highest.max(round);
                continue;
            }
            Some(Answer::HasIntents) => "has unfinished transactions on the bucket",
            Some(Answer::HasHints) => "has hints that it has yet to deliver",
            Some(Answer::Behind) => "has not closed the bucket",
            Some(Answer::DeletedKeys(_) | Answer::IsDiskFull(_)) | None => "does not respond",
        };
        return Err(format!("{member} {lack}"));
    }
    Ok(highest)
}

/// The name of a member whose disk is full. To a request, such a member only seems not to respond.
pub(super) async fn full_member(driver: &Driver, peers: &Arc<PeerControl>) -> Option<String> {
    let answers = ask_all(driver, peers, &Question::IsDiskFull).await.ok()?;
    let (member, _) = answers.into_iter().find(|(_, answer)| *answer == Some(Answer::IsDiskFull(true)))?;
    Some(member)
}

async fn earlier_writes_end(store: &Store) -> bool {
    let earlier = store.earlier_writes();
    for _ in 0..LOOKS_MAX {
        if store.are_done(earlier) {
            return true;
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    false
}

fn has_hints(store: &Store, bucket: &str) -> bool {
    store.hints().may_have_some_of(bucket) && !mutant("converts without the hints")
}

/// An intent in another bucket counts if its primary is in this one. Its key would stay locked while the primary cannot be read.
fn has_intents(store: &Store, bucket: &str) -> bool {
    let mut after = None;
    loop {
        let Ok(mut intents) = store.registers().intents(after.as_ref(), INTENTS_AT_ONCE) else { return true };
        for (key, lock) in &intents {
            let follows_bucket =
                matches!(&lock.role, intent::Role::Secondary(primary) if primary.key.bucket() == bucket);
            if key.bucket() == bucket || follows_bucket {
                return true;
            }
        }

        if intents.len() < INTENTS_AT_ONCE {
            return false;
        }
        after = intents.pop().map(|(key, _)| key);
    }
}
