//! What a connection needs to move from one worker thread to another. The binary decides when it does
//! (`docs/decisions/0001-a-request-is-a-machine.md`).
//!
//! A request that is in flight during a move keeps the state and the timers of its first worker. That is slower, but correct.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

thread_local! {
    static INDEX: Cell<usize> = const { Cell::new(0) };
    static STRAIN: Cell<f64> = const { Cell::new(0.0) };
}

/// Makes this thread the worker with this index.
pub fn enter(index: usize) {
    INDEX.set(index);
}

/// The index of this worker. Any other thread counts as the first worker.
pub fn current() -> usize {
    INDEX.get()
}

/// Notes how near this worker is to a limit other than its core, of which more workers would have more. At the limit, the share is 1.
pub fn note_strain(share: f64) {
    STRAIN.set(STRAIN.get().max(share));
}

/// The greatest strain of this worker since the last call.
pub fn take_strain() -> f64 {
    STRAIN.take()
}

/// A value for each worker.
pub struct PerWorker<T>(Box<[OnceLock<T>]>);

impl<T> PerWorker<T> {
    /// Makes room for this many workers. Each must [`set`](Self::set) its value before it serves a connection.
    pub fn new(workers: usize) -> Self {
        Self((0..workers).map(|_| OnceLock::new()).collect())
    }

    /// Sets the value of this worker. Panics if it has one.
    pub fn set(&self, value: T) {
        assert!(self.0[current()].set(value).is_ok(), "a worker starts once");
    }

    /// The value of this worker.
    pub fn here(&self) -> &T {
        self.0[current()].get().expect("invariant: a worker sets its value before it serves")
    }
}

/// A socket that follows its task to another worker. Otherwise each of its events would wake both threads.
pub struct MovingStream {
    /// `None` if a move has failed, which closes the socket.
    stream: Option<TcpStream>,
    /// The worker whose runtime waits for the socket.
    worker: usize,
}

impl MovingStream {
    /// Takes a socket of this worker's runtime.
    pub fn new(stream: TcpStream) -> Self {
        Self { stream: Some(stream), worker: current() }
    }

    /// The socket, in this worker's runtime.
    pub fn here(&mut self) -> io::Result<&mut TcpStream> {
        if self.worker != current() {
            self.worker = current();
            self.stream = self.stream.take().map(|stream| TcpStream::from_std(stream.into_std()?)).transpose()?;
        }
        self.stream.as_mut().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for MovingStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.here()?).poll_read(cx, buf)
    }
}

impl AsyncWrite for MovingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(self.here()?).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(self.here()?).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// A socket has no buffer of its own.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.here()?).poll_shutdown(cx)
    }
}
