//! The command line of `--exec`.

use std::io;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::terminal::output::say;

/// Runs a line in the shell, with a value on its stdin. Returns false, and says why, if it fails.
///
/// Names are passed only as variables, so that the shell never takes a key for a command.
pub(crate) async fn run(line: &str, variables: &[(&str, &str)], value: &[u8]) -> bool {
    let ran = attempt(line, variables, value).await;
    ran.inspect_err(|why| say(&format!("rondo: the command failed: {why}"))).is_ok()
}

async fn attempt(line: &str, variables: &[(&str, &str)], value: &[u8]) -> io::Result<()> {
    let mut child =
        Command::new("sh").args(["-c", line]).envs(variables.iter().copied()).stdin(Stdio::piped()).spawn()?;
    let mut stdin = child.stdin.take().expect("invariant: stdin is a pipe");
    let feed = async move {
        // The command need not read the value.
        let _ = stdin.write_all(value).await;
        drop(stdin);
        std::future::pending().await
    };
    let status = tokio::select! { status = child.wait() => status?, never = feed => never };
    if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
}
