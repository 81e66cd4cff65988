//! `rondo log`: shows the last lines of a node's log, or sets its log level.

use clap::Args;
use http::Method;
use rondo_api::admin::Log;
use rondo_client::Request;
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::{ATTEMPT_TIMEOUT, call};
use crate::operate::cluster::show;
use crate::terminal::failure::Failure;

/// `rondo log`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LogArgs {
    #[command(flatten)]
    target: Target,

    /// Set the log level until the node restarts: off, error, warn, info, debug, trace, or part=level
    #[arg(long)]
    level: Option<String>,
}

pub(crate) async fn run(args: &LogArgs) -> Result<(), Failure> {
    let request = match &args.level {
        None => Request::get("/v1/admin/log"),
        Some(level) => Request::new(Method::POST, "/v1/admin/log")
            .header("Content-Type", "application/json")
            .body(json!({"level": level}).to_string()),
    };

    let response = call(&args.target.endpoint, request, ATTEMPT_TIMEOUT).await?.successful()?;
    let log: Log = response.json()?;

    show(&args.target, &response, || match args.level {
        None => log.lines.join("\n"),
        Some(_) => format!("the log level is {}", log.level),
    })
}
