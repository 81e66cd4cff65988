//! `rondo recover`: lets a cluster continue after it has permanently lost a majority of its voters.
//!
//! The request is sent twice. Without `confirm`, it only reports what would be lost. Once the user agrees, it is sent
//! with `confirm`, and the command briefly follows the partitions as they get new replicas.

use std::fmt::Display;
use std::time::{Duration, Instant};

use rondo_api::Ring;
use rondo_api::admin::{BucketLoss, LostPartitions, RecoveryLosses};
use rondo_client::{Answer, Endpoint};
use rondo_text::{agreeing, counted};
use serde_json::json;

use super::admin_request;
use super::arguments::RecoverArgs;
use crate::connection::client::{call, fetch};
use crate::operate::cluster::show;
use crate::terminal::confirmation::confirm;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, say};

const CONFIRMATION_PROMPT: &str = "This cannot be undone. Type \"yes\" to continue without the lost members:";

/// A little longer than the 60 s within which the surviving members must agree on the recovery.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(70);

/// How long the command shows progress. The moves take seconds, unless a new replica has to copy a whole partition.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The shortest time between two lines of progress.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// The two uses of the request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Preview,
    Confirm,
}

/// The last line of progress that was printed.
struct ProgressLine {
    /// The partitions that still had a replica on a lost member.
    remaining: usize,

    printed_at: Instant,
}

/// Shows what would be lost. Recovers the cluster with `--yes`, or if the user agrees.
pub(crate) async fn run(args: &RecoverArgs) -> Result<(), Failure> {
    let preview = send(args, Mode::Preview).await?;
    let losses: RecoveryLosses = preview.json()?;

    // JSON output is a single value. With `--yes`, that is the final response instead of the preview.
    let is_json = args.target.output == Output::Json;
    if !(is_json && args.yes) {
        show(&args.target, &preview, || describe_losses(&losses))?;
    }

    if !is_confirmed(args)? {
        return Err(Failure::Failed("nothing has changed; --yes continues without the lost members".into()));
    }

    let old_epoch = fetch_ring(&args.target.endpoint).await?.epoch;
    let response = send(args, Mode::Confirm).await?;
    show(&args.target, &response, || format!("the cluster continues with {}", losses.survivors.join(", ")))?;

    let is_complete = wait_for_new_replicas(&args.target.endpoint, old_epoch).await;
    if is_complete {
        say("new nodes can join now; `rondo transfers --wait` waits until they have their data");
    } else {
        say(
            "requests for a key can fail until its partition has new replicas; `rondo transfers --wait` waits for that",
        );
    }
    Ok(())
}

fn is_confirmed(args: &RecoverArgs) -> Result<bool, Failure> {
    if args.yes {
        return Ok(true);
    }

    match args.target.output {
        Output::Table => confirm(CONFIRMATION_PROMPT),
        Output::Json => Ok(false),
    }
}

async fn send(args: &RecoverArgs, mode: Mode) -> Result<Answer, Failure> {
    let request = admin_request("recover", &json!({"lost": args.lost, "confirm": mode == Mode::Confirm}));
    Ok(call(&args.target.endpoint, request, RESPONSE_TIMEOUT).await?.successful()?)
}

