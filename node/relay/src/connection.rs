//! One connection through the relay.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, copy_bidirectional, sink};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Links;
use crate::site::Site;

/// A hello has the id of its node within this many bytes.
const HELLO_BYTES_MAX: usize = 2 << 10;
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// Maximum number of chunks that are on their way in one direction.
const CHUNKS_MAX: usize = 256;

/// Carries a connection to its node, until it ends.
pub(crate) async fn carry(mut client: TcpStream, to: Site, links: Arc<Links>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let hello = read_hello(&mut client, &to).await?;
    let from = links.sites.lock().iter().find(|site| site.has_sent(&hello)).map(|site| site.region.clone());
    if from.as_ref() != Some(&to.region) {
        return Crossing { from, to, links }.carry(client, &hello).await;
    }
    let mut server = connect(&to).await?;
    server.write_all(&hello).await?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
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

/// A connection between two regions.
struct Crossing {
    /// The region of the connecting node. If it is not known, every cut affects the connection.
    from: Option<String>,
    to: Site,
    links: Arc<Links>,
}

impl Crossing {
    async fn carry(&self, mut client: TcpStream, hello: &[u8]) -> io::Result<()> {
        sleep(self.links.round_trip).await;
        if self.is_cut(&self.links.cut_off.borrow()) {
            return copy(&mut client, &mut sink()).await.map(drop);
        }
        let mut server = connect(&self.to).await?;
        let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
        tokio::try_join!(self.delay(hello.chain(from_client), to_server), self.delay(from_server, to_client)).map(drop)
    }

    fn is_cut(&self, cut_off: &BTreeSet<String>) -> bool {
        cut_off.iter().any(|region| *region == self.to.region || self.from.as_ref().is_none_or(|from| from == region))
    }

    /// Passes on one direction, half a round trip later. An empty chunk is its end.
    async fn delay(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        let (departures, mut arrivals) = mpsc::channel(CHUNKS_MAX);
        let reading = async move {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            loop {
                let length = from.read(&mut buffer).await.unwrap_or(0);
                let due = Instant::now() + self.links.round_trip / 2;
                if departures.send((due, buffer[..length].to_vec())).await.is_err() || length == 0 {
                    return Ok(());
                }
            }
        };
        let writing = async {
            let mut cut_off = self.links.cut_off.subscribe();
            while let Some((due, chunk)) = arrivals.recv().await {
                // A timer rounds up to the next millisecond, even if it is due already.
                if Instant::now() < due {
                    sleep_until(due).await;
                }
                cut_off.wait_for(|regions| !self.is_cut(regions)).await.map_err(io::Error::other)?;
                self.links.bytes.fetch_add(chunk.len() as u64, Relaxed);
                to.write_all(&chunk).await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(reading, writing).map(drop)
    }
}
