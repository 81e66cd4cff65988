//! One connection through the relay.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::Links;
use crate::site::{Side, Site};

/// A hello has the id of its node within this many bytes.
const HELLO_BYTES_MAX: usize = 2 << 10;
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// Maximum number of chunks that are on their way in one direction.
const CHUNKS_MAX: usize = 256;

/// Carries a connection to its node, until it ends.
pub(crate) async fn carry(mut client: TcpStream, to: Site, links: Arc<Links>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let hello = read_hello(&mut client, &to).await?;
    let from = links.sites.lock().iter().find(|site| site.has_sent(&hello)).cloned();
    Route { from, to, links }.carry(client, &hello).await
}

/// Reads up to the id of the connecting node, unless the connection begins with something else than a POST.
async fn read_hello(client: &mut TcpStream, to: &Site) -> io::Result<Vec<u8>> {
    let mut hello = Vec::with_capacity(HELLO_BYTES_MAX);
    let is_partial = |hello: &[u8]| hello.len() < HELLO_BYTES_MAX && to.awaits_sender(hello);
    while client.read_buf(&mut hello).await? > 0 && is_partial(&hello) {}
    Ok(hello)
}

async fn connect(to: &Site) -> io::Result<TcpStream> {
    let server = TcpStream::connect(to.address().ok_or(io::ErrorKind::ConnectionRefused)?).await?;
    server.set_nodelay(true).map(|()| server)
}

/// The two ends of a connection.
struct Route {
    /// The connecting node. If it is not known, it counts as far away, and every cut affects the connection.
    from: Option<Site>,
    to: Site,
    links: Arc<Links>,
}

impl Route {
    async fn carry(&self, mut client: TcpStream, hello: &[u8]) -> io::Result<()> {
        wait_until(Instant::now() + self.round_trip()).await;
        if self.is_cut(&self.links.cuts.borrow()) {
            return copy(&mut client, &mut sink()).await.map(drop);
        }
        let mut server = connect(&self.to).await?;
        let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
        tokio::try_join!(self.delay(hello.chain(from_client), to_server), self.delay(from_server, to_client)).map(drop)
    }

    fn crosses_regions(&self) -> bool {
        self.from.as_ref().is_none_or(|from| from.region != self.to.region)
    }

    fn round_trip(&self) -> Duration {
        if self.crosses_regions() { self.links.round_trip } else { Duration::ZERO }
    }

    fn is_cut(&self, cuts: &BTreeSet<Side>) -> bool {
        cuts.iter().any(|side| self.from.as_ref().is_none_or(|from| from.is_on(side) != self.to.is_on(side)))
    }

    /// Passes on one direction, half a round trip later. An empty chunk is its end.
    async fn delay(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        let (departures, mut arrivals) = mpsc::channel(CHUNKS_MAX);
        let reading = async move {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            loop {
                let length = from.read(&mut buffer).await.unwrap_or(0);
                let due = Instant::now() + self.round_trip() / 2;
                if departures.send((due, buffer[..length].to_vec())).await.is_err() || length == 0 {
                    return Ok(());
                }
            }
        };
        let writing = async {
            let mut cuts = self.links.cuts.subscribe();
            let crosses_regions = self.crosses_regions();
            while let Some((due, chunk)) = arrivals.recv().await {
                wait_until(due).await;
                cuts.wait_for(|cuts| !self.is_cut(cuts)).await.map_err(io::Error::other)?;
                if crosses_regions {
                    self.links.bytes.fetch_add(chunk.len() as u64, Relaxed);
                }
                to.write_all(&chunk).await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(reading, writing).map(drop)
    }
}

async fn wait_until(due: Instant) {
    // A timer rounds up to the next millisecond, even if it is due already.
    if Instant::now() < due {
        sleep_until(due).await;
    }
}
