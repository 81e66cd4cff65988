//! Runs the shell command that `rondo watch` and `rondo follow` take in `--exec`.

use std::io;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::terminal::output::say;

/// Runs a line in the shell, with a value on its stdin. If it fails, prints the reason and returns false.
///
/// Bucket and key are passed only as environment variables, so that the shell never executes a part of a key.
pub(crate) async fn run(line: &str, variables: &[(&str, &str)], value: &[u8]) -> bool {
    match run_in_shell(line, variables, value).await {
        Ok(()) => true,
        Err(why) => {
            say(&format!("rondo: the command failed: {why}"));
            false
        }
    }
}

async fn run_in_shell(line: &str, variables: &[(&str, &str)], value: &[u8]) -> io::Result<()> {
    let mut child =
        Command::new("sh").args(["-c", line]).envs(variables.iter().copied()).stdin(Stdio::piped()).spawn()?;

    let mut stdin = child.stdin.take().expect("invariant: stdin is a pipe");
    let feed_stdin = async move {
        // An error is ignored, because the command need not read the value.
        let _ = stdin.write_all(value).await;
        drop(stdin);

        // Only the command's exit ends the `select!` below.
        std::future::pending().await
    };

    let status = tokio::select! {
        status = child.wait() => status?,
        never = feed_stdin => never,
    };
    if !status.success() {
        return Err(io::Error::other(status.to_string()));
    }

    Ok(())
}
