//! `rondo drain`: a member tells clients to go elsewhere.

use clap::Args;
use rondo_api::Drained;
use rondo_text::counted;
use serde_json::json;

use super::{admin, send};
use crate::arguments::Target;
use crate::operate::cluster::show;
use crate::terminal::failure::Failure;

/// `rondo drain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    /// Name or id of the member [default: the node that answers]
    member: Option<String>,
    /// Let the member take clients again
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: &DrainArgs) -> Result<(), Failure> {
    let answer = send(&args.target, admin("drain", &json!({"node": args.member, "undo": args.undo}))).await?;
    let Drained { node, drained, if_stopped, .. } = answer.json()?;
    show(&args.target, &answer, || match (drained, if_stopped.below_quorum) {
        (false, _) => format!("{node} takes clients again"),
        (true, 0) => format!("{node} is drained. Every partition keeps its quorum if you stop it"),
        (true, lost) => format!(
            "{node} is drained. Do not stop it: {lost} would be without a quorum",
            lost = counted(lost, "partition", "partitions")
        ),
    })
}
