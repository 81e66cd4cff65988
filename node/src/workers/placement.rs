//! Assigns each connection to a worker thread, and moves it when the number of workers in use changes.
//!
//! Connections are numbered as they arrive, and a connection belongs on worker `number % in_use`. Each worker measures
//! its own load and reports it to [`Spread`], which decides `in_use`. Clients keep their connections open for a long
//! time, so placing only new connections would not be enough. Instead, each time a connection is polled, it checks
//! whether it is still on the right worker, and moves if it is not.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rondo_host::workers;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;

use super::spread::{ClockSample, LoadMeter, Spread};

/// How often a worker measures its load even if it has no connections.
///
/// Much CPU time between two measurements counts as a stall, and puts all workers to use. An idle worker still runs
/// timers, so without these measurements their CPU time would add up and look like a stall.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// Measures the load of the worker that runs on this thread.
    static METER: Cell<LoadMeter> = Cell::default();
}

/// The runtimes of the workers, and how many of them are in use.
pub(super) struct Placement {
    runtimes: Vec<Handle>,
    /// The times that are passed to [`Spread`] and [`LoadMeter`] count from this instant.
    origin: Instant,
    /// `None` if the number in use never changes, as with a single worker.
    spread: Option<Mutex<Spread>>,
    /// A copy of the last decision of `spread`, which every poll of a connection can read without the lock.
    in_use: AtomicUsize,
}

impl Placement {
    pub(super) fn new(runtimes: Vec<Handle>) -> Arc<Self> {
        let spread = if runtimes.len() > 1 { Some(Mutex::new(Spread::new(runtimes.len()))) } else { None };
        Arc::new(Self { runtimes, origin: Instant::now(), spread, in_use: 1.into() })
    }

    /// Runs the connection with this number until it ends, on whichever worker it belongs on at the time. Can be called
    /// from any thread.
    pub(super) fn serve(self: &Arc<Self>, number: usize, connection: impl Future<Output = ()> + Send + 'static) {
        self.send_to_worker(number, Box::pin(connection));
    }

    /// Measures the calling worker's load periodically. Never returns.
    pub(super) async fn keep_measuring(self: Arc<Self>) {
        let first_sample = ClockSample { now: self.origin.elapsed(), worked: thread_cpu_time() };
        METER.set(LoadMeter::new(first_sample));

        loop {
            tokio::time::sleep(IDLE_INTERVAL).await;
            self.measure();
        }
    }

    fn send_to_worker(self: &Arc<Self>, number: usize, connection: Connection) {
        let runtime = &self.runtimes[self.worker_for(number)];

        // A worker ends only with the process. A connection that is sent to it during the shutdown is closed.
        runtime.spawn(ConnectionTask { placement: self.clone(), number, connection: Some(connection) });
    }

    /// Returns the index of the worker that the connection with this number belongs on.
    fn worker_for(&self, number: usize) -> usize {
        number % self.in_use.load(Ordering::Relaxed)
    }

    /// Samples the calling worker's clocks if a sample is due, and updates the number of workers in use.
    fn measure(&self) {
        let Some(spread) = &self.spread else { return };
        let mut meter = METER.get();
        let now = self.origin.elapsed();
        if !meter.is_due(now) {
            return;
        }

        let sample = ClockSample { now, worked: thread_cpu_time() };
        // Besides CPU time, the load includes the *strain*: the greatest share that the worker has used of another
        // limited resource, such as the room in its batches to peers.
        if let Some(report) = meter.on_sample(sample, workers::take_strain) {
            let mut spread = spread.lock();
            let in_use = spread.on_report(report, now);
            let in_use_before = self.in_use.swap(in_use, Ordering::Relaxed);
            if in_use != in_use_before {
                tracing::debug!(in_use, ?report, "the number of workers in use changes");
            }
        }
        METER.set(meter);
    }
}

fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// The future that serves one connection until it closes.
type Connection = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The task that runs a connection on one worker. It ends when the connection closes or moves to another worker. An
/// idle connection is not polled, so it moves only when something wakes it.
struct ConnectionTask {
    placement: Arc<Placement>,
    number: usize,
    /// `None` once the connection has moved to another worker.
    connection: Option<Connection>,
}

impl Future for ConnectionTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { placement, number, connection } = self.get_mut();
        placement.measure();

        let must_move = placement.worker_for(*number) != workers::current();
        if must_move && let Some(moving) = connection.take() {
            placement.send_to_worker(*number, moving);
        }

        match connection {
            Some(connection) => connection.as_mut().poll(context),
            None => Poll::Ready(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use rondo_host::workers::MovingStream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::oneshot;

    use super::*;

    /// Starts a worker. The function that is returned ends it.
    fn worker(index: usize) -> (Handle, impl FnOnce()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel::<()>());
        let thread = std::thread::spawn(move || {
            workers::enter(index);
            runtime.block_on(stopped).unwrap();
        });
        (handle, move || {
            stop.send(()).unwrap();
            thread.join().unwrap();
        })
    }

    /// Opens a connection that answers each byte with the index of its worker.
    fn connect(placement: &Arc<Placement>, number: usize) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        accepted.set_nonblocking(true).unwrap();
        placement.serve(number, async {
            let mut stream = MovingStream::new(tokio::net::TcpStream::from_std(accepted).unwrap());
            while stream.read_u8().await.is_ok() {
                stream.write_u8(workers::current() as u8).await.unwrap();
            }
        });
        client
    }

    fn ask(mut client: &TcpStream) -> u8 {
        let mut answer = [0];
        client.write_all(&[0]).and_then(|()| client.read_exact(&mut answer)).unwrap();
        answer[0]
    }

    #[test]
    fn open_connections_follow_the_number_of_workers_with_their_sockets() {
        let (runtimes, mut stops): (Vec<_>, Vec<_>) = (0..3).map(worker).unzip();
        let placement = Arc::new(Placement { runtimes, origin: Instant::now(), spread: None, in_use: 1.into() });
        let clients: Vec<_> = (0..4).map(|number| connect(&placement, number)).collect();
        for (in_use, places) in [(1, [0, 0, 0, 0]), (3, [0, 1, 2, 0]), (2, [0, 1, 0, 1]), (3, [0, 1, 2, 0])] {
            placement.in_use.store(in_use, Ordering::Relaxed);
            // A connection that is still in its last step takes the first question where it is.
            for (client, place) in clients.iter().zip(places) {
                assert!((0..1_000).any(|_| ask(client) == place), "with {in_use} workers");
            }
        }
        stops.remove(0)();
        assert_eq!([ask(&clients[1]), ask(&clients[2])], [1, 2], "they need nothing of their first worker");
        stops.into_iter().for_each(|stop| stop());
    }
}
