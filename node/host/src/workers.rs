//! The state of each worker thread, and a socket that can move between workers.
//!
//! A *worker* is a thread with its own runtime that serves connections. The binary moves connections from one worker to
//! another as the load changes. A request that is in flight during a move keeps the state and the timers of its first
//! worker. That is slower, but correct.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

thread_local! {
    /// The index of the worker that this thread is.
    static INDEX: Cell<usize> = const { Cell::new(0) };

    /// The greatest share that was passed to [`note_strain`] since the last [`take_strain`].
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

/// Records *strain*: how close this worker is to a limit other than its CPU time, where 1 is the limit.
///
/// For example, each worker sends its own batches to a peer, and a batch that is 80 % full is a strain of 0.8. Once the
/// batches are full, only more workers can carry more requests, even if this one has CPU time left. So the binary
/// counts strain as load when it spreads connections over the workers.
pub fn note_strain(share: f64) {
    STRAIN.set(STRAIN.get().max(share));
}

/// Returns the greatest [strain](note_strain) of this worker since the last call, and resets it.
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
        let was_unset = self.0[current()].set(value).is_ok();
        assert!(was_unset, "a worker starts once");
    }

    /// The value of this worker.
    pub fn here(&self) -> &T {
        self.0[current()].get().expect("invariant: a worker sets its value before it serves")
    }
}

/// A socket that follows its task to another worker.
///
/// A plain socket stays registered with the first worker's runtime, so each of its events would wake both threads.
pub struct MovingStream {
    /// `None` if a move has failed, which closes the socket.
    stream: Option<TcpStream>,

    /// The worker with whose runtime the socket is registered.
    worker: usize,
}

impl MovingStream {
    /// Wraps a socket that is registered with this worker's runtime.
    pub fn new(stream: TcpStream) -> Self {
        Self { stream: Some(stream), worker: current() }
    }

    /// Returns the socket. If the task has moved, the socket is first registered with this worker's runtime.
    pub fn here(&mut self) -> io::Result<&mut TcpStream> {
        if self.worker != current() {
            self.worker = current();

            if let Some(stream) = self.stream.take() {
                let unregistered = stream.into_std()?;
                self.stream = Some(TcpStream::from_std(unregistered)?);
            }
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
