//! `rondo drain`: makes a member send its clients elsewhere, so that it can be stopped.
//!
//! A plain drain takes effect at once. With `--wait`, the request has `if_safe`: the node refuses it for as long as
//! stopping the member would do harm that waiting can avoid, and this command retries until it is accepted. For
//! example, another replica of the member's keys may be restarting, so that those keys would lose their quorum.
//!
//! The response, `Drained`, says whether the member may be stopped:
//!
//! - `drained` is false after `--undo`.
//! - `wait_reason` is set if the member should not be stopped yet.
//! - `handed_over` is true once the member has copied to other replicas the writes that only it may have.
//! - `if_stopped.below_quorum` is the number of partitions that would lack a quorum without the member.

use std::time::{Duration, Instant};

use clap::Args;
use rondo_api::Drained;
use rondo_client::Answer;
use rondo_text::counted;
use serde_json::json;

use super::{admin_request, send};
use crate::arguments::Target;
use crate::operate::cluster::show;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;
use crate::terminal::typed;

/// The pause between two attempts of `--wait`.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// `rondo drain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    /// Member name or id [default: the node you connect to]
    member: Option<String>,

    /// Let the member serve clients again
    #[arg(long)]
    undo: bool,

    /// Wait until no key needs the member for its quorum, and all its writes are also stored elsewhere. If several
    /// members are waiting, they take turns. The member is drained while it copies its writes
    #[arg(long, conflicts_with = "undo")]
    wait: bool,

    /// Stop waiting after this long, such as 90s or 30m, and exit with code 7 [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = typed::seconds)]
    timeout: Option<Duration>,

    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: &DrainArgs) -> Result<(), Failure> {
    let response = if args.wait {
        drain_when_safe(args).await?
    } else {
        let request = admin_request("drain", &json!({"node": args.member, "undo": args.undo}));
        send(&args.target, request).await?
    };
    let state: Drained = response.json()?;

    // Compatibility: releases before 0.6.0 do not hand over writes. They report nothing to wait for although
    // `handed_over` is false, and the operator has to be warned.
    if state.drained && state.wait_reason.is_none() && !state.handed_over {
        say(&format!(
            "warning: keep the disk of {}, which may have the only copies of some writes. Handing them over needs \
             Rondo 0.6.0 or later on that node and on the --endpoint",
            state.node
        ));
    }

    show(&args.target, &response, || describe(&state, args))
}

/// Says whether the member can be stopped.
fn describe(state: &Drained, args: &DrainArgs) -> String {
    let node = &state.node;
    if !state.drained {
        return format!("{node} is serving clients again");
    }

    if let Some(reason) = &state.wait_reason {
        return format!("{node} is drained. Do not stop it yet: {reason}. To wait for that: rondo drain {node} --wait");
    }

    let below_quorum = state.if_stopped.below_quorum;
    if below_quorum == 0 {
        return format!("{node} is drained. Every partition keeps its quorum if you stop it");
    }

    // With `--wait`, the node has accepted the drain as safe, so this loss is one that no waiting avoids, as in a
    // bucket with N = 1.
    let lost = counted(below_quorum, "partition", "partitions");
    if args.wait {
        return format!(
            "{node} is drained. While it is stopped, {lost} will have no quorum in at least one bucket. Waiting \
             would not change that"
        );
    }
    format!("{node} is drained. Do not stop it: {lost} would be left without a quorum")
}

/// Retries a safe drain until the node accepts it, and prints each new reason for waiting.
async fn drain_when_safe(args: &DrainArgs) -> Result<Answer, Failure> {
    // Without a name, the node that receives the request is drained. That could be any of the endpoints, and the caller
    // might then stop a different node.
    if args.member.is_none() && args.target.endpoint.len() > 1 {
        return Err(Failure::Usage("with several endpoints, you must name the member: rondo drain NAME --wait".into()));
    }

    let started = Instant::now();
    let mut last_reason = String::new();
    loop {
        let request = admin_request("drain", &json!({"node": args.member, "if_safe": true}));
        let has_been_refused = !last_reason.is_empty();

        let reason = match send(&args.target, request).await {
            // The drain is not safe yet, or the cluster cannot tell.
            Err(Failure::Conflict(reason) | Failure::Unavailable(reason)) => reason,

            // In a rolling restart, the endpoint that has refused the earlier attempts may itself be restarting.
            Err(Failure::Unreachable(reason)) if has_been_refused => reason,

            // Releases before 0.5.0 reject the field.
            Err(Failure::Failed(reason)) if reason.contains("if_safe") => {
                return Err(Failure::Failed("--wait needs an --endpoint that runs Rondo 0.5.0 or later".into()));
            }

            outcome => return outcome,
        };

        if args.timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
            return Err(Failure::Unavailable(reason));
        }

        if reason != last_reason {
            say(&format!("waiting: {reason}"));
            last_reason = reason;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
