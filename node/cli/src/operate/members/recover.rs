//! `rondo recover`: the cluster goes on after it has lost a majority of its voters for good.

use std::fmt::Display;
use std::time::{Duration, Instant};

use rondo_api::Ring;
use rondo_api::admin::{BucketLoss, LostPartitions, RecoveryLosses};
use rondo_client::{Answer, Endpoint};
use rondo_text::{agreeing, counted};
use serde_json::json;

use super::admin;
use super::arguments::RecoverArgs;
use crate::connection::client::{call, fetch};
use crate::operate::cluster::show;
use crate::terminal::confirmation::agrees;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, say};

/// The question at the terminal.
const QUESTION: &str = "This cannot be undone. Type \"yes\" to continue without the lost members:";
/// Time limit for the recovery. The survivors have 60 s to agree.
const PATIENCE: Duration = Duration::from_secs(70);
/// How long the command follows the moves. They take seconds, unless a new replica has to copy all data of a partition.
const FOLLOWED_FOR: Duration = Duration::from_secs(20);
/// Interval at which it asks how far they are.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum time between two lines of progress.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// Shows what would be lost. Recovers the cluster after `--yes`, or if the user agrees.
pub(crate) async fn run(args: &RecoverArgs) -> Result<(), Failure> {
    let answer = send(args, false).await?;
    let losses: RecoveryLosses = answer.json()?;
    let is_text = args.target.output == Output::Table;
    if is_text || !args.yes {
        show(&args.target, &answer, || in_words(&losses))?;
    }
    let is_agreed = args.yes || is_text && agrees(QUESTION)?;
    if !is_agreed {
        return Err(Failure::Failed("nothing has changed; --yes continues without the lost members".into()));
    }
    let before = ring(&args.target.endpoint).await?.epoch;
    let answer = send(args, true).await?;
    show(&args.target, &answer, || format!("the cluster continues with {}", losses.survivors.join(", ")))?;
    say(match follow(&args.target.endpoint, before).await {
        true => "new nodes can join now; `rondo transfers --wait` waits until they have their data",
        false => {
            "requests for a key can fail until its partition has new replicas; `rondo transfers --wait` waits for that"
        }
    });
    Ok(())
}

async fn send(args: &RecoverArgs, confirm: bool) -> Result<Answer, Failure> {
    let request = admin("recover", &json!({"lost": args.lost, "confirm": confirm}));
    Ok(call(&args.target.endpoint, request, PATIENCE).await?.successful()?)
}

/// Shows how many partitions have their new replicas, until all do. `before` is an epoch from before the recovery. Returns false
/// if the nodes do not tell, or if that takes long. The recovery goes on in any case.
async fn follow(endpoints: &[Endpoint], before: u64) -> bool {
    let (began, mut shown) = (Instant::now(), None::<(usize, Instant)>);
    while began.elapsed() < FOLLOWED_FOR {
        let Ok(Ring { epoch, owners: replicas, with_lost_owners: Some(left), .. }) = ring(endpoints).await else {
            return false;
        };
        let is_due = shown.is_none_or(|(last, at)| last != left && at.elapsed() >= LINE_INTERVAL);
        if epoch > before && (left == 0 || is_due) {
            let (total, seconds) = (replicas.len(), began.elapsed().as_secs_f64());
            say(&format!(
                "{} after {seconds:.1} s",
                share(total - left, total, "has new replicas", "have new replicas")
            ));
            if left == 0 {
                return true;
            }
            shown = Some((left, Instant::now()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

async fn ring(endpoints: &[Endpoint]) -> Result<Ring, Failure> {
    Ok(fetch(endpoints, "/v1/partitions").await?.json()?)
}

/// Such as `3 of 64 partitions have`.
fn share(some: impl Display, total: impl Display, one: &str, many: &str) -> String {
    format!("{some} of {} {}", counted(total, "partition", "partitions"), agreeing(&some, one, many))
}

fn in_words(losses: &RecoveryLosses) -> String {
    let LostPartitions { total, without_survivor, without_quorum } = losses.partitions;
    let without_survivor = share(without_survivor, total, "has", "have");
    let without_quorum = share(without_quorum, total, "has lost a majority of its", "have lost a majority of their");
    format!(
        "permanently lost: {}\n\
         continuing:       {}\n\
         {without_survivor} no replica left for at least one bucket: those keys are lost\n\
         {without_quorum} replicas, or W of them: writes that only the lost members acknowledged are lost\n\
         {}bucket and token changes known only to the lost members are lost: revoke recently revoked tokens again",
        losses.lost.join(", "),
        losses.survivors.join(", "),
        buckets_in_words(losses),
    )
}

/// A line for each way in which buckets suffer.
fn buckets_in_words(losses: &RecoveryLosses) -> String {
    if losses.bucket_losses.is_empty() {
        // A node of an earlier release tells only the names.
        return line("buckets that may lose keys or writes", losses.buckets.iter());
    }
    let total = usize::from(losses.partitions.total);
    let of = |what, is_it: &dyn Fn(&BucketLoss) -> bool| {
        line(what, losses.bucket_losses.iter().filter(|loss| is_it(loss)).map(|loss| &loss.name))
    };
    [
        of("buckets that lose all their keys", &|it| it.without_survivor == total),
        of("buckets that lose some of their keys", &|it| (1..total).contains(&it.without_survivor)),
        of("buckets that keep their keys, but may lose recent writes", &|it| it.without_survivor == 0),
        of(
            "linearizable buckets that reject requests until you run `rondo restore` or `rondo bucket accept-loss`",
            &|it| it.closes,
        ),
        of("linearizable buckets that stay available, but can repeat fencing numbers unless you raise them", &|it| {
            it.linearizable && !it.closes
        }),
    ]
    .concat()
}

fn line<'a>(what: &str, buckets: impl Iterator<Item = &'a String>) -> String {
    let names = Vec::from_iter(buckets.map(|name| if name == "*" { "all buckets without properties" } else { name }));
    if names.is_empty() { String::new() } else { format!("{what}: {}\n", names.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_says_what_is_lost() {
        let losses = json!({"change": "recover", "recovered": false, "lost": ["n1", "n2"], "survivors": ["n3"],
            "partitions": {"total": 256, "without_survivor": 3, "without_quorum": 200}, "buckets": ["*", "carts"]});
        let text = in_words(&serde_json::from_value(losses).unwrap());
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
        let text = buckets_in_words(&serde_json::from_value(losses).unwrap());
        let (whats, names): (Vec<_>, Vec<_>) = text.lines().filter_map(|line| line.split_once(": ")).unzip();
        assert_eq!(names, ["all buckets without properties", "locks", "carts, jobs", "locks", "jobs"]);
        let words = ["all their keys", "some of", "recent writes", "reject requests", "repeat fencing numbers"];
        assert!(whats.iter().zip(words).all(|(what, words)| what.contains(words)), "{text}");
    }
}
