//! `/v1/admin/upgrade`: an operator holds the way back to the previous release open, or closes it.

use rondo_server::{UpgradeCommand, UpgradeError};
use schemars::JsonSchema;
use serde::Deserialize;

use super::command::Command;
use crate::problem::{Kind, Problem};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// What the body can be.
const ALLOWED: &str = r#"{"action":"hold"} or {"action":"finish"}"#;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct UpgradeWanted {
    #[schemars(extend("enum" = ["hold", "finish"]))]
    action: String,
}

/// `POST /v1/admin/upgrade`
pub(crate) async fn command(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let Command { body, is_plan, by } = Command::<UpgradeWanted>::read(state, parts, incoming, ALLOWED).await?;
    let command = match &*rondo_text::word(&body.action) {
        "hold" => UpgradeCommand::Hold,
        "finish" => UpgradeCommand::Finish,
        _ => return Err(Problem::parameter("action", &body.action, "hold or finish")),
    };
    let (view, service) = (state.view()?, state.service());
    if !is_plan {
        service.admin().command_upgrade(command, &by).await.map_err(|error| {
            let kind = if error == UpgradeError::Unconfirmed { Kind::NotReady } else { Kind::ChangeRefused };
            Problem::new(kind, error.to_string())
        })?;
    }
    Ok(json(&service.observer().upgrade(&view)))
}
