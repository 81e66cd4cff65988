//! `rondo follow`: keeps a file equal to the value of a key.
//!
//! The command watches the key, and reads it again after each event. When the value changes, it replaces the file and
//! runs the `--exec` command. While the key has no value or has siblings, the file stays as it is.

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use rondo_backoff::Backoff;
use rondo_client::{Client, Entry, Error, ErrorKind};
use rondo_platform::file;
use tokio::time::{Instant, sleep, timeout_at};

use super::hook;
use crate::arguments::Target;
use crate::connection::client::for_keys;
use crate::keys::object::name::ObjectName;
use crate::keys::watch;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// The pause after a request has failed in spite of its retries.
const PAUSE: Duration = Duration::from_secs(1);

/// The pauses between the retries of a failed `--exec` command double, from [`PAUSE`] up to this.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// `rondo follow`.
#[derive(Clone, Debug, Args)]
pub(crate) struct FollowArgs {
    /// Bucket and key
    #[arg(value_name = "BUCKET/KEY")]
    name: String,

    /// The file to keep up to date. It is replaced atomically, and only with a complete value
    file: PathBuf,

    /// Run this shell command each time the file is replaced
    #[arg(long, value_name = "LINE")]
    exec: Option<String>,

    /// How many times to retry a failed command for the same value [default: until it succeeds]
    #[arg(long, value_name = "COUNT", requires = "exec")]
    retries: Option<u32>,

    #[command(flatten)]
    target: Target,
}

/// The value that was last written to the file, and the state of the `--exec` command for it.
struct FileState {
    value: Bytes,

    /// How often the command has failed for this value.
    failures: u32,

    /// When the command runs again, if a retry is scheduled.
    retry_at: Option<Instant>,
}

pub(crate) async fn run(args: &FollowArgs) -> Result<(), Failure> {
    if !args.name.contains('/') {
        return Err(Failure::Usage(format!("the key is missing after the bucket {:?}: use BUCKET/KEY", args.name)));
    }
    let (name, _) = ObjectName::parse(&args.name, None)?;
    file::check(&args.file).map_err(|error| args.unwritable(&error))?;

    let client = for_keys(&args.target.endpoint)?;
    let unchanged_note = args.unchanged_note();
    let mut state = None;

    // The watch begins before the first read, so that no write falls between the two.
    let mut events = retry_during_outage(|| watch::begin(&client, name.bucket, name.key), &unchanged_note).await?;
    let mut entry = read(&client, name, &unchanged_note).await?;

    loop {
        args.update_file(name, entry, &mut state).await?;

        let next_entry = async {
            while let Some(event) = events.next().await? {
                // The watch is on a prefix, so it also reports longer keys. An event without a key is a *gap*: some
                // writes were missed, and one of them may be to this key.
                let may_affect_key = event.key.is_none_or(|key| key == name.key);
                if may_affect_key {
                    break;
                }
            }

            read(&client, name, &unchanged_note).await
        };
        entry = args.retry_command_until(next_entry, name, &mut state).await?;
    }
}

impl FollowArgs {
    /// Replaces the file and runs the command, if the key has a single value that the file does not have yet.
    async fn update_file(
        &self,
        name: ObjectName<'_>,
        entry: Entry,
        state: &mut Option<FileState>,
    ) -> Result<(), Failure> {
        match &entry.values[..] {
            [] => say(&format!("rondo: {name} has no value; {}", self.unchanged_note())),
            [value] if state.as_ref().is_some_and(|state| state.value == value.data) => {}
            [value] => {
                file::replace(&self.file, &value.data).map_err(|error| self.unwritable(&error))?;

                let state = state.insert(FileState { value: value.data.clone(), failures: 0, retry_at: None });
                self.run_command(name, state).await;
            }
            siblings => say(&format!("rondo: {name} has {} values; {}", siblings.len(), self.unchanged_note())),
        }

        Ok(())
    }

    /// Waits for `next_entry`, and meanwhile retries a failed command when it is due. A retry needs only the file, so
    /// it also runs while the cluster is unavailable.
    async fn retry_command_until(
        &self,
        next_entry: impl Future<Output = Result<Entry, Error>>,
        name: ObjectName<'_>,
        state: &mut Option<FileState>,
    ) -> Result<Entry, Error> {
        let mut next_entry = pin!(next_entry);

        while let Some(state) = state.as_mut()
            && let Some(retry_at) = state.retry_at
        {
            match timeout_at(retry_at, &mut next_entry).await {
                Ok(entry) => return entry,
                Err(_) => self.run_command(name, state).await,
            }
        }

        next_entry.await
    }

    /// Runs the `--exec` command, if there is one, and schedules a retry if it fails.
    async fn run_command(&self, name: ObjectName<'_>, state: &mut FileState) {
        let Some(line) = &self.exec else { return };
        state.retry_at = None;

        let variables = [("RONDO_BUCKET", name.bucket), ("RONDO_KEY", name.key)];
        let has_succeeded = hook::run(line, &variables, &state.value).await;
        let may_retry = self.retries.is_none_or(|retries| state.failures < retries);
        if has_succeeded || !may_retry {
            return;
        }

        let pause = Backoff::new(PAUSE, RETRY_PAUSE_MAX).pause(state.failures);
        say(&format!("rondo: retrying in {} s", pause.as_secs()));
        state.failures += 1;
        state.retry_at = Some(Instant::now() + pause);
    }

    fn unchanged_note(&self) -> String {
        format!("{} is unchanged", self.file.display())
    }

    fn unwritable(&self, error: &io::Error) -> Failure {
        Failure::Failed(format!("{}: the file cannot be replaced: {error}", self.file.display()))
    }
}

/// Reads a key, however long the cluster is unavailable.
async fn read(client: &Client, name: ObjectName<'_>, meanwhile: &str) -> Result<Entry, Error> {
    retry_during_outage(|| client.get(name.bucket, name.key), meanwhile).await
}

/// Retries a call until it succeeds or fails permanently. Each temporary error is printed, followed by `meanwhile`,
/// which tells the user what happens during the outage.
pub(crate) async fn retry_during_outage<T, F>(call: impl Fn() -> F, meanwhile: &str) -> Result<T, Error>
where
    F: IntoFuture<Output = Result<T, Error>>,
{
    loop {
        match call().await {
            // `may_pass` means that the error is temporary. `NotRondo` is a response from another server.
            Err(why) if why.may_pass() || why.kind() == ErrorKind::NotRondo => {
                say(&format!("rondo: {why}; {meanwhile}"))
            }
            result => return result,
        }

        sleep(PAUSE).await;
    }
}
