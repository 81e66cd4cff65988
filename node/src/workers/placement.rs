//! Which worker serves a connection, and how it gets there. Clients keep their connections, so one place for life would not do.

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

use super::spread::{Meter, Reading, Spread};

/// How often a worker without connections measures. Otherwise the work of its timers would add up to a slow step.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    static METER: Cell<Meter> = Cell::default();
}

/// The runtimes of the workers, and how many of them are in use.
pub(super) struct Placement {
    runtimes: Vec<Handle>,
    origin: Instant,
    /// `None` if the number in use does not change.
    spread: Option<Mutex<Spread>>,
    /// The last result of `spread`, which each step of each connection needs.
    in_use: AtomicUsize,
}

impl Placement {
    pub(super) fn new(runtimes: Vec<Handle>) -> Arc<Self> {
        let spread = (runtimes.len() > 1).then(|| Mutex::new(Spread::new(runtimes.len())));
        Arc::new(Self { runtimes, origin: Instant::now(), spread, in_use: 1.into() })
    }

    /// Serves the connection with this number until it ends, on whichever worker is its place. Can be called from any thread.
    pub(super) fn serve(self: &Arc<Self>, number: usize, connection: impl Future<Output = ()> + Send + 'static) {
        self.send(number, Box::pin(connection));
    }

    /// Lets this worker measure its load, for as long as it lives.
    pub(super) async fn keep_measuring(self: Arc<Self>) {
        METER.set(Meter::new(Reading { now: self.origin.elapsed(), worked: thread_cpu_time() }));
        loop {
            tokio::time::sleep(IDLE_INTERVAL).await;
            self.measure();
        }
    }

    fn send(self: &Arc<Self>, number: usize, connection: Connection) {
        // A worker ends only with the process. A connection that is sent during the shutdown is closed.
        self.runtimes[self.place(number)].spawn(Stay { placement: self.clone(), number, connection: Some(connection) });
    }

    fn place(&self, number: usize) -> usize {
        number % self.in_use.load(Ordering::Relaxed)
    }

    fn measure(&self) {
        let Some(spread) = &self.spread else { return };
        let (mut meter, now) = (METER.get(), self.origin.elapsed());
        if !meter.is_due(now) {
            return;
        }
        if let Some(report) = meter.on_reading(Reading { now, worked: thread_cpu_time() }, workers::take_strain) {
            let mut spread = spread.lock();
            let in_use = spread.on_report(report, now);
            if self.in_use.swap(in_use, Ordering::Relaxed) != in_use {
                tracing::debug!(in_use, ?report, "the number of workers in use changes");
            }
        }
        METER.set(meter);
    }
}

fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

type Connection = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The time of a connection on one worker. An idle connection moves only when it is woken.
struct Stay {
    placement: Arc<Placement>,
    number: usize,
    /// `None` once it has moved on.
    connection: Option<Connection>,
}

impl Future for Stay {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { placement, number, connection } = self.get_mut();
        placement.measure();
        if let Some(leaving) = connection.take_if(|_| placement.place(*number) != workers::current()) {
            placement.send(*number, leaving);
        }
        connection.as_mut().map_or(Poll::Ready(()), |connection| connection.as_mut().poll(context))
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
