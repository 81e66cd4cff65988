//! How `rondo dev add` and its like reach the `rondo dev` that runs the nodes: a Unix socket, with one
//! question and one reply per connection, each a line of JSON.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// How long the other process may take to send its question.
const ASKED_WITHIN: Duration = Duration::from_secs(1);
/// Pause after a failed attempt to accept a connection.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A question to the running `rondo dev`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Question {
    /// Add a node. The reply has this node only.
    Add,
    /// Start this node again. The reply is empty.
    Start(String),
    /// Which nodes are there?
    Nodes,
    /// Kill this node. The reply is empty.
    Kill(String),
    /// Cut these nodes and regions off from the others. The reply is empty.
    Cut(Vec<String>),
    /// End all cuts. The reply is empty.
    Heal,
}

/// The names and client addresses of nodes, or the reason for a failure.
pub(super) type Reply = Result<Vec<(String, String)>, String>;

/// The socket of the running `rondo dev`. Its file is removed at the end.
#[derive(Debug)]
pub(super) struct ControlSocket {
    /// `None` if the socket could not be opened. The cluster runs all the same.
    listener: Option<UnixListener>,
    path: PathBuf,
}

/// A connection with a question that waits for its reply.
pub(super) struct Asked {
    pub(super) question: Question,
    stream: BufReader<UnixStream>,
}

impl ControlSocket {
    /// Opens the socket. Fails if another `rondo dev` has it. Its nodes may use other ports by now.
    pub(super) fn open(path: PathBuf) -> Result<Self, Failure> {
        if std::os::unix::net::UnixStream::connect(&path).is_ok() {
            return Err(Failure::Failed("another `rondo dev` is running with this --base-port".into()));
        }
        // A process that was killed leaves its file.
        let _ = std::fs::remove_file(&path);
        let bound = UnixListener::bind(&path);
        let listener =
            bound.and_then(|socket| fs::set_permissions(&path, Permissions::from_mode(0o600)).map(|()| socket));
        if let Err(error) = &listener {
            say(&format!("subcommands such as `rondo dev add` will not work: {}: {error}", path.display()));
        }
        Ok(Self { listener: listener.ok(), path })
    }

    /// Waits for a connection.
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
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Asked {
    /// Reads the question. `None` if there is no valid one.
    pub(super) async fn read(stream: UnixStream) -> Option<Self> {
        let (mut stream, mut line) = (BufReader::new(stream), String::new());
        timeout(ASKED_WITHIN, stream.read_line(&mut line)).await.ok()?.ok()?;
        Some(Self { question: serde_json::from_str(&line).ok()?, stream })
    }

    /// Replies. An error is ignored: the other process has ended.
    pub(super) async fn reply(mut self, reply: &Reply) {
        let _ = self.stream.write_all(line(reply).as_bytes()).await;
    }
}

/// Asks the `rondo dev` that has this socket.
pub(super) async fn ask(path: &Path, question: Question) -> Result<Vec<(String, String)>, Failure> {
    let missing = |e| {
        let why = format!("no `rondo dev` is running with this --base-port: {}: {e}", path.display());
        Failure::Unreachable(why)
    };
    let mut stream = BufReader::new(UnixStream::connect(path).await.map_err(missing)?);
    stream.write_all(line(&question).as_bytes()).await.map_err(missing)?;
    let mut reply = String::new();
    stream.read_line(&mut reply).await.map_err(missing)?;
    let ended = |_| Failure::Failed("`rondo dev` exited without replying".into());
    serde_json::from_str::<Reply>(&reply).map_err(ended)?.map_err(Failure::Failed)
}

/// The socket of the `rondo dev` with this base port. It is not in the data directory, whose path may be too long for a
/// socket. Only its replica can connect.
pub(super) fn socket_path(base_port: u16) -> PathBuf {
    std::env::temp_dir().join(format!("rondo-dev-{}-{base_port}.sock", rustix::process::getuid().as_raw()))
}

fn line(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("invariant: texts can be encoded as JSON") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_question_gets_its_reply_and_the_socket_ends_with_its_replica() {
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
                let asked = Asked::read(socket.accept().await).await.unwrap();
                assert_eq!(asked.question, Question::Add);
                asked.reply(&reply).await;
            };
            let (asked, ()) = tokio::join!(ask(&path, Question::Add), answer);
            match (asked, reply) {
                (Ok(asked), Ok(reply)) => assert_eq!(asked, reply),
                (Err(Failure::Failed(asked)), Err(reply)) => assert_eq!(asked, reply),
                (asked, reply) => panic!("{asked:?}, {reply:?}"),
            }
        }
        drop(socket);
        let nowhere = ControlSocket::open(directory.path().join("missing").join("s")).unwrap();
        assert!(timeout(RETRY_PAUSE, nowhere.accept()).await.is_err(), "the cluster runs without it");
        assert!(matches!(ask(&path, Question::Nodes).await, Err(Failure::Unreachable(_))));
    }
}
