//! The flags that give a write an idempotency key, so that the user can safely run the command again.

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
    #[arg(long, value_name = "DURATION", requires = "idempotency_key", value_parser = parse_age)]
    idempotency_age: Option<Duration>,
}

impl Idempotency {
    /// Returns the key with its age, or `None` without `--idempotency-key`.
    pub(crate) fn key(&self) -> Option<IdempotencyKey> {
        let key = IdempotencyKey::new(self.idempotency_key.as_ref()?);

        match self.idempotency_age {
            Some(age) => Some(key.age(age)),
            None => Some(key),
        }
    }

    /// Adds the key to a request, if there is one.
    pub(crate) fn add_to(&self, request: Request) -> Result<Request, Failure> {
        match self.key() {
            Some(key) => Ok(request.idempotency_key(key)?),
            None => Ok(request),
        }
    }
}

/// Parses `--idempotency-age`. A number without a unit would be ambiguous: the HTTP header counts milliseconds, and
/// other flags count seconds.
fn parse_age(text: &str) -> Result<Duration, &'static str> {
    rondo_text::duration(text).ok_or("expected a duration with a unit, such as 500ms, 90s or 1h")
}
