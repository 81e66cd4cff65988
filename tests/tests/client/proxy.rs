//! A proxy that answers as a test says.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use rondo_tests::Node;

/// A request, with its head in the letter case in which it came.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Sent {
    pub(crate) fn is_read(&self) -> bool {
        self.head.starts_with("GET ")
    }

    /// Whether a client asks if it can send a hedge. The check of a member names its cluster.
    fn is_probe(&self) -> bool {
        self.head.starts_with("GET /readyz ") && self.header("rondo-cluster").is_none()
    }

    /// The path, without the query.
    pub(crate) fn path(&self) -> &str {
        self.head.split([' ', '?']).nth(1).unwrap()
    }

    pub(crate) fn with_path(&self, path: &str) -> Self {
        Self { head: self.head.replacen(self.path(), path, 1), body: self.body.clone() }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        fields.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// Returns the node's response.
    pub(crate) fn forward(&self, node: &Node) -> Vec<u8> {
        let (mut stream, mut response) = (TcpStream::connect(node.client_addr()).unwrap(), Vec::new());
        let head = self.head.replace("connection: keep-alive\r\n", "").replace("Connection: keep-alive\r\n", "");
        stream.write_all(&[head.as_bytes(), b"connection: close\r\n\r\n", &self.body].concat()).unwrap();
        stream.read_to_end(&mut response).unwrap();
        response
    }

    fn read(stream: &TcpStream) -> Option<Self> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            reader.read_line(&mut head).ok().filter(|count| *count > 0)?;
        }
        head.truncate(head.len() - 2);
        let length = head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body).ok()?;
        Some(Self { head, body })
    }
}

/// An error page. `head` is a status, and perhaps headers.
pub(crate) fn page(head: &str) -> Vec<u8> {
    format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: 6\r\n\r\n<html>").into()
}

/// A proxy that runs while `test` does. That gets its URL, and returns with the requests so far.
///
/// It fails all probes. Otherwise the requests that it sees would depend on the speed of the machine.
pub(crate) fn with_proxy<T>(answer: impl Fn(&Sent) -> Vec<u8> + Sync, test: impl FnOnce(&str) -> T) -> (T, Vec<Sent>) {
    with_proxy_at(SocketAddr::from(([127, 0, 0, 1], 0)), answer, test)
}

/// Like [`with_proxy`], but it passes probes, so it can get hedges.
pub(crate) fn with_ready_proxy<T>(
    answer: impl Fn(&Sent) -> Vec<u8> + Sync,
    test: impl FnOnce(&str) -> T,
) -> (T, Vec<Sent>) {
    run(SocketAddr::from(([127, 0, 0, 1], 0)), "200 OK", answer, test)
}

pub(crate) fn with_proxy_at<T>(
    address: SocketAddr,
    answer: impl Fn(&Sent) -> Vec<u8> + Sync,
    test: impl FnOnce(&str) -> T,
) -> (T, Vec<Sent>) {
    run(address, "503 Service Unavailable", answer, test)
}

fn run<T>(
    address: SocketAddr,
    status_of_probes: &str,
    answer: impl Fn(&Sent) -> Vec<u8> + Sync,
    test: impl FnOnce(&str) -> T,
) -> (T, Vec<Sent>) {
    /// Ends the proxy, also if the test panics.
    struct Running(SocketAddr, Arc<()>);
    impl Drop for Running {
        fn drop(&mut self) {
            self.1 = Arc::default();
            let _ = TcpStream::connect(self.0);
        }
    }

    let (listener, seen) = (TcpListener::bind(address).unwrap(), Mutex::new(Vec::new()));
    let running = Running(listener.local_addr().unwrap(), Arc::default());
    let is_running = Arc::downgrade(&running.1);
    let serve = &|mut stream: TcpStream| {
        // A client's pool can open a connection that it does not use.
        stream.set_read_timeout(Some(std::time::Duration::from_secs(5))).unwrap();
        let Some(sent) = Sent::read(&stream) else { return };
        if sent.is_probe() {
            let _ = stream.write_all(&page(status_of_probes));
            return;
        }

        seen.lock().unwrap().push(sent.clone());
        let _ = stream.write_all(&answer(&sent));
    };
    let result = std::thread::scope(|scope| {
        let running = running;
        scope.spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| is_running.strong_count() > 0) {
                scope.spawn(move || serve(stream));
            }
        });
        test(&format!("http://{}", running.0))
    });
    (result, seen.into_inner().unwrap())
}
