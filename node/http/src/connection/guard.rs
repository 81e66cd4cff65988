//! Wraps the socket of an HTTP/1 connection, so that every byte that hyper reads or writes passes through a
//! [`GuardedSocket`].
//!
//! The guard has three jobs:
//! - It enforces the timeouts for a request's head (its request line and headers), for an idle connection, and for a
//!   client that does not read its response. hyper has only a single timer for heads, which would close an idle
//!   connection as early as one with a slow head.
//! - It shows the incoming bytes to a [`HeadScanner`]. If that refuses a head, the guard stops passing bytes to hyper,
//!   sends the error response itself, and ends the connection.
//! - It tells the connection limit whether the connection is idle, and so may be replaced by a new one.
//!
//! The time limit for a read depends on where the connection is. hyper also reads while a handler is working.
//!
//! | where | how the guard knows | limit |
//! |---|---|---|
//! | a handler is working | `activity` is set | none |
//! | in a head, or before the first one | `head_began` is set | `head_timeout` from its beginning |
//! | after input that is not HTTP (rare) | `scanner.is_lost()` | `head_timeout` from the last byte |
//! | between two requests | `scanner.is_between()` | `idle` from the last byte |
//! | in a body | none of these | none here; the code that reads the body has its own |
//!
//! A response has two time limits. No single pause of the client may exceed `body_stall`, and its pauses use up an
//! allowance called *patience*. Say `body_stall` is 10 s. Patience then starts at 100 s (`PAUSES_MAX` times as much),
//! and the client earns back 1 s for every 16 KiB that it reads (`BYTES_PER_SECOND_MIN`), up to those 100 s. A client
//! that takes a few bytes every 9 s is cut off after about 100 s.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::admission::connection_limit::ConnectionPermit;
use crate::connection::head::{BadHead, HeadRefusal, HeadScanner};
use crate::connection::timer::Timer;
use crate::request::body::{BYTES_PER_SECOND_MIN, PAUSES_MAX};
use rondo_config::HttpLimits;

/// Bytes that are read and discarded after a refusal, so that a client that is still sending sees the response.
const LINGER_BYTES_MAX: usize = 256 << 10;

/// Whether a handler is working on one of the connection's requests. The connection sets it, and the guard reads it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActivityFlag(Arc<AtomicBool>);

/// Keeps the [`ActivityFlag`] set until this is dropped.
pub(crate) struct ActiveRequest(ActivityFlag);

impl ActivityFlag {
    pub(crate) fn begin(&self) -> ActiveRequest {
        self.0.store(true, Ordering::Relaxed);
        ActiveRequest(self.clone())
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.0.store(false, Ordering::Relaxed);
    }
}

/// A client socket with timeouts and checked request heads.
pub(crate) struct GuardedSocket<S> {
    stream: S,
    limits: Arc<HttpLimits>,
    activity: ActivityFlag,
    /// The connection's share of the node's limit on open connections. The guard marks it as busy or idle.
    permit: ConnectionPermit,
    /// Follows the incoming bytes, to know where each head begins and ends, and checks the heads.
    scanner: HeadScanner,
    state: GuardState,
    /// When the current head began, or, before the first read, when the connection opened. `None` outside a head.
    head_began: Option<Instant>,
    /// When a byte was last read or written.
    last_active: Instant,
    read_timer: Timer,
    write_timer: Timer,
    /// When the client stopped accepting the response. `None` unless a write is pending.
    write_stalled: Option<Instant>,
    /// For how long the client may still pause while it reads. Bytes that it reads add to this, so that a client that
    /// takes a few bytes now and then does not keep a response in memory for days.
    patience: Duration,
    /// Makes the response to a refused head and counts it.
    refuse: Box<dyn Fn(BadHead) -> Bytes + Send>,
}

