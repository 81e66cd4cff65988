//! The flags by which a caller names a write.

use std::time::Duration;

use clap::Args;
use rondo_client::{IdempotencyKey, Request};

use crate::terminal::failure::Failure;

/// The caller's own idempotency key.
#[derive(Clone, Debug, Args)]
pub(crate) struct Idempotency {
    /// Unique name for this write, so that it is applied only once even if you retry the command within a minute
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
    /// Time since the first attempt with this idempotency key, such as 90s. Nothing is written if the nodes may have
    /// forgotten that attempt
    #[arg(long, value_name = "DURATION", requires = "idempotency_key", value_parser = age)]
    idempotency_age: Option<Duration>,
}

impl Idempotency {
    pub(crate) fn key(&self) -> Option<IdempotencyKey> {
        let key = IdempotencyKey::new(self.idempotency_key.as_ref()?);
        Some(self.idempotency_age.into_iter().fold(key, IdempotencyKey::age))
    }

    /// Gives a request the key, if there is one.
    pub(crate) fn mark(&self, request: Request) -> Result<Request, Failure> {
        Ok(self.key().into_iter().try_fold(request, Request::idempotency_key)?)
    }
}

/// The header has milliseconds, and other flags have seconds. So a number without a unit is refused.
fn age(text: &str) -> Result<Duration, &'static str> {
    rondo_text::duration(text).ok_or("expected a duration with a unit, such as 500ms, 90s or 1h")
}
