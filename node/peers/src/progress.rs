//! Records when bytes last moved on a connection.
//!
//! Both ends wrap their stream with [`Progress::of`], and count time limits from the last read or write. So a large
//! message may take long on a slow link without being mistaken for a connection that hangs (P8).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// The time of the last read or write of a connection. Clones share it.
#[derive(Clone)]
pub(super) struct Progress(Arc<Mutex<Instant>>);

impl Progress {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub(super) fn last(&self) -> Instant {
        *self.0.lock()
    }

    /// Returns a stream whose reads and writes count as progress.
    pub(super) fn of<S>(&self, stream: S) -> WatchedStream<S> {
        WatchedStream { stream, progress: self.clone() }
    }

    pub(super) fn note_now(&self) {
        *self.0.lock() = Instant::now();
    }

    fn note_if_ready<T>(&self, polled: Poll<T>) -> Poll<T> {
        if polled.is_ready() {
            self.note_now();
        }
        polled
    }
}

/// A stream that updates a [`Progress`] whenever a read or a write completes.
pub(super) struct WatchedStream<S> {
    stream: S,
    progress: Progress,
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, progress } = self.get_mut();
        progress.note_if_ready(Pin::new(stream).poll_read(context, buffer))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { stream, progress } = self.get_mut();
        progress.note_if_ready(Pin::new(stream).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, progress } = self.get_mut();
        progress.note_if_ready(Pin::new(stream).poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
