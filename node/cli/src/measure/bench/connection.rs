//! A minimal HTTP/1.1 connection for `rondo bench`, which sends a request and reads the response with little CPU time.
//!
//! The generator shares its machine with the nodes that it measures, so it must leave them the CPU. A request takes one
//! write, usually one read, and no allocation. Only the head of a response is parsed.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rondo_client::{Authorities, Endpoint};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::connection::tls;

/// The size limit for the head of a response. A node's own heads have about 400 bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;

const HEADERS_MAX: usize = 64;

/// The size of the input buffer. A response with a value of common size fits, and is read at once.
const INPUT_BYTES: usize = 64 << 10;

/// How much is shown of an unexpected response's body.
const EXCERPT_BYTES: usize = 300;

/// Why a request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoResponse {
    /// The connection could not be opened.
    Connect,

    /// The connection failed or was closed before the end of the response.
    Broken,

    /// The response was not complete within the timeout.
    Timeout,

    /// The node sent something other than one HTTP response of known length.
    Malformed,
}

impl NoResponse {
    pub(crate) const ALL: [Self; 4] = [Self::Connect, Self::Broken, Self::Timeout, Self::Malformed];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Broken => "broken",
            Self::Timeout => "timeout",
            Self::Malformed => "malformed",
        }
    }
}

/// A response that was read to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadResponse {
    pub(crate) status: u16,

    /// The size of the head and the body together.
    pub(crate) bytes: usize,
}

/// A connection that is opened on demand and reused.
#[derive(Debug)]
pub(crate) struct Connection {
    endpoint: Endpoint,

    /// The address of the endpoint.
    address: SocketAddr,

    /// The time limit for connecting, for the TLS handshake, and for each request.
    timeout: Duration,

    /// `None` while the connection is closed.
    stream: Option<Box<dyn Stream>>,

    input: Vec<u8>,

    /// Where `input` has the first bytes of the latest response's body.
    body_start: Range<usize>,
}

impl Connection {
    pub(crate) fn new(endpoint: &Endpoint, address: SocketAddr, timeout: Duration) -> Self {
        let input = vec![0; INPUT_BYTES];
        Self { endpoint: endpoint.clone(), address, timeout, stream: None, input, body_start: 0..0 }
    }

    /// Opens the connection. If this is not done in advance, the first request does it.
    pub(crate) async fn open(&mut self) -> Result<(), NoResponse> {
        let Ok(Ok(tcp)) = timeout(self.timeout, TcpStream::connect(self.address)).await else {
            return Err(NoResponse::Connect);
        };
        tcp.set_nodelay(true).map_err(|_| NoResponse::Connect)?;

        let Ok(Some(stream)) = timeout(self.timeout, start_tls_if_needed(&self.endpoint, tcp)).await else {
            return Err(NoResponse::Connect);
        };
        self.stream = Some(stream);
        Ok(())
    }

    /// Sends a request and reads the response. A failure closes the connection.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> Result<ReadResponse, NoResponse> {
        if self.stream.is_none() {
            self.open().await?;
        }

        // The stream is put back only after a complete response. Every early return drops it.
        let Some(mut stream) = self.stream.take() else { return Err(NoResponse::Connect) };
        let exchange = send_and_receive(&mut *stream, request, &mut self.input);
        let Ok(result) = timeout(self.timeout, exchange).await else { return Err(NoResponse::Timeout) };
        let received = result?;

        self.body_start = received.body_start;
        if received.keeps_open {
            self.stream = Some(stream);
        }
        Ok(received.response)
    }

    /// Returns the first bytes of the latest response's body.
    pub(crate) fn excerpt(&self) -> String {
        let Range { start, end } = self.body_start;
        let end = end.min(start + EXCERPT_BYTES);

        String::from_utf8_lossy(&self.input[start..end]).into_owned()
    }
}

/// A TCP stream, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send + std::fmt::Debug {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + std::fmt::Debug> Stream for S {}

/// Runs the TLS handshake if the endpoint uses TLS. Returns `None` if the handshake fails.
async fn start_tls_if_needed(endpoint: &Endpoint, tcp: TcpStream) -> Option<Box<dyn Stream>> {
    static CONNECTOR: LazyLock<TlsConnector> = LazyLock::new(tls_connector);

    if !endpoint.is_tls() {
        return Some(Box::new(tcp));
    }

    let connector = &*CONNECTOR;
    let server_name = endpoint.host().to_owned().try_into().ok()?;
    let stream = connector.connect(server_name, tcp).await.ok()?;
    Some(Box::new(stream))
}

/// Returns a connector that trusts the certificate authorities from the command line, or else those of the system.
fn tls_connector() -> TlsConnector {
    let authorities = tls::configured_authorities().unwrap_or_else(Authorities::of_system);
    Arc::new(authorities.config()).into()
}

/// A response, and what the connection needs to remember of it.
struct Received {
    response: ReadResponse,
    keeps_open: bool,

    /// Where the input buffer has the part of the body that arrived together with the head.
    body_start: Range<usize>,
}

async fn send_and_receive(stream: &mut dyn Stream, request: &[u8], input: &mut [u8]) -> Result<Received, NoResponse> {
    stream.write_all(request).await.map_err(|_| NoResponse::Broken)?;

    let mut filled = 0;
    let head = loop {
        filled += read_some(stream, &mut input[filled..]).await?;
        if let Some(head) = Head::parse(&input[..filled])? {
            break head;
        }
        if filled >= HEAD_BYTES_MAX {
            return Err(NoResponse::Malformed);
        }
    };

    let total_bytes = head.head_bytes.checked_add(head.body_bytes).ok_or(NoResponse::Malformed)?;

    // No further request was sent, so nothing may follow the response.
    if filled > total_bytes {
        return Err(NoResponse::Malformed);
    }

    // Discard the rest of the body. Reading it into the back of the buffer preserves its start for `excerpt`.
    let scratch = &mut input[HEAD_BYTES_MAX..];
    let mut missing = total_bytes - filled;
    while missing > 0 {
        let chunk_bytes = scratch.len().min(missing);
        missing -= read_some(stream, &mut scratch[..chunk_bytes]).await?;
    }

    Ok(Received {
        response: ReadResponse { status: head.status, bytes: total_bytes },
        keeps_open: head.keeps_open,
        body_start: head.head_bytes..filled,
    })
}

