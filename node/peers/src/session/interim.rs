//! Interim HTTP responses, with which a receiver shows that a request is making progress. They keep a slow link from
//! being mistaken for a broken one (P8).
//!
//! A sender cannot see how much of its request has arrived. Its operating system buffers megabytes at once, and a proxy
//! buffers more. The bytes then trickle over a slow link while the connection looks silent to the sender. So the
//! receiver's session sends `102 Processing` while they arrive. HTTP clients, including those of earlier releases, skip
//! such responses, but the sender counts their bytes as progress.
//!
//! hyper's server cannot send an interim response, so [`InterimStream`] writes it to the stream below hyper.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PROCESSING: &[u8] = b"HTTP/1.1 102 Processing\r\n\r\n";

/// Asks for the interim responses of one connection. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Interim {
    is_wanted: Arc<AtomicBool>,
}

impl Interim {
    /// Sends an interim response when hyper next flushes the stream, which it does each time that it has polled a
    /// request. Only a request whose final response has not begun may call this.
    pub(super) fn send(&self) {
        self.is_wanted.store(true, Relaxed);
    }

    /// Returns a stream that carries the interim responses.
    pub(crate) fn on<S>(&self, stream: S) -> InterimStream<S> {
        InterimStream { stream, interim: self.clone(), unwritten: &[] }
    }
}

/// Passes all reads and writes through, but first writes any interim response that has been requested.
pub(crate) struct InterimStream<S> {
    stream: S,
    interim: Interim,
    /// The rest of an interim response that has begun. Nothing else may be written before it.
    unwritten: &'static [u8],
}

impl<S: AsyncWrite + Unpin> InterimStream<S> {
    /// Writes the requested interim response, if there is one. Ready once none of it remains unwritten.
    fn poll_interim(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let is_wanted = self.interim.is_wanted.swap(false, Relaxed);
        if is_wanted && self.unwritten.is_empty() {
            self.unwritten = PROCESSING;
        }

        while !self.unwritten.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, self.unwritten))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unwritten = &self.unwritten[written..];
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for InterimStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for InterimStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_interim(context))?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_interim(context))?;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_interim(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