/// A connection is open until a head is refused, and then goes through the other states in order.
enum GuardState {
    /// Bytes pass between the client and hyper.
    Open,
    /// A head was refused. Its response waits until the previous request is answered.
    Refused(BadHead),
    /// The response to the refused head is being sent.
    Answering(Bytes),
    /// The response is sent. Further input is read and discarded for a limited time, so that a client that is still
    /// sending sees the response.
    Lingering { bytes_left: usize, until: Instant },
}

impl<S: AsyncRead + AsyncWrite + Unpin> GuardedSocket<S> {
    pub(crate) fn new(
        stream: S,
        limits: Arc<HttpLimits>,
        activity: ActivityFlag,
        permit: ConnectionPermit,
        refuse: impl Fn(BadHead) -> Bytes + Send + 'static,
    ) -> Self {
        let now = Instant::now();
        Self {
            stream,
            scanner: HeadScanner::new(&limits),
            patience: limits.body_stall() * PAUSES_MAX,
            limits,
            activity,
            permit,
            state: GuardState::Open,
            head_began: Some(now),
            last_active: now,
            read_timer: Timer::default(),
            write_timer: Timer::default(),
            write_stalled: None,
            refuse: Box::new(refuse),
        }
    }

    /// Reads from the client, and scans the new bytes before hyper gets them.
    fn poll_open(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if Pin::new(&mut self.stream).poll_read(cx, buf)?.is_pending() {
            return self.poll_read_timeout(cx);
        }

        self.last_active = Instant::now();
        self.permit.mark_busy();

        if let Err(HeadRefusal { passed, why }) = self.scanner.scan(&buf.filled()[before..]) {
            // Rare: a head is refused. hyper gets only the `passed` bytes before it. If there are none, the refusal
            // begins at once, because an empty read would look like the end of the stream.
            buf.set_filled(before + passed);
            self.state = GuardState::Refused(why);
            return if passed > 0 { Poll::Ready(Ok(())) } else { self.poll_refused(cx, buf) };
        }

        if !self.scanner.is_in_head() {
            self.head_began = None;
        } else if self.head_began.is_none() {
            self.head_began = Some(self.last_active);
        }
        Poll::Ready(Ok(()))
    }

    /// Checks the timeout for heads or idle connections when there is nothing to read. Neither applies inside a body or
    /// while a request is being answered.
    fn poll_read_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.activity.is_set() {
            return Poll::Pending;
        }

        let deadline = if let Some(began) = self.head_began {
            began + self.limits.head_timeout()
        } else if self.scanner.is_lost() {
            // The input is not valid HTTP, so the scanner cannot tell whether a head has begun.
            self.last_active + self.limits.head_timeout()
        } else if self.scanner.is_between() {
            // The connection is between requests. It is idle unless a response is still waiting for the client.
            if self.write_stalled.is_none() {
                self.permit.mark_idle(self.last_active.into_std());
            }
            self.last_active + self.limits.idle()
        } else {
            // The client is sending a body.
            return Poll::Pending;
        };

