//! `rondo follow`: keeps the value of a key in a file.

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

/// Pause after a request has failed in spite of its retries.
const PAUSE: Duration = Duration::from_secs(1);
/// The pauses between the runs of a command that fails double, from [`PAUSE`] up to this.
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

/// The value in the file, and the state of its command.
struct Written {
    value: Bytes,
    failures: u32,
    /// When the command runs again.
    retry_at: Option<Instant>,
}

pub(crate) async fn run(args: &FollowArgs) -> Result<(), Failure> {
    if !args.name.contains('/') {
        return Err(Failure::Usage(format!("the key is missing after the bucket {:?}: use BUCKET/KEY", args.name)));
    }
    let (name, _) = ObjectName::parse(&args.name, None)?;
    file::check(&args.file).map_err(|error| args.unwritable(&error))?;
    let (client, stays, mut written) = (for_keys(&args.target.endpoint)?, args.stays(), None);
    let mut events = persistently(|| watch::begin(&client, name.bucket, name.key), &stays).await?;
    let mut entry = read(&client, name, &stays).await?;
    loop {
        args.store(name, entry, &mut written).await?;
        let mut next = pin!(async {
            // A gap has no key.
            while events.next().await?.and_then(|event| event.key).is_some_and(|key| key != name.key) {}
            read(&client, name, &stays).await
        });
        // A retry needs only the file, so it does not wait for the cluster.
        entry = loop {
            let Some((time, written)) = written.as_mut().and_then(|it| Some((it.retry_at?, it))) else {
                break next.await?;
            };
            match timeout_at(time, &mut next).await {
                Ok(entry) => break entry?,
                Err(_) => args.execute(name, written).await,
            }
        };
    }
}

impl FollowArgs {
    async fn store(&self, name: ObjectName<'_>, entry: Entry, written: &mut Option<Written>) -> Result<(), Failure> {
        match &entry.values[..] {
            [] => say(&format!("rondo: {name} has no value; {}", self.stays())),
            [value] if written.as_ref().is_some_and(|written| written.value == value.data) => {}
            [value] => {
                file::replace(&self.file, &value.data).map_err(|error| self.unwritable(&error))?;
                let new = Written { value: value.data.clone(), failures: 0, retry_at: None };
                self.execute(name, written.insert(new)).await;
            }
            several => say(&format!("rondo: {name} has {} values; {}", several.len(), self.stays())),
        }
        Ok(())
    }

    /// Runs the command, and plans its next run if it fails.
    async fn execute(&self, name: ObjectName<'_>, written: &mut Written) {
        let Some(line) = &self.exec else { return };
        written.retry_at = None;
        let is_done = hook::run(line, &[("RONDO_BUCKET", name.bucket), ("RONDO_KEY", name.key)], &written.value).await;
        if !is_done && self.retries.is_none_or(|retries| written.failures < retries) {
            let pause = Backoff::new(PAUSE, RETRY_PAUSE_MAX).pause(written.failures);
            say(&format!("rondo: retrying in {} s", pause.as_secs()));
            (written.failures, written.retry_at) = (written.failures + 1, Some(Instant::now() + pause));
        }
    }

    fn stays(&self) -> String {
        format!("{} is unchanged", self.file.display())
    }

    fn unwritable(&self, error: &io::Error) -> Failure {
        Failure::Failed(format!("{}: the file cannot be replaced: {error}", self.file.display()))
    }
}

/// Reads a key, however long the cluster is unavailable. Messages end with what happens `meanwhile`.
async fn read(client: &Client, name: ObjectName<'_>, meanwhile: &str) -> Result<Entry, Error> {
    persistently(|| client.get(name.bucket, name.key), meanwhile).await
}

/// Tells the user each time that the client gives up, and lets it begin again.
pub(crate) async fn persistently<T, F>(call: impl Fn() -> F, meanwhile: &str) -> Result<T, Error>
where
    F: IntoFuture<Output = Result<T, Error>>,
{
    loop {
        match call().await {
            Err(why) if why.may_pass() || why.kind() == ErrorKind::NotRondo => {
                say(&format!("rondo: {why}; {meanwhile}"))
            }
            result => return result,
        }
        sleep(PAUSE).await;
    }
}
