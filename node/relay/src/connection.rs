//! Forwards one connection through the relay, a TCP proxy that simulates the distance between regions on one machine.
//!
//! The first bytes tell which server has opened the connection, and so whether it crosses regions. After that, each
//! direction passes through a queue of chunks. A chunk leaves the queue half a round trip after it was read, or later
//! if a *cut* (a simulated network partition) separates the two ends. A `Site` is one server behind the relay, with its
//! region.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::Network;
use crate::site::{Cut, Site};

/// A node sends its id within this many bytes from the start of a connection.
const FIRST_BYTES_MAX: usize = 2 << 10;

/// Maximum size of one chunk.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Maximum number of chunks in the queue of one direction.
const CHUNKS_MAX: usize = 256;

/// Forwards a connection to the server at `to`, until it ends.
pub(crate) async fn serve(mut client: TcpStream, to: Site, network: Arc<Network>) -> io::Result<()> {
    client.set_nodelay(true)?;

    let first_bytes = read_first_bytes(&mut client, &to).await?;
    let from = network.sites.lock().iter().find(|site| site.has_sent(&first_bytes)).cloned();

    let route = Route { from, to, network };
    route.forward(client, &first_bytes).await
}

/// Reads until the sender of the connection can be identified, or until it is clear that it cannot.
async fn read_first_bytes(client: &mut TcpStream, to: &Site) -> io::Result<Vec<u8>> {
    let mut first_bytes = Vec::with_capacity(FIRST_BYTES_MAX);
    loop {
        let is_closed = client.read_buf(&mut first_bytes).await? == 0;
        if is_closed || first_bytes.len() >= FIRST_BYTES_MAX || !to.awaits_sender(&first_bytes) {
            return Ok(first_bytes);
        }
    }
}

async fn connect(to: &Site) -> io::Result<TcpStream> {
    let address = to.address().ok_or(io::ErrorKind::ConnectionRefused)?;
    let server = TcpStream::connect(address).await?;
    server.set_nodelay(true)?;
    Ok(server)
}

/// The two ends of a connection.
struct Route {
    /// The server that has opened the connection. If it is unknown, it counts as being in another region, and every cut
    /// affects the connection.
    from: Option<Site>,

    to: Site,
    network: Arc<Network>,
}

/// The bytes of one read, on their way to the other end.
struct Chunk {
    /// The earliest time at which they may be written.
    due: Instant,

    /// The bytes. They are empty in the last chunk, so that the end of the stream is delayed too.
    bytes: Vec<u8>,
}

impl Route {
    /// Connects to the server, and forwards both directions. `first_bytes` were already read from the client.
    async fn forward(&self, mut client: TcpStream, first_bytes: &[u8]) -> io::Result<()> {
        // The TCP handshake takes one round trip.
        wait_until(Instant::now() + self.round_trip()).await;

        // A connection that is opened during a cut never reaches the server. The client gets no response, and no error.
        if self.is_cut(&self.network.cuts.borrow()) {
            copy(&mut client, &mut sink()).await?;
            return Ok(());
        }

        let mut server = connect(&self.to).await?;
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();

        let requests = self.forward_one_direction(first_bytes.chain(from_client), to_server);
        let responses = self.forward_one_direction(from_server, to_client);
        tokio::try_join!(requests, responses)?;
        Ok(())
    }

    fn crosses_regions(&self) -> bool {
        self.from.as_ref().is_none_or(|from| from.region != self.to.region)
    }

    fn round_trip(&self) -> Duration {
        if self.crosses_regions() { self.network.round_trip } else { Duration::ZERO }
    }

    /// Whether one of the cuts separates the two ends.
    fn is_cut(&self, cuts: &BTreeSet<Cut>) -> bool {
        let Some(from) = &self.from else { return !cuts.is_empty() };
        // A cut names the regions and nodes on one of its sides, so it separates the ends if it names exactly one.
        cuts.iter().any(|cut| from.is_named_by(cut) != self.to.is_named_by(cut))
    }

    /// Copies `from` to `to` with a delay. Reading continues while earlier chunks wait, so the delays do not add up.
    async fn forward_one_direction(
        &self,
        from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (sender, mut receiver) = mpsc::channel(CHUNKS_MAX);
        tokio::try_join!(self.read_chunks(from, sender), self.write_chunks(&mut receiver, &mut to))?;
        Ok(())
    }

    async fn read_chunks(&self, mut from: impl AsyncRead + Unpin, queue: mpsc::Sender<Chunk>) -> io::Result<()> {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        loop {
            // An error counts as the end of the stream, so that the chunks in the queue are still delivered.
            let length = from.read(&mut buffer).await.unwrap_or(0);
            let due = Instant::now() + self.round_trip() / 2;

            let is_queued = queue.send(Chunk { due, bytes: buffer[..length].to_vec() }).await.is_ok();
            if !is_queued || length == 0 {
                return Ok(());
            }
        }
    }

    async fn write_chunks(
        &self,
        queue: &mut mpsc::Receiver<Chunk>,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let mut cuts = self.network.cuts.subscribe();
        let crosses_regions = self.crosses_regions();

        while let Some(chunk) = queue.recv().await {
            wait_until(chunk.due).await;
            cuts.wait_for(|cuts| !self.is_cut(cuts)).await.map_err(io::Error::other)?;

            if crosses_regions {
                self.network.bytes_between_regions.fetch_add(chunk.bytes.len() as u64, Relaxed);
            }
            to.write_all(&chunk.bytes).await?;
        }

        to.shutdown().await
    }
}

async fn wait_until(due: Instant) {
    // A timer rounds up to the next millisecond, even if it is due already.
    if Instant::now() < due {
        sleep_until(due).await;
    }
}
