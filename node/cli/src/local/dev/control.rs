//! The control socket, over which subcommands such as `rondo dev add` reach the *supervisor*: the `rondo dev` process
//! that runs the nodes.
//!
//! It is a Unix socket. Each connection carries one request and one response, each a line of JSON.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// How long a subcommand may take to send its request after it has connected.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after a failed attempt to accept a connection.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Only the user who runs the supervisor may connect.
const SOCKET_MODE: u32 = 0o600;

/// A request to the supervisor. Its response lists no nodes, unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ControlRequest {
    /// Add a node. The response lists that node.
    Add,

    /// Restart this node.
    Start(String),

    /// List all nodes in the response.
    Nodes,

    /// Kill this node.
    Kill(String),

    /// Cut these nodes and regions off from the others.
    Cut(Vec<String>),

    /// Restore all links.
    Heal,
}

/// The name and the client address of each of several nodes.
pub(super) type NodeList = Vec<(String, String)>;

/// The supervisor's response: a list of nodes, or the reason why the request failed.
pub(super) type ControlResponse = Result<NodeList, String>;

/// The supervisor's listening socket. Dropping it removes its file.
#[derive(Debug)]
pub(super) struct ControlSocket {
    /// `None` if the socket could not be opened. The cluster then runs without subcommands.
    listener: Option<UnixListener>,

    path: PathBuf,
}

/// A request that the supervisor has read, with the connection for its response.
pub(super) struct IncomingRequest {
    pub(super) request: ControlRequest,
    stream: BufReader<UnixStream>,
}

impl ControlSocket {
    /// Opens the socket. Fails only if another supervisor listens on it.
    pub(super) fn open(path: PathBuf) -> Result<Self, Failure> {
        // The caller has found its ports free, but another supervisor may still run: its first nodes may have left.
        if std::os::unix::net::UnixStream::connect(&path).is_ok() {
            return Err(Failure::Failed("another `rondo dev` is running with this --base-port".into()));
        }

        // A supervisor that was killed leaves its file behind.
        let _ = fs::remove_file(&path);

        let listener = match bind(&path) {
            Ok(listener) => Some(listener),
            Err(error) => {
                say(&format!("subcommands such as `rondo dev add` will not work: {}: {error}", path.display()));
                None
            }
        };
        Ok(Self { listener, path })
    }

    /// Waits for a connection, or for ever if the socket could not be opened.
    pub(super) async fn accept(&self) -> UnixStream {
        let Some(listener) = &self.listener else { return std::future::pending().await };

        loop {
            match listener.accept().await {
                Ok((stream, _)) => return stream,
                // The process is most likely out of file descriptors.
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn bind(path: &Path) -> io::Result<UnixListener> {
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(SOCKET_MODE))?;
    Ok(listener)
}

impl IncomingRequest {
    /// Reads the request of a new connection. Returns `None` if no valid one arrives in time.
    pub(super) async fn read(stream: UnixStream) -> Option<Self> {
        let mut stream = BufReader::new(stream);
        let mut line = String::new();
        let Ok(Ok(_)) = timeout(REQUEST_TIMEOUT, stream.read_line(&mut line)).await else { return None };

        let request = serde_json::from_str(&line).ok()?;
        Some(Self { request, stream })
    }

    pub(super) async fn respond(mut self, response: &ControlResponse) {
        // An error means that the subcommand has exited.
        let _ = self.stream.write_all(json_line(response).as_bytes()).await;
    }
}

/// Sends a request to the supervisor that listens at `path`, and waits for its response.
pub(super) async fn send(path: &Path, request: ControlRequest) -> Result<NodeList, Failure> {
    let not_running =
        |e| Failure::Unreachable(format!("no `rondo dev` is running with this --base-port: {}: {e}", path.display()));

    let mut stream = BufReader::new(UnixStream::connect(path).await.map_err(not_running)?);
    stream.write_all(json_line(&request).as_bytes()).await.map_err(not_running)?;

    let mut line = String::new();
    stream.read_line(&mut line).await.map_err(not_running)?;

    let Ok(response) = serde_json::from_str::<ControlResponse>(&line) else {
        return Err(Failure::Failed("`rondo dev` exited without replying".into()));
    };
    response.map_err(Failure::Failed)
}

/// Returns the path of the socket for this user and base port. It is not in the data directory, whose path may be too
/// long for a socket.
pub(super) fn socket_path(base_port: u16) -> PathBuf {
    let user_id = rustix::process::getuid().as_raw();
    std::env::temp_dir().join(format!("rondo-dev-{user_id}-{base_port}.sock"))
}

fn json_line(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("invariant: texts can be encoded as JSON") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_question_gets_its_reply_and_the_socket_ends_with_its_owner() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        // The file of a process that was killed.
        std::fs::write(&path, "").unwrap();
        let socket = ControlSocket::open(path.clone()).unwrap();
        assert!(matches!(ControlSocket::open(path.clone()), Err(Failure::Failed(why)) if why.contains("another")));
        drop(socket.accept().await);
        let nodes = vec![("n4".to_string(), "http://127.0.0.1:7730".to_string())];
        for reply in [Ok(nodes), Err("no".to_string())] {
            let answer = async {
                let asked = IncomingRequest::read(socket.accept().await).await.unwrap();
                assert_eq!(asked.request, ControlRequest::Add);
                asked.respond(&reply).await;
            };
            let (asked, ()) = tokio::join!(send(&path, ControlRequest::Add), answer);
            match (asked, reply) {
                (Ok(asked), Ok(reply)) => assert_eq!(asked, reply),
                (Err(Failure::Failed(asked)), Err(reply)) => assert_eq!(asked, reply),
                (asked, reply) => panic!("{asked:?}, {reply:?}"),
            }
        }
        drop(socket);
        let nowhere = ControlSocket::open(directory.path().join("missing").join("s")).unwrap();
        assert!(timeout(RETRY_PAUSE, nowhere.accept()).await.is_err(), "the cluster runs without it");
        assert!(matches!(send(&path, ControlRequest::Nodes).await, Err(Failure::Unreachable(_))));
    }
}
