//! Lets the node that runs a conversion check that all members have stopped writing. Both sides of the message are
//! here.
//!
//! A *conversion* writes every key of a bucket anew, for another mode or N, and the *runner* is the node that carries
//! it out. It may copy the bucket only when nothing can change it any more. So every member must confirm each of the
//! first two steps:
//!
//! - *Draining*: the member admits no new write of a client, its earlier writes are done, and it has no intents of
//!   transactions.
//! - *Copying*: its store refuses writes from other nodes too, its earlier writes are done, and it has delivered its
//!   hints.
//!
//! A member learns of a step from the catalogue. The runner's message only asks whether it has got that far.
//!
//! After that, a read of all replicas sees every acknowledged write. The same message also fetches a member's deleted
//! keys, and asks whether its disk is full.
//!
//! A member that confirms a step also reports the highest round (leader's term) that it has promised. A register's ETag
//! includes the round of its leader, and each N counts its own rounds. So if the old registers have reached round 7,
//! the converted ones must begin at 8, or their ETags could go back.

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

/// How many times a member checks whether its earlier writes are done, before it responds that it is behind.
const POLLS_MAX: u32 = 500;
/// The pause between those checks.
const POLL_PAUSE: Duration = Duration::from_millis(2);
/// The number of intents that are read at once.
const INTENTS_AT_ONCE: usize = 1_000;

/// The control message with which a conversion asks a member. It exists from cluster version 11 on.
pub(crate) struct ConversionMessage;

impl ControlMessage for ConversionMessage {
    const TAG: u8 = 34;
    const TIME_LIMIT: Duration = SLOW_REQUEST_LIMIT;
    const ON_MALFORMED: MalformedResponse = MalformedResponse::Empty;
    type Request = ConversionRequest;
    type Response = ConversionResponse;
}

/// The runner's request to a member. This is a wire format (postcard).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ConversionRequest {
    Step(StepRequest),
    /// Asks for a page of deleted keys. See [`deleted_keys`](rondo_storage::store::Buckets::deleted_keys).
    /// The page begins after the encoded key `after`. The age of the keys' receipts is measured at the time `at_us`.
    DeletedKeys {
        bucket: String,
        after: Option<Bytes>,
        at_us: u64,
    },
    IsDiskFull,
}

/// Asks whether a step is in force on a member, and whether the member has finished all earlier work on the bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StepRequest {
    pub(super) bucket: String,
    /// The id of the conversion.
    pub(super) id: u64,
    pub(super) step: ConversionStep,
}

/// The response of a member. This is a wire format (postcard).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ConversionResponse {
    /// It has yet to learn of the step, or to finish the writes from before.
    Behind,
    /// It has intents of unfinished transactions, which could not be resolved once the bucket's registers are gone.
    HasIntents,
    /// It has hints for the bucket. They may be the only copies of sloppy writes.
    HasHints,
    /// It confirms the step. This is the highest round that it has promised to any leader of registers.
    Ready(Round),
    /// The page that was asked for. `None` if its disk cannot be read.
    DeletedKeys(Option<DeletedKeys>),
    /// Whether it refuses new values.
    IsDiskFull(bool),
}

/// Computes this node's response.
pub(crate) async fn answer(driver: &Driver, request: ConversionRequest) -> ConversionResponse {
    match request {
        ConversionRequest::Step(request) => readiness(driver, request).await,
        ConversionRequest::DeletedKeys { bucket, after, at_us } => {
            let store = driver.local.store().clone();
            let reading = spawn_blocking(move || store.buckets().deleted_keys(&bucket, after.as_deref(), at_us).ok());
            ConversionResponse::DeletedKeys(reading.await.ok().flatten())
        }
        ConversionRequest::IsDiskFull => {
            let store = driver.local.store().clone();
            let checking = spawn_blocking(move || store.status().low_disk);
            ConversionResponse::IsDiskFull(checking.await.unwrap_or(false))
        }
    }
}

/// Confirms a step on this node, or says what is still missing.
async fn readiness(driver: &Driver, request: StepRequest) -> ConversionResponse {
    // The step is in force if this node's copy of the catalogue has it.
    let conversion = driver.buckets.get(&request.bucket).state.conversion;
    let is_in_force = conversion.is_some_and(|known| known.id == request.id && known.step == request.step);

    // A node that does not serve requests has no view of the cluster.
    let Some(view) = (driver.newest_view)() else { return ConversionResponse::Behind };
    if !is_in_force {
        return ConversionResponse::Behind;
    }

    let store = driver.local.store().clone();
    if !wait_for_earlier_writes(&store).await {
        return ConversionResponse::Behind;
    }

    let examining = spawn_blocking(move || match request.step {
        ConversionStep::Draining if has_intents(&store, &request.bucket) => ConversionResponse::HasIntents,
        ConversionStep::Copying if has_hints(&store, &request.bucket) => ConversionResponse::HasHints,
        _ => {
            let rounds = view.partitions().all().flat_map(|partition| store.registers().promises(partition));
            ConversionResponse::Ready(rounds.max().unwrap_or_default())
        }
    });
    examining.await.unwrap_or(ConversionResponse::Behind)
}

