//! `POST /v1/admin/upgrade`: lets an operator decide when an upgrade finishes.
//!
//! An upgrade finishes when the cluster version rises, after which the nodes cannot go back to the previous release.
//! `hold` keeps the version from rising by itself, and `finish` raises it.

use rondo_server::{UpgradeCommand, UpgradeError};
use schemars::JsonSchema;
use serde::Deserialize;

use super::command::Command;
use crate::problem::{Kind, Problem};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// The valid bodies, which the response to an invalid body shows.
const ALLOWED: &str = r#"{"action":"hold"} or {"action":"finish"}"#;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct UpgradeWanted {
    #[schemars(extend("enum" = ["hold", "finish"]))]
    action: String,
}

/// `POST /v1/admin/upgrade`: responds with the state of the upgrade. With `?plan=true` nothing changes.
pub(crate) async fn command(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let Command { body, is_plan, by } = Command::<UpgradeWanted>::read(state, parts, incoming, ALLOWED).await?;
    let command = match &*rondo_text::word(&body.action) {
        "hold" => UpgradeCommand::Hold,
        "finish" => UpgradeCommand::Finish,
        _ => return Err(Problem::parameter("action", &body.action, "hold or finish")),
    };

    let view = state.view()?;
    let service = state.service();
    if !is_plan && let Err(error) = service.admin().command_upgrade(command, &by).await {
        let kind = if error == UpgradeError::Unconfirmed { Kind::NotReady } else { Kind::ChangeRefused };
        return Err(Problem::new(kind, error.to_string()));
    }

    Ok(json(&service.observer().upgrade(&view)))
}
