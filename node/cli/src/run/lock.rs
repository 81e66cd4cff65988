//! `rondo lock`: runs a command while it has a lock.

mod group;
pub(crate) mod guard;
mod job;
mod signals;
mod terminal;

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::process::Command;
use std::time::Duration;

use clap::Args;

use self::guard::Guard;
use self::job::{End, Job};
use crate::arguments::Target;
use crate::connection::client::for_keys;
use crate::keys::object::name::not_empty;
use crate::terminal::failure::Failure;
use crate::terminal::typed;

/// The time between SIGTERM and SIGKILL is this part of the lock's TTL.
const GRACES_PER_TTL: u32 = 6;
/// The wait that stands for `forever`.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// `rondo lock`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Exits with the command's exit code, 6 if another process holds the lock, or 7 if it was lost.")]
pub(crate) struct LockArgs {
    /// Lock name
    name: String,
    /// The linearizable bucket that stores the locks
    #[arg(long, default_value = "locks")]
    bucket: String,
    /// Time after which the lock is released if its holder dies
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = typed::seconds)]
    ttl: Duration,
    /// How long to wait for the lock, such as 90s or forever
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = wait)]
    wait: Duration,
    /// Hold the lock for at least this long after acquiring it, even if the command exits sooner
    #[arg(long, value_name = "DURATION", value_parser = typed::seconds)]
    hold: Option<Duration>,
    #[command(flatten)]
    target: Target,
    /// The command and its arguments. The fencing number is passed in RONDO_FENCE
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

fn wait(text: &str) -> Result<Duration, &'static str> {
    let forever = rondo_text::is_word(text, "forever").then_some(CENTURY);
    let duration = forever.or_else(|| rondo_text::duration_in(text, Duration::from_secs(1)));
    duration.map(|duration| duration.min(CENTURY)).ok_or("expected a duration such as 90s, or forever")
}

pub(crate) async fn run(args: &LockArgs) -> Result<(), Failure> {
    let (name, grace) = (not_empty("name of the lock", &args.name)?, args.ttl / GRACES_PER_TTL);
    let guard = Guard::start(grace).map_err(|e| Failure::Failed(format!("the guard cannot be started: {e}")))?;
    let lock = for_keys(&args.target.endpoint)?.lock(name).bucket(not_empty("bucket", &args.bucket)?);
    let lock = lock.ttl(args.ttl).wait(args.wait).hold(args.hold.unwrap_or_default()).await?;
    let mut command = Command::new(&args.command[0]);
    command.args(&args.command[1..]).env("RONDO_FENCE", lock.fence().to_string());
    let end = match Job::start(command, guard, lock.until(), grace) {
        Ok(job) => Ok(job.supervise(|| lock.until()).await),
        Err(error) => Err(not_started(&args.command[0], &error)),
    };
    let cause = lock.renewal_error().map_or_else(|| "it was not renewed in time".into(), |error| error.to_string());
    match end {
        Ok(End::Unkillable | End::LockLost) => lock.abandon(),
        // A lock that cannot be released runs out.
        _ => drop(lock.release().await),
    }
    match end? {
        End::Exited(0) => Ok(()),
        End::Exited(code) => Err(Failure::OfProgram(code, String::new())),
        End::Interrupted(reach) => {
            signals::interrupt(reach);
            Err(Failure::OfProgram(130, String::new()))
        }
        End::LockLost => {
            Err(Failure::Unavailable(format!("the lock {name:?} was lost, so the command was terminated: {cause}")))
        }
        End::Unkillable => Err(Failure::Failed(format!(
            "one of the command's processes cannot be terminated, and is still running without the lock {name:?}"
        ))),
    }
}

/// Has the exit code that a shell would give.
fn not_started(program: &OsString, error: &io::Error) -> Failure {
    let code = if error.kind() == ErrorKind::NotFound { 127 } else { 126 };
    Failure::OfProgram(code, format!("{}: {error}", program.display()))
}
