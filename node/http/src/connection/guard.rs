//! Wraps a client socket. Enforces the timeouts for heads, idle connections and stalled responses, and answers the
//! refusals of [`HeadScanner`] with a problem.
//!
//! hyper has a single timer for heads. It would close an idle connection as early as one with a slow head, so the
//! timers are here.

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

/// Whether a request of the connection is being answered.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActivityFlag(Arc<AtomicBool>);

/// A request that is being answered, until this is dropped.
pub(crate) struct ActiveRequest(ActivityFlag);

impl ActivityFlag {
    pub(crate) fn begin(&self) -> ActiveRequest {
        self.0.store(true, Ordering::Relaxed);
        ActiveRequest(self.clone())
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.0.store(false, Ordering::Relaxed);
    }
}

pub(crate) struct Guard<S> {
    stream: S,
    limits: Arc<HttpLimits>,
    activity: ActivityFlag,
    permit: ConnectionPermit,
    scanner: HeadScanner,
    state: State,
    /// When the current head began, or when the connection opened.
    head_began: Option<Instant>,
    /// When a byte was last read or written.
    active: Instant,
    reading: Timer,
    writing: Timer,
    /// When the client stopped accepting the response.
    write_stalled: Option<Instant>,
    /// For how long the client may still pause while it reads. Bytes that it reads add to this, so that a client that
    /// takes a few bytes now and then does not keep a response in memory for days.
    patience: Duration,
    /// Makes the response to a refused head and counts it.
    refuse: Box<dyn Fn(BadHead) -> Bytes + Send>,
}

enum State {
    Open,
    /// A head was refused. Its response waits until the previous request is answered.
    Refused(BadHead),
    /// The response to the refused head is being sent.
    Answering(Bytes),
    /// The response is sent. Further input is discarded for a limited time.
    Lingering {
        bytes_left: usize,
        until: Instant,
    },
}

impl<S: AsyncRead + AsyncWrite + Unpin> Guard<S> {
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
            state: State::Open,
            head_began: Some(now),
            active: now,
            reading: Timer::default(),
            writing: Timer::default(),
            write_stalled: None,
            refuse: Box::new(refuse),
        }
    }

    fn poll_open(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if Pin::new(&mut self.stream).poll_read(cx, buf)?.is_pending() {
            return self.poll_deadline(cx);
        }
        self.active = Instant::now();
        self.permit.mark_busy();
        if let Err(HeadRefusal { passed, why }) = self.scanner.scan(&buf.filled()[before..]) {
            buf.set_filled(before + passed);
            self.state = State::Refused(why);
            return if passed > 0 { Poll::Ready(Ok(())) } else { self.poll_refused(cx, buf) };
        }
        self.head_began = match self.head_began {
            Some(began) if self.scanner.is_in_head() => Some(began),
            _ => self.scanner.is_in_head().then_some(self.active),
        };
        Poll::Ready(Ok(()))
    }

    /// Checks the timeout for heads or idle connections when there is nothing to read. Neither applies inside a body or
    /// while a request is being answered.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let deadline = match self.head_began {
            _ if self.activity.get() => return Poll::Pending,
            Some(began) => began + self.limits.head_timeout(),
            None if self.scanner.is_lost() => self.active + self.limits.head_timeout(),
            None if self.scanner.is_between() => {
                if self.write_stalled.is_none() {
                    self.permit.mark_idle(self.active.into_std());
                }
                self.active + self.limits.idle()
            }
            None => return Poll::Pending,
        };
        ready!(self.reading.poll_until(cx, deadline));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_refused(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                State::Open => return Poll::Ready(Ok(())),
                // hyper reads again once it has sent the current response.
                State::Refused(_) if self.activity.get() => return Poll::Pending,
                State::Refused(_) if self.write_stalled.is_some() => return broken(),
                State::Refused(why) => self.state = State::Answering((self.refuse)(*why)),
                State::Answering(unsent) if unsent.is_empty() => {
                    ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
                    let until = Instant::now() + self.limits.head_timeout();
                    self.state = State::Lingering { bytes_left: LINGER_BYTES_MAX, until };
                }
                State::Answering(unsent) => {
                    let Poll::Ready(sent) = Pin::new(&mut self.stream).poll_write(cx, unsent)? else {
                        ready!(self.writing.poll_until(cx, self.active + self.limits.body_stall()));
                        return broken();
                    };
                    unsent.advance(sent);
                }
                State::Lingering { bytes_left, until } => {
                    let (before, until) = (buf.filled().len(), *until);
                    if Pin::new(&mut self.stream).poll_read(cx, buf)?.is_pending() {
                        ready!(self.reading.poll_until(cx, until));
                        return broken();
                    }
                    let came = buf.filled().len() - before;
                    buf.set_filled(before);
                    *bytes_left = bytes_left.saturating_sub(came);
                    if came == 0 || *bytes_left == 0 {
                        return broken();
                    }
                }
            }
        }
    }

    fn poll_written(&mut self, cx: &mut Context<'_>, wrote: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(written) = &wrote {
            self.active = Instant::now();
            let earned = written.as_ref().map_or(0, |&bytes| bytes as u64 * 1_000_000 / BYTES_PER_SECOND_MIN);
            let paused = self.write_stalled.take().map_or(Duration::ZERO, |since| self.active - since);
            // The client would have been dropped after a longer pause, so the rest was a pause of this node.
            let paused = paused.min(self.limits.body_stall());
            let patience = self.patience.saturating_sub(paused) + Duration::from_micros(earned);
            self.patience = patience.min(self.limits.body_stall() * PAUSES_MAX);
            self.permit.mark_busy();
            // The response may be complete. hyper may not read again before the next request arrives.
            if !self.activity.get() && self.scanner.is_between() {
                self.permit.mark_idle(self.active.into_std());
            }
            return wrote;
        }
        let since = *self.write_stalled.get_or_insert_with(Instant::now);
        ready!(self.writing.poll_until(cx, since + self.limits.body_stall().min(self.patience)));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

fn broken() -> Poll<io::Result<()>> {
    Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Guard<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.state {
            State::Open => self.poll_open(cx, buf),
            _ => self.poll_refused(cx, buf),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Guard<S> {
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

    fn guarded(limits: HttpLimits, busy: ActivityFlag) -> (DuplexStream, Guard<DuplexStream>) {
        let (client, server) = duplex(4 << 10);
        let (permit, _) = ConnectionLimit::new(1).take([127, 0, 0, 1].into()).unwrap();
        (client, Guard::new(server, Arc::new(limits), busy, permit, |why| Bytes::from(format!("refused: {why:?}"))))
    }

    async fn read_error(guard: &mut Guard<DuplexStream>) -> io::ErrorKind {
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
