//! The loop that accepts connections on the client port.
//!
//! It only enforces the limit on open connections. Each connection that it admits goes to the caller's `dispatch`
//! function, which decides where the connection is served.

use std::io;
use std::time::Duration;

use rondo_backoff::Backoff;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::admission::Reason;
use crate::admission::connection_limit::{ConnectionLimit, ConnectionPermit, PermitSource};
use crate::connection::until_signalled;
use crate::problem::{Kind, Problem};
use crate::state::SharedHttpState;

/// First pause after a failed accept, for example for lack of file descriptors. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Accepts connections and passes each, with its permit, to `dispatch`, which must not block. Returns when `closed`
/// becomes true or its sender is dropped.
///
/// At most `limits.connections` are open at the same time. At that limit, a new connection replaces the one that has
/// been idle longest, or one of a client that has far more connections. Otherwise it gets a 429 and is closed. If file
/// descriptors run out, the loop pauses.
pub async fn accept(
    listener: TcpListener,
    http: &SharedHttpState,
    mut closed: watch::Receiver<bool>,
    mut dispatch: impl FnMut(std::net::TcpStream, ConnectionPermit),
) {
    let limit = ConnectionLimit::new(http.limits.connections);
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);

    loop {
        let accepted = tokio::select! {
            biased;
            () = until_signalled(&mut closed) => return,
            accepted = listener.accept() => accepted,
        };

        match accepted {
            Ok((stream, client)) => {
                backoff.reset();
                let Some((permit, source)) = limit.take(client.ip()) else {
                    refuse(&stream, http);
                    continue;
                };

                match source {
                    PermitSource::Free => {}
                    PermitSource::ReplacedIdle => http.counters.idle_connection_replaced(),
                    PermitSource::DisplacedBusy => http.counters.displaced(),
                }
                hand_over(stream, permit, &mut dispatch);
            }
            Err(error) if affects_only_one_connection(&error) => {}
            Err(error) => {
                let pause = backoff.next_pause();
                tracing::warn!(%error, pause_ms = pause.as_millis(), "cannot accept client connections; retrying");
                tokio::time::sleep(pause).await;
            }
        }
    }
}

/// Prepares a socket and passes it to `dispatch`.
fn hand_over(
    stream: TcpStream,
    permit: ConnectionPermit,
    dispatch: &mut impl FnMut(std::net::TcpStream, ConnectionPermit),
) {
    // Without `TCP_NODELAY`, a small response can wait 40 ms for the client to acknowledge the previous one. Both calls
    // fail only on a dead socket.
    let ready = stream.set_nodelay(true).and_then(|()| stream.into_std());
    if let Ok(stream) = ready {
        dispatch(stream, permit);
    }
}

/// Sends a 429 to a connection above the limit. This is best effort: the response fits into the
/// empty send buffer of a new socket.
fn refuse(stream: &TcpStream, http: &SharedHttpState) {
    http.counters.refused();

    let connections = http.limits.connections;
    let problem = Problem::new(
        Kind::Refused(Reason::Connections),
        format!("{connections} connections are open, which is the limit"),
    );
    // No request has been read, so `-` stands in for the request id.
    let _ = stream.try_write(&problem.raw("-"));
}

fn affects_only_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_config::{HttpLimits, Settings};
    use rondo_metrics::Metrics;
    use std::sync::Arc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn the_cap_holds_while_connections_last_and_the_loop_ends_when_told() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (close, closed) = watch::channel(false);
        let (dealt, mut taken) = mpsc::unbounded_channel();
        let metrics = Arc::new(Metrics::new());
        let limits = HttpLimits { connections: 1, ..HttpLimits::default() };
        let settings = Settings { limits, ..Settings::default() };
        let http = SharedHttpState::new(&settings, crate::Log::new("info", |_| {}, Vec::new), metrics.clone());
        let accepting = tokio::spawn(async move {
            accept(listener, &http, closed, |stream, permit| dealt.send((stream, permit)).map_err(drop).unwrap()).await;
        });
        let _first = TcpStream::connect(address).await.unwrap();
        let held = taken.recv().await.unwrap();
        assert!(held.0.nodelay().unwrap());
        held.1.mark_busy();
        let mut second = TcpStream::connect(address).await.unwrap();
        let mut answer = String::new();
        second.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 429 ") && answer.contains("retry-after: 1"), "{answer}");
        assert!(
            metrics
                .render(rondo_metrics::Nothing, rondo_metrics::Format::OpenMetrics)
                .contains("rondo_http_connections_refused_total 1")
        );
        drop(held);
        let mut third = TcpStream::connect(address).await.unwrap();
        assert!(taken.recv().await.is_some());
        third.shutdown().await.unwrap();
        close.send(true).unwrap();
        accepting.await.unwrap();
    }
}
