//! `/v1/admin/log`: shows the last lines of this node's log, and changes the log level while the node runs.
//!
//! The binary sets up the logger, and gives the HTTP server access to it through a [`Log`].

use std::fmt;

use parking_lot::Mutex;
use rondo_config::LogOptions;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::command::Command;
use crate::problem::{Kind, Problem};
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// The log of this process. Its level can change while the node runs.
pub struct Log {
    level: Mutex<String>,
    /// Makes the logger use another level.
    apply: Box<dyn Fn(&str) + Send + Sync>,
    /// Returns the last lines of the log.
    recent: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

impl Log {
    /// `level` is the level from the settings. `apply` changes the logger's level, and `recent` returns its last lines.
    pub fn new(
        level: &str,
        apply: impl Fn(&str) + Send + Sync + 'static,
        recent: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) -> Self {
        Self { level: Mutex::new(level.into()), apply: Box::new(apply), recent: Box::new(recent) }
    }

    fn set(&self, level: &str, by: &str) {
        let mut current = self.level.lock();
        (self.apply)(level);
        tracing::info!(before = *current, now = level, by, "log level changed");
        level.clone_into(&mut current);
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.level.lock())
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LogLevel", extend("example" = {"level": "info"}))]
pub(crate) struct Level {
    /// off, error, warn, info, debug or trace, or part=level, separated by commas.
    level: String,
}

/// `GET /v1/admin/log`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let log = &state.shared.log;
    Ok(json(&rondo_api::admin::Log { level: log.level.lock().clone(), lines: (log.recent)() }))
}

/// `POST /v1/admin/log`: changes the level until the node restarts. With `?plan=true` it only checks the level.
pub(crate) async fn set(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let allowed = r#"{"level": "debug"}"#;
    let Command { body, is_plan, by } = Command::<Level>::read(state, parts, incoming, allowed).await?;
    if !LogOptions::is_level(&body.level) {
        let detail = format!("{:?} is not a log level; {} are allowed", body.level, LogOptions::LEVELS);
        return Err(Problem::new(Kind::BadRequest, detail).naming("level", &body.level));
    }

    if !is_plan {
        state.shared.log.set(&body.level, &by);
    }
    Ok(json(&body))
}
