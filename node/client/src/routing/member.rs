//! Sends requests to a member whose address comes from the routing table, and not from the program.
//!
//! By the time the client uses such an address, anything can listen there, and it must not get the access token. So the
//! address has to pass a check before its first use, after a failure, and before each new connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::Mutex;
use rondo_backoff::Backoff;

use crate::error::Delivery;
use crate::http::transport::{ConnectGuard, ConnectionStatus, OptionalHeader, Transport};
use crate::{Answer, Endpoint, Error, Lines, Request, Result};

/// Carries the cluster's id. A member of that cluster echoes it, and any other node rejects the request.
const CLUSTER_HEADER: &str = "Rondo-Cluster";

/// A member that takes longer to confirm its cluster is not worth the saved hop.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

// The pause between two checks of a member that cannot be used doubles from the minimum to the maximum.
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(2);
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(60);
const CHECK_BACKOFF: Backoff = Backoff::new(CHECK_PAUSE_MIN, CHECK_PAUSE_MAX);

/// A member of the cluster, with its own pool of connections.
pub(crate) struct Member {
    check: Arc<MembershipCheck>,
    transport: Transport,
    state: Mutex<MemberState>,
}

#[derive(Clone, Copy)]
enum MemberState {
    Usable,

    /// The member gets no requests until it passes a check.
    Avoided {
        check_at: Instant,
        backoff: Backoff,
    },
}

/// Checks that an address belongs to a member of the cluster which is ready for clients. It sends no access token.
struct MembershipCheck {
    endpoint: Endpoint,
    cluster: String,
    transport: Arc<Transport>,
}

impl Member {
    /// Creates a member that has yet to be checked. The checks use the client's `shared_pool`.
    pub(super) fn new(endpoint: Endpoint, cluster: &str, shared_pool: &Arc<Transport>) -> Option<Arc<Self>> {
        // A member advertises only a host and a port.
        if endpoint.has_path() {
            return None;
        }

        let check = Arc::new(MembershipCheck { endpoint, cluster: cluster.into(), transport: shared_pool.clone() });
        let transport = shared_pool.guarded(connect_guard(check.clone()));
        let state = MemberState::Avoided { check_at: Instant::now(), backoff: CHECK_BACKOFF };

        Some(Arc::new(Self { check, transport, state: Mutex::new(state) }))
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.check.endpoint
    }

    pub(super) fn cluster(&self) -> &str {
        &self.check.cluster
    }

    /// Returns whether the member can get requests. If it cannot and a check is due, starts that in the background.
    pub(super) fn is_usable(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        let MemberState::Avoided { check_at, mut backoff } = *state else { return true };

        let now = Instant::now();
        if check_at <= now {
            let check_at = now + backoff.next_pause();
            *state = MemberState::Avoided { check_at, backoff };

            let member = self.clone();
            tokio::spawn(async move {
                if member.check.passes().await {
                    *member.state.lock() = MemberState::Usable;
                }
            });
        }

        false
    }

    /// Stops using the member until it has passed a check.
    pub(crate) fn avoid(&self) {
        let mut state = self.state.lock();

        if let MemberState::Usable = *state {
            *state = MemberState::Avoided { check_at: Instant::now() + CHECK_PAUSE_MIN, backoff: CHECK_BACKOFF };
        }
    }

    /// Sends a request. A 401, or a response that does not confirm the cluster's id, becomes a temporary error. The
    /// client then asks one of its configured endpoints instead.
    pub(crate) async fn exchange(
        &self,
        request: &Request,
        client_headers: [OptionalHeader<'_>; 5],
        attempt_timeout: Duration,
        status: &ConnectionStatus,
    ) -> Result<(Answer, Lines)> {
        let [authorization, key, age, series, restoring] = client_headers;
        let headers = [authorization, key, age, series, restoring, (CLUSTER_HEADER, Some(self.cluster()))];
        let (answer, lines) =
            self.transport.exchange(self.endpoint(), request, &headers, attempt_timeout, status).await?;

        // A 401 is not final, because a member can learn of a new access token later than an endpoint.
        if self.check.is_confirmed_by(&answer) && answer.status != StatusCode::UNAUTHORIZED {
            return Ok((answer, lines));
        }

        // A 4xx shows that nothing was done, as if the request had never arrived.
        let delivery = if answer.status.is_client_error() { Delivery::NotConnected } else { Delivery::Sent };
        Err(Error::no_response(delivery, format!("{} is not a response from a member", answer.status)))
    }
}

impl MembershipCheck {
    /// Runs the check. A drained member fails it, because it is not ready.
    async fn passes(&self) -> bool {
        let request = Request::get("/readyz").header(CLUSTER_HEADER, &self.cluster);
        let Ok(answer) = self.transport.probe(&self.endpoint, &request, CHECK_TIMEOUT).await else { return false };

        answer.status.is_success() && self.is_confirmed_by(&answer)
    }

    fn is_confirmed_by(&self, answer: &Answer) -> bool {
        answer.header(CLUSTER_HEADER) == Some(&self.cluster)
    }
}

/// Lets a pool open a connection only after a check. An open connection needs no further check, because it always leads
/// to the same process. But the pool replaces a closed one without notice, and another process may have the address by
/// then.
fn connect_guard(check: Arc<MembershipCheck>) -> ConnectGuard {
    Arc::new(move || {
        let check = check.clone();

        Box::pin(async move {
            if !check.passes().await {
                return Err("no member of the cluster is ready".into());
            }
            Ok(())
        })
    })
}