/// Reads at least one byte, and returns the number of bytes.
async fn read_some(stream: &mut dyn Stream, buffer: &mut [u8]) -> Result<usize, NoResponse> {
    match stream.read(buffer).await {
        Ok(0) | Err(_) => Err(NoResponse::Broken),
        Ok(count) => Ok(count),
    }
}

/// What the status line and the headers of a response say.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    status: u16,
    head_bytes: usize,
    body_bytes: usize,

    /// Whether the node keeps the connection open after this response.
    keeps_open: bool,
}

impl Head {
    /// Parses the head at the start of `bytes`. Returns `None` if it is incomplete.
    fn parse(bytes: &[u8]) -> Result<Option<Self>, NoResponse> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        let head_bytes = match response.parse(bytes) {
            Ok(httparse::Status::Complete(length)) => length,
            Ok(httparse::Status::Partial) => return Ok(None),
            Err(_) => return Err(NoResponse::Malformed),
        };
        let status = response.code.ok_or(NoResponse::Malformed)?;

        let mut content_length = None;
        let mut keeps_open = true;
        for header in response.headers.iter() {
            if header.name.eq_ignore_ascii_case("content-length") {
                content_length = std::str::from_utf8(header.value).ok().and_then(|text| text.trim().parse().ok());
            } else if header.name.eq_ignore_ascii_case("connection") {
                keeps_open = !header.value.eq_ignore_ascii_case(b"close");
            }
        }

        // A node gives every response for an object a length, unless its status allows no body.
        let body_bytes = match status {
            204 | 304 => 0,
            _ => content_length.ok_or(NoResponse::Malformed)?,
        };

        Ok(Some(Self { status, head_bytes, body_bytes, keeps_open }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    fn connection_to(address: SocketAddr, patience: Duration) -> Connection {
        Connection::new(&address.to_string().parse().unwrap(), address, patience)
    }

    const PATIENCE: Duration = Duration::from_secs(20);

    /// A server that sends these pieces after the first request and closes the connection.
    async fn node(pieces: Vec<Vec<u8>>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 100]).await;
            for piece in pieces {
                stream.write_all(&piece).await.unwrap();
                tokio::task::yield_now().await;
            }
        });
        address
    }

    async fn answer(pieces: &[&[u8]]) -> (Result<ReadResponse, NoResponse>, String) {
        let mut connection = connection_to(node(pieces.iter().map(|piece| piece.to_vec()).collect()).await, PATIENCE);
        let result = connection.exchange(b"GET / HTTP/1.1\r\n\r\n").await;
        (result, connection.excerpt())
    }

    #[tokio::test]
    async fn an_answer_is_taken_to_its_end_however_it_comes() {
        let (head, body) = (b"HTTP/1.1 409 Conflict\r\ncontent-length: 100000\r\n\r\n".as_slice(), vec![b'x'; 100_000]);
        for pieces in [vec![head, &body], vec![&head[..20], &head[20..], &body[..1], &body[1..]]] {
            let (taken, excerpt) = answer(&pieces).await;
            assert_eq!(taken, Ok(ReadResponse { status: 409, bytes: head.len() + 100_000 }));
            assert!(excerpt.bytes().all(|byte| byte == b'x'), "{excerpt}");
        }
        let (taken, excerpt) = answer(&[b"HTTP/1.1 503 No\r\nContent-Length: 4\r\n\r\nwhy?"]).await;
        assert_eq!((taken.unwrap().status, excerpt.as_str()), (503, "why?"));
        assert_eq!(answer(&[b"HTTP/1.1 204 No Content\r\n\r\n"]).await.0.unwrap().status, 204);
    }

    #[tokio::test]
    async fn what_is_no_answer_is_told_apart() {
        for (bytes, why) in [
            (b"".as_slice(), NoResponse::Broken),
            (b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nhal", NoResponse::Broken),
            (b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nlonger", NoResponse::Malformed),
            (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", NoResponse::Malformed),
            (b"SSH-2.0\r\n", NoResponse::Malformed),
        ] {
            assert_eq!(answer(&[bytes]).await.0, Err(why), "{:?}", String::from_utf8_lossy(bytes));
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = listener.local_addr().unwrap();
        let mut connection = connection_to(silent, Duration::from_millis(20));
        assert_eq!(connection.exchange(b"GET").await, Err(NoResponse::Timeout));
        drop(listener);
        assert_eq!(connection_to(silent, PATIENCE).exchange(b"GET").await, Err(NoResponse::Connect));
    }

    #[tokio::test]
    async fn a_length_that_overflows_is_malformed() {
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", usize::MAX);
        assert_eq!(answer(&[head.as_bytes()]).await.0, Err(NoResponse::Malformed));
    }

    #[test]
    fn a_closing_answer_says_so() {
        let head = Head::parse(b"HTTP/1.1 200 OK\r\nConnection: Close\r\nContent-Length: 0\r\n\r\n").unwrap().unwrap();
        assert!(!head.keeps_open);
        assert_eq!(Head::parse(b"HTTP/1.1 200 OK\r\nContent-Le").unwrap(), None);
    }
}