/// Prints progress until no partition has a replica on a lost member, and then returns true.
///
/// Returns false if that takes long, or if the nodes do not report it. The recovery continues in either case.
async fn wait_for_new_replicas(endpoints: &[Endpoint], old_epoch: u64) -> bool {
    let started = Instant::now();
    let mut last_line: Option<ProgressLine> = None;

    while started.elapsed() < PROGRESS_TIMEOUT {
        let Ok(ring) = fetch_ring(endpoints).await else { return false };

        // Releases before 0.4.0 do not send this number.
        let Some(remaining) = ring.with_lost_owners else { return false };

        // A ring with the old epoch is from before the recovery, and says nothing about its progress.
        if ring.epoch > old_epoch {
            if remaining == 0 {
                print_progress(&ring, remaining, started);
                return true;
            }

            let is_due = last_line
                .as_ref()
                .is_none_or(|last| last.remaining != remaining && last.printed_at.elapsed() >= LINE_INTERVAL);
            if is_due {
                print_progress(&ring, remaining, started);
                last_line = Some(ProgressLine { remaining, printed_at: Instant::now() });
            }
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

fn print_progress(ring: &Ring, remaining: usize, started: Instant) {
    let total = ring.owners.len();
    let seconds = started.elapsed().as_secs_f64();
    let done = partitions_phrase(total - remaining, total, "has new replicas", "have new replicas");
    say(&format!("{done} after {seconds:.1} s"));
}

async fn fetch_ring(endpoints: &[Endpoint]) -> Result<Ring, Failure> {
    Ok(fetch(endpoints, "/v1/partitions").await?.json()?)
}

/// Returns a phrase such as `3 of 64 partitions have`, with the verb that agrees with `some`.
fn partitions_phrase(some: impl Display, total: impl Display, singular: &str, plural: &str) -> String {
    format!("{some} of {} {}", counted(total, "partition", "partitions"), agreeing(&some, singular, plural))
}

fn describe_losses(losses: &RecoveryLosses) -> String {
    let LostPartitions { total, without_survivor, without_quorum } = losses.partitions;
    let without_survivor = partitions_phrase(without_survivor, total, "has", "have");
    let without_quorum =
        partitions_phrase(without_quorum, total, "has lost a majority of its", "have lost a majority of their");

    format!(
        "permanently lost: {}\n\
         continuing:       {}\n\
         {without_survivor} no replica left for at least one bucket: those keys are lost\n\
         {without_quorum} replicas, or W of them: writes that only the lost members acknowledged are lost\n\
         {}bucket and token changes known only to the lost members are lost: revoke recently revoked tokens again",
        losses.lost.join(", "),
        losses.survivors.join(", "),
        describe_bucket_losses(losses),
    )
}

/// Returns a line for each kind of loss, with the buckets that it affects.
fn describe_bucket_losses(losses: &RecoveryLosses) -> String {
    // A node of an earlier release sends only the names of the affected buckets.
    if losses.bucket_losses.is_empty() {
        return bucket_line("buckets that may lose keys or writes", losses.buckets.iter());
    }

    let buckets = &losses.bucket_losses;
    let total = usize::from(losses.partitions.total);

    // `without_survivor` counts the partitions of which a bucket has no copy left.
    let lose_all = names_where(buckets, |bucket| bucket.without_survivor == total);
    let lose_some = names_where(buckets, |bucket| (1..total).contains(&bucket.without_survivor));
    let keep_keys = names_where(buckets, |bucket| bucket.without_survivor == 0);

    // A linearizable bucket is listed again, by whether it rejects requests after the recovery.
    let closed = names_where(buckets, |bucket| bucket.closes);
    let open = names_where(buckets, |bucket| bucket.linearizable && !bucket.closes);

    let lines = [
        bucket_line("buckets that lose all their keys", lose_all),
        bucket_line("buckets that lose some of their keys", lose_some),
        bucket_line("buckets that keep their keys, but may lose recent writes", keep_keys),
        bucket_line(
            "linearizable buckets that reject requests until you run `rondo restore` or `rondo bucket accept-loss`",
            closed,
        ),
        bucket_line(
            "linearizable buckets that stay available, but can repeat fencing numbers unless you raise them",
            open,
        ),
    ];
    lines.concat()
}

fn names_where(buckets: &[BucketLoss], is_affected: impl Fn(&BucketLoss) -> bool) -> impl Iterator<Item = &String> {
    buckets.iter().filter(move |bucket| is_affected(bucket)).map(|bucket| &bucket.name)
}

/// Returns a line that lists these buckets, or an empty text if there are none.
fn bucket_line<'a>(what: &str, buckets: impl Iterator<Item = &'a String>) -> String {
    let names = Vec::from_iter(buckets.map(|name| if name == "*" { "all buckets without properties" } else { name }));
    if names.is_empty() {
        return String::new();
    }
    format!("{what}: {}\n", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_says_what_is_lost() {
        let losses = json!({"change": "recover", "recovered": false, "lost": ["n1", "n2"], "survivors": ["n3"],
            "partitions": {"total": 256, "without_survivor": 3, "without_quorum": 200}, "buckets": ["*", "carts"]});
        let text = describe_losses(&serde_json::from_value(losses).unwrap());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[..2], ["permanently lost: n1, n2", "continuing:       n3"]);
        assert!(lines[2].starts_with("3 of 256 partitions have no replica left"), "{text}");
        assert!(lines[3].starts_with("200 of 256 partitions have lost a majority"), "{text}");
        assert_eq!(lines[4], "buckets that may lose keys or writes: all buckets without properties, carts");
    }

    #[test]
    fn it_tells_buckets_that_vanish_from_those_that_lose_seconds() {
        let loss = |name, without_survivor: usize, linearizable: bool| {
            let closes = linearizable && without_survivor > 0;
            json!({"name": name, "without_survivor": without_survivor, "linearizable": linearizable, "closes": closes})
        };
        let buckets = [loss("*", 16, false), loss("carts", 0, false), loss("jobs", 0, true), loss("locks", 4, true)];
        let losses = json!({"change": "recover", "recovered": false, "lost": [], "survivors": [],
            "partitions": {"total": 16, "without_survivor": 16, "without_quorum": 16}, "bucket_losses": buckets});
        let text = describe_bucket_losses(&serde_json::from_value(losses).unwrap());
        let (whats, names): (Vec<_>, Vec<_>) = text.lines().filter_map(|line| line.split_once(": ")).unzip();
        assert_eq!(names, ["all buckets without properties", "locks", "carts, jobs", "locks", "jobs"]);
        let words = ["all their keys", "some of", "recent writes", "reject requests", "repeat fencing numbers"];
        assert!(whats.iter().zip(words).all(|(what, words)| what.contains(words)), "{text}");
    }
}