        ready!(self.read_timer.poll_until(cx, deadline));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Takes the place of reading once a head was refused: sends the error response, discards further input for a
    /// while, and then fails, which makes hyper end the connection.
    fn poll_refused(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                // Not reached: the callers have left this state.
                GuardState::Open => return Poll::Ready(Ok(())),

                // Wait for the previous request. This needs no waker, because hyper reads again after its response.
                GuardState::Refused(_) if self.activity.is_set() => return Poll::Pending,
                // The previous response is only partly sent, so the error response cannot follow it.
                GuardState::Refused(_) if self.write_stalled.is_some() => return aborted(),
                GuardState::Refused(why) => self.state = GuardState::Answering((self.refuse)(*why)),

                GuardState::Answering(unsent) if unsent.is_empty() => {
                    ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
                    let until = Instant::now() + self.limits.head_timeout();
                    self.state = GuardState::Lingering { bytes_left: LINGER_BYTES_MAX, until };
                }
                GuardState::Answering(unsent) => {
                    let Poll::Ready(sent) = Pin::new(&mut self.stream).poll_write(cx, unsent)? else {
                        ready!(self.write_timer.poll_until(cx, self.last_active + self.limits.body_stall()));
                        return aborted();
                    };
                    unsent.advance(sent);
                }

                GuardState::Lingering { bytes_left, until } => {
                    let before = buf.filled().len();
                    let until = *until;
                    if Pin::new(&mut self.stream).poll_read(cx, buf)?.is_pending() {
                        ready!(self.read_timer.poll_until(cx, until));
                        return aborted();
                    }

                    let received = buf.filled().len() - before;
                    buf.set_filled(before);
                    *bytes_left = bytes_left.saturating_sub(received);
                    if received == 0 || *bytes_left == 0 {
                        return aborted();
                    }
                }
            }
        }
    }

    /// Passes on the result of a write to the socket. Fails if the write has been pending for too long.
    fn poll_written(&mut self, cx: &mut Context<'_>, wrote: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(result) = &wrote {
            let bytes = result.as_ref().copied().unwrap_or(0);
            self.note_written(bytes);
            return wrote;
        }

        let stalled_since = *self.write_stalled.get_or_insert_with(Instant::now);
        let pause_max = self.limits.body_stall().min(self.patience);
        ready!(self.write_timer.poll_until(cx, stalled_since + pause_max));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Notes that the socket has accepted this many bytes, which ends any stall.
    fn note_written(&mut self, bytes: usize) {
        self.last_active = Instant::now();

        // Charge the pause to the client, but at most `body_stall`. After that time the write would have timed out,
        // unless this process itself was not running.
        let paused = match self.write_stalled.take() {
            Some(since) => (self.last_active - since).min(self.limits.body_stall()),
            None => Duration::ZERO,
        };
        let earned = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND_MIN);
        let patience = self.patience.saturating_sub(paused) + earned;
        self.patience = patience.min(self.limits.body_stall() * PAUSES_MAX);

        // These may have been the last bytes of the response, and hyper may not read again before the next request
        // arrives. So the connection is marked as idle here too. `mark_idle` keeps an earlier idle time, so
        // `mark_busy` comes first to clear that.
        self.permit.mark_busy();
        if !self.activity.is_set() && self.scanner.is_between() {
            self.permit.mark_idle(self.last_active.into_std());
        }
    }
}