/// Asks every member that is not lost, including this node. Returns each one's name and its response, if there was one.
pub(super) async fn ask_all(
    driver: &Driver,
    peers: &Arc<PeerControl>,
    request: &ConversionRequest,
) -> Result<Vec<(String, Option<ConversionResponse>)>, String> {
    let view = (driver.newest_view)().ok_or("this node does not serve requests")?;
    let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
    let others = members.map(|member| member.id).filter(|node| *node != view.this());

    let requests = peers.ask_each(others, |peers, node| {
        let request = request.clone();
        async move { (node, peers.send::<ConversionMessage>(node, &request).await) }
    });
    let own = answer(driver, request.clone()).await;

    let mut responses: Vec<(NodeId, Option<ConversionResponse>)> = vec![(view.this(), Some(own))];
    responses.extend(requests.join_all().await);
    responses.sort_by_key(|(node, _)| *node);

    Ok(responses.into_iter().map(|(node, response)| (name_of(&view, node), response)).collect())
}

/// Asks all members to confirm a step. If they do, returns the highest round that any has promised. Otherwise the error
/// names the first member that does not, and says why.
pub(super) async fn are_ready(
    driver: &Driver,
    peers: &Arc<PeerControl>,
    request: &StepRequest,
) -> Result<Round, String> {
    let responses = ask_all(driver, peers, &ConversionRequest::Step(request.clone())).await?;

    let mut highest = Round::default();
    for (member, response) in responses {
        let lack = match response {
            Some(ConversionResponse::Ready(round)) => {
                highest = highest.max(round);
                continue;
            }
            Some(ConversionResponse::HasIntents) => "has unfinished transactions on the bucket",
            Some(ConversionResponse::HasHints) => "has hints that it has yet to deliver",
            Some(ConversionResponse::Behind) => "has not closed the bucket",
            Some(ConversionResponse::DeletedKeys(_) | ConversionResponse::IsDiskFull(_)) | None => "does not respond",
        };
        return Err(format!("{member} {lack}"));
    }
    Ok(highest)
}

/// The name of a member whose disk is full. To the conversion's reads and writes, such a member only seems not to
/// respond, so this is asked after a failure, to report the real cause.
pub(super) async fn full_member(driver: &Driver, peers: &Arc<PeerControl>) -> Option<String> {
    let responses = ask_all(driver, peers, &ConversionRequest::IsDiskFull).await.ok()?;
    let (member, _) =
        responses.into_iter().find(|(_, response)| *response == Some(ConversionResponse::IsDiskFull(true)))?;
    Some(member)
}

/// Waits about a second for the writes that this store has begun so far. Returns whether they are done.
async fn wait_for_earlier_writes(store: &Store) -> bool {
    let earlier = store.earlier_writes();
    for _ in 0..POLLS_MAX {
        if store.are_done(earlier) {
            return true;
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
    false
}

/// Whether this store may have hints for the bucket.
fn has_hints(store: &Store, bucket: &str) -> bool {
    let may_have_hints = store.hints().may_have_some_of(bucket);
    if mutant("converts without the hints") {
        return false;
    }
    may_have_hints
}

/// Whether this store has an intent that depends on the bucket. True if the intents cannot be read.
///
/// An intent in another bucket counts too, if its transaction's primary is in this bucket. The primary records the
/// transaction's decision, so the other key would stay locked for as long as the primary cannot be read.
fn has_intents(store: &Store, bucket: &str) -> bool {
    let mut after = None;
    loop {
        let Ok(mut intents) = store.registers().intents(after.as_ref(), INTENTS_AT_ONCE) else { return true };

        for (key, lock) in &intents {
            let has_primary_in_bucket =
                matches!(&lock.role, intent::Role::Secondary(primary) if primary.key.bucket() == bucket);
            if key.bucket() == bucket || has_primary_in_bucket {
                return true;
            }
        }

        if intents.len() < INTENTS_AT_ONCE {
            return false;
        }
        after = intents.pop().map(|(key, _)| key);
    }
}
