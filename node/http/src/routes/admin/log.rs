//! `/v1/admin/log`: the last lines of this node's log, and how much it logs.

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
    apply: Box<dyn Fn(&str) + Send + Sync>,
    recent: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

impl Log {
    /// Begins with the level of the settings. `apply` changes it, and `recent` returns the last lines.
    pub fn new(
        level: &str,
        apply: impl Fn(&str) + Send + Sync + 'static,
        recent: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) -> Self {
        Self { level: Mutex::new(level.into()), apply: Box::new(apply), recent: Box::new(recent) }
    }

    fn set(&self, level: &str, by: &str) {
        let mut now = self.level.lock();
        (self.apply)(level);
        tracing::info!(before = *now, now = level, by, "log level changed");
        level.clone_into(&mut now);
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
    let Command { body: asked, is_plan, by } =
        Command::<Level>::read(state, parts, incoming, r#"{"level": "debug"}"#).await?;
    if !LogOptions::is_level(&asked.level) {
        let detail = format!("{:?} is not a log level; {} are allowed", asked.level, LogOptions::LEVELS);
        return Err(Problem::new(Kind::BadRequest, detail).naming("level", &asked.level));
    }
    if !is_plan {
        state.shared.log.set(&asked.level, &by);
    }
    Ok(json(&asked))
}