fn aborted() -> Poll<io::Result<()>> {
    Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for GuardedSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.state {
            GuardState::Open => self.poll_open(cx, buf),
            _ => self.poll_refused(cx, buf),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for GuardedSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.poll_written(cx, wrote)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.poll_written(cx, wrote)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::connection_limit::ConnectionLimit;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    const SHORT_MS: u64 = 30;
    const LONG: Duration = Duration::from_secs(20);

    fn guarded(limits: HttpLimits, busy: ActivityFlag) -> (DuplexStream, GuardedSocket<DuplexStream>) {
        let (client, server) = duplex(4 << 10);
        let (permit, _) = ConnectionLimit::new(1).take([127, 0, 0, 1].into()).unwrap();
        (
            client,
            GuardedSocket::new(server, Arc::new(limits), busy, permit, |why| Bytes::from(format!("refused: {why:?}"))),
        )
    }

    async fn read_error(guard: &mut GuardedSocket<DuplexStream>) -> io::ErrorKind {
        let mut buffer = [0; 1_024];
        let read = async {
            loop {
                if let Err(error) = guard.read(&mut buffer).await {
                    return error.kind();
                }
            }
        };
        tokio::time::timeout(LONG, read).await.expect("the guard's own limits are shorter")
    }

    #[tokio::test]
    async fn a_half_sent_head_is_cut_by_its_own_deadline() {
        let limits = HttpLimits { head_timeout_ms: SHORT_MS, ..HttpLimits::default() };
        let (mut client, mut guard) = guarded(limits.clone(), ActivityFlag::default());
        client.write_all(b"GET / HT").await.unwrap();
        assert_eq!(read_error(&mut guard).await, io::ErrorKind::TimedOut);
        let (_silent, mut guard) = guarded(limits, ActivityFlag::default());
        assert_eq!(read_error(&mut guard).await, io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn an_idle_connection_is_cut_by_the_idle_deadline() {
        let limits = HttpLimits { idle_ms: SHORT_MS, ..HttpLimits::default() };
        let (mut client, mut guard) = guarded(limits, ActivityFlag::default());
        client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        assert_eq!(read_error(&mut guard).await, io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn while_a_request_is_in_work_nothing_is_cut() {
        let limits = HttpLimits { idle_ms: SHORT_MS, head_timeout_ms: SHORT_MS, ..HttpLimits::default() };
        let busy = ActivityFlag::default();
        let _working = busy.begin();
        let (mut client, mut guard) = guarded(limits, busy);
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let mut buffer = [0; 64];
        assert_eq!(guard.read(&mut buffer).await.unwrap(), 18);
        let more = tokio::time::timeout(Duration::from_millis(4 * SHORT_MS), guard.read(&mut buffer)).await;
        assert!(more.is_err(), "the read waits and does not fail");
    }

    #[tokio::test]
    async fn a_peer_that_takes_nothing_is_cut() {
        let limits = HttpLimits { body_stall_ms: SHORT_MS, ..HttpLimits::default() };
        let (_client, mut guard) = guarded(limits, ActivityFlag::default());
        let written = tokio::time::timeout(LONG, guard.write_all(&[0; 64 << 10])).await.unwrap();
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    /// Such a client never reaches the longest pause, and would keep the response in memory for days.
    #[tokio::test(start_paused = true)]
    async fn a_peer_that_reads_a_byte_now_and_then_is_cut() {
        let limits = HttpLimits { body_stall_ms: SHORT_MS, ..HttpLimits::default() };
        let (mut client, mut guard) = guarded(limits, ActivityFlag::default());
        let reading = tokio::spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(SHORT_MS / 10));
            // Fails once the guard is dropped, which is expected.
            while client.read_u8().await.is_ok() {
                ticks.tick().await;
            }
        });
        let written = tokio::time::timeout(LONG, guard.write_all(&[0; 64 << 10])).await.unwrap();
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(guard);
        reading.await.unwrap();
    }

    #[tokio::test]
    async fn a_refused_head_is_answered_although_more_comes() {
        let limits = HttpLimits { head_bytes: 1 << 10, ..HttpLimits::default() };
        let (client, mut guard) = guarded(limits, ActivityFlag::default());
        let (mut answers, mut requests) = tokio::io::split(client);
        let sending = tokio::spawn(async move {
            // Fails once the guard is dropped, which is expected.
            let _ = requests.write_all(&[b'x'; 600 << 10]).await;
        });
        let kind = read_error(&mut guard).await;
        drop(guard);
        assert_eq!(kind, io::ErrorKind::ConnectionAborted);
        let mut answer = String::new();
        answers.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "refused: PathTooLong");
        sending.await.unwrap();
    }

    #[tokio::test]
    async fn a_refusal_waits_for_the_answer_in_work() {
        let busy = ActivityFlag::default();
        let working = busy.begin();
        let (mut client, mut guard) = guarded(HttpLimits::default(), busy);
        client
            .write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\nGET / HTTP/1.1\r\nContent-Length: x\r\n\r\n")
            .await
            .unwrap();
        let mut buffer = [0; 1_024];
        let passed = guard.read(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..passed], b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
        let waits = tokio::time::timeout(Duration::from_millis(SHORT_MS), guard.read(&mut buffer)).await;
        assert!(waits.is_err());
        drop(working);
        drop(client.shutdown().await);
        assert_eq!(read_error(&mut guard).await, io::ErrorKind::ConnectionAborted);
    }
}
