//! `rondo recover`: the cluster goes on after it has lost a majority of its voters for good.

use std::time::Duration;

use rondo_api::admin::{LostPartitions, RecoveryLosses};
use rondo_client::Answer;
use serde_json::json;

use super::admin;
use super::arguments::RecoverArgs;
use crate::connection::client::call;
use crate::operate::cluster::show;
use crate::terminal::confirmation::agrees;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, say};

/// The question at the terminal.
const QUESTION: &str = "This cannot be undone. Type \"yes\" to continue without the lost members:";
/// Time limit for the recovery. The survivors have 60 s to agree.
const PATIENCE: Duration = Duration::from_secs(70);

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
    let answer = send(args, true).await?;
    show(&args.target, &answer, || format!("the cluster continues with {}", losses.survivors.join(", ")))?;
    say("requests for a key can fail until its partition has new owners; `rondo transfers --wait` waits for that");
    Ok(())
}

async fn send(args: &RecoverArgs, confirm: bool) -> Result<Answer, Failure> {
    let request = admin("recover", &json!({"lost": args.lost, "confirm": confirm}));
    Ok(call(&args.target.endpoint, request, PATIENCE).await?.successful()?)
}

fn in_words(losses: &RecoveryLosses) -> String {
    let LostPartitions { total, without_survivor, without_quorum } = losses.partitions;
    let names = losses.buckets.iter().map(|name| if name == "*" { "all without properties" } else { name });
    let buckets = match Vec::from_iter(names).join(", ") {
        names if names.is_empty() => names,
        names => format!("buckets that may lose keys or writes: {names}\n"),
    };
    format!(
        "lost for good: {}\ncontinuing:    {}\n\
         {without_survivor} of {total} partitions have no copy left of at least one bucket: those keys are lost\n\
         {without_quorum} of {total} partitions have lost most of their copies, or W of them: writes that only the \
         lost members acknowledged are lost\n\
         {buckets}\
         changes of buckets and tokens that only the lost members knew are lost: revoke recently revoked tokens again",
        losses.lost.join(", "),
        losses.survivors.join(", "),
    )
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
        assert_eq!(lines[..2], ["lost for good: n1, n2", "continuing:    n3"]);
        assert!(lines[2].starts_with("3 of 256 partitions have no copy left"), "{text}");
        assert!(lines[3].starts_with("200 of 256 partitions have lost most"), "{text}");
        assert_eq!(lines[4], "buckets that may lose keys or writes: all without properties, carts");
    }
}
