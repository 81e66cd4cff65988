//! A member at an address that the cluster has named. By now, anything can listen there (K3).

use std::sync::Arc;
use std::time::{Duration, Instant};

use rondo_backoff::Backoff;

use http::StatusCode;
use parking_lot::Mutex;

use crate::error::Reach;
use crate::http::transport::{Guard, Progress, Transport};
use crate::{Answer, Endpoint, Error, Lines, Request, Result};

const CLUSTER: &str = "Rondo-Cluster";
/// A member that takes longer to confirm its cluster is not worth the saved hop.
const CHECK_WITHIN: Duration = Duration::from_secs(1);
/// The time between two checks of a member that cannot be used. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::new(PAUSE_MIN, Duration::from_secs(60));

/// A member, with connections of its own.
pub(crate) struct Member {
    check: Arc<Check>,
    transport: Transport,
    standing: Mutex<Standing>,
}

#[derive(Clone, Copy)]
enum Standing {
    Usable,
    Avoided { check_at: Instant, backoff: Backoff },
}

/// The question whether an address belongs to a member that takes clients. It has no access token.
struct Check {
    endpoint: Endpoint,
    cluster: String,
    transport: Arc<Transport>,
}

impl Member {
    pub(super) fn new(endpoint: Endpoint, cluster: &str, shared: &Arc<Transport>) -> Option<Arc<Self>> {
        // A member advertises only a host and a port.
        if !endpoint.target("").is_empty() {
            return None;
        }

        let check = Arc::new(Check { endpoint, cluster: cluster.into(), transport: shared.clone() });
        let transport = shared.guarded(guard(check.clone()));
        let standing = Standing::Avoided { check_at: Instant::now(), backoff: BACKOFF };
        Some(Arc::new(Self { check, transport, standing: standing.into() }))
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.check.endpoint
    }

    pub(super) fn cluster(&self) -> &str {
        &self.check.cluster
    }

    /// Whether requests can go there. If not, begins a check when one is due.
    pub(super) fn is_usable(self: &Arc<Self>) -> bool {
        let mut standing = self.standing.lock();
        let Standing::Avoided { check_at, mut backoff } = *standing else { return true };
        let now = Instant::now();
        if check_at <= now {
            let check_at = now + backoff.next_pause();
            *standing = Standing::Avoided { check_at, backoff };
            let member = self.clone();
            tokio::spawn(async move {
                if member.check.passes().await {
                    *member.standing.lock() = Standing::Usable;
                }
            });
        }
        false
    }

    /// Sends no more requests there until it has passed a check.
    pub(crate) fn avoid(&self) {
        let mut standing = self.standing.lock();
        if let Standing::Usable = *standing {
            *standing = Standing::Avoided { check_at: Instant::now() + PAUSE_MIN, backoff: BACKOFF };
        }
    }

    /// Sends a request. What only routing can cause is an error that passes, so that an endpoint decides.
    pub(crate) async fn exchange(
        &self,
        request: &Request,
        [authorization, key, age, series, restoring]: [(&str, Option<&str>); 5],
        silence: Duration,
        progress: &Progress,
    ) -> Result<(Answer, Lines)> {
        let headers = [authorization, key, age, series, restoring, (CLUSTER, Some(self.cluster()))];
        let (answer, lines) = self.transport.exchange(self.endpoint(), request, &headers, silence, progress).await?;
        // A member can learn of a new access token later than an endpoint.
        if self.check.is_confirmed_by(&answer) && answer.status != StatusCode::UNAUTHORIZED {
            return Ok((answer, lines));
        }
        let reach = if answer.status.is_client_error() { Reach::NotConnected } else { Reach::Sent };
        Err(Error::unanswered(reach, format!("{} is not a response from a member", answer.status)))
    }
}

impl Check {
    /// A member that is drained is not ready.
    async fn passes(&self) -> bool {
        let request = Request::get("/readyz").header(CLUSTER, &self.cluster);
        let answer = self.transport.probe(&self.endpoint, &request, CHECK_WITHIN).await;
        answer.is_ok_and(|answer| answer.status.is_success() && self.is_confirmed_by(&answer))
    }

    fn is_confirmed_by(&self, answer: &Answer) -> bool {
        answer.header(CLUSTER) == Some(&self.cluster)
    }
}

/// Lets a pool open a connection only after a check. An open connection stays with its process, but the pool replaces
/// closed ones without notice.
fn guard(check: Arc<Check>) -> Guard {
    Arc::new(move || {
        let check = check.clone();
        Box::pin(
            async move { if check.passes().await { Ok(()) } else { Err("no member of the cluster is ready".into()) } },
        )
    })
}
