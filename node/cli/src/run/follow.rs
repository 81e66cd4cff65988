//! `rondo follow`: keeps the value of a key in a file.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use tokio::time::sleep;

use super::keys::{Entry, Keys};
use super::{file, hook};
use crate::arguments::Target;
use crate::failure::Failure;
use crate::object::name::ObjectName;
use crate::output::say;
use crate::watch::Events;

/// Pause after a request has failed in spite of its retries.
const PAUSE: Duration = Duration::from_secs(1);

/// `rondo follow`.
#[derive(Clone, Debug, Args)]
pub(crate) struct FollowArgs {
    /// Bucket and key
    #[arg(value_name = "BUCKET/KEY")]
    name: String,
    /// The file. It is replaced in one step, and only by a value that was read whole
    file: PathBuf,
    /// Run this line in the shell each time that the file was replaced
    #[arg(long, value_name = "LINE")]
    exec: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: &FollowArgs) -> Result<(), Failure> {
    if !args.name.contains('/') {
        return Err(Failure::Usage(format!("the key is missing after the bucket {:?}: use BUCKET/KEY", args.name)));
    }
    let (name, _) = ObjectName::parse(&args.name, None)?;
    file::check(&args.file).map_err(|error| args.unwritable(&error))?;
    let (keys, mut written) = (Keys::new(&args.target.endpoint), None);
    let mut events = Events::new(&args.target.endpoint, name.bucket, name.key);
    loop {
        // The first event says that no later write is missed. It has no key, like a gap.
        match events.next().await {
            Ok(event) if event.key().is_some_and(|key| key != name.key) => {}
            Ok(_) => args.store(name, read(&keys, name, &args.stays()).await?, &mut written).await?,
            Err(failure) => wait_out(failure, &args.stays()).await?,
        }
    }
}

impl FollowArgs {
    async fn store(&self, name: ObjectName<'_>, entry: Entry, written: &mut Option<Bytes>) -> Result<(), Failure> {
        match entry {
            Entry::None => say(&format!("rondo: {name} has no value; {}", self.stays())),
            Entry::One(value) if written.as_ref() == Some(&value.body) => {}
            Entry::One(value) => {
                file::replace(&self.file, &value.body).map_err(|error| self.unwritable(&error))?;
                *written = Some(value.body.clone());
                if let Some(line) = &self.exec {
                    hook::run(line, &[("RONDO_BUCKET", name.bucket), ("RONDO_KEY", name.key)], &value.body).await;
                }
            }
            Entry::Several(count) => say(&format!("rondo: {name} has {count} values; {}", self.stays())),
        }
        Ok(())
    }

    fn stays(&self) -> String {
        format!("{} stays as it is", self.file.display())
    }

    fn unwritable(&self, error: &io::Error) -> Failure {
        Failure::Failed(format!("{}: the file cannot be replaced: {error}", self.file.display()))
    }
}

/// Reads a key, however long the cluster is unavailable. Messages end with what happens `meanwhile`.
pub(crate) async fn read(keys: &Keys<'_>, name: ObjectName<'_>, meanwhile: &str) -> Result<Entry, Failure> {
    loop {
        match keys.read(name).await {
            Ok(entry) => return Ok(entry),
            Err(error) => wait_out(error, meanwhile).await?,
        }
    }
}

/// Pauses after an error that can pass, and returns any other.
async fn wait_out(failure: Failure, meanwhile: &str) -> Result<(), Failure> {
    let (Failure::Unreachable(why) | Failure::Unavailable(why)) = &failure else { return Err(failure) };
    say(&format!("rondo: {why}; {meanwhile}"));
    sleep(PAUSE).await;
    Ok(())
}
