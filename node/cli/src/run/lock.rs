//! `rondo lock`: runs a command while it holds a distributed lock.
//!
//! The client library acquires the lock and renews it. This module makes sure that the command never outlives the lock.
//! The command runs in its own process group, which this process supervises as a [`Job`]. A second process, the
//! [`Guard`], kills the group in time if this one is killed or stopped.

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
use self::job::{Job, JobEnd};
use crate::arguments::Target;
use crate::connection::client::for_keys;
use crate::keys::object::name::not_empty;
use crate::terminal::failure::Failure;
use crate::terminal::typed;

/// The grace period, which is the time between SIGTERM and SIGKILL, is the lock's TTL divided by this.
const GRACE_PERIODS_PER_TTL: u32 = 6;

/// The longest wait for a lock, which stands for `forever`.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

// The exit codes that a shell reports in these cases.
const EXIT_NOT_EXECUTABLE: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;
const EXIT_INTERRUPTED: u8 = 130;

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
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_wait)]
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

fn parse_wait(text: &str) -> Result<Duration, &'static str> {
    if rondo_text::is_word(text, "forever") {
        return Ok(CENTURY);
    }

    match rondo_text::duration_in(text, Duration::from_secs(1)) {
        Some(duration) => Ok(duration.min(CENTURY)),
        None => Err("expected a duration such as 90s, or forever"),
    }
}

pub(crate) async fn run(args: &LockArgs) -> Result<(), Failure> {
    let name = not_empty("name of the lock", &args.name)?;
    let grace = args.ttl / GRACE_PERIODS_PER_TTL;
    let guard = Guard::start(grace).map_err(|e| Failure::Failed(format!("the guard cannot be started: {e}")))?;

    let lock = for_keys(&args.target.endpoint)?.lock(name).bucket(not_empty("bucket", &args.bucket)?);
    let lock = lock.ttl(args.ttl).wait(args.wait).hold(args.hold.unwrap_or_default()).await?;

    let program = &args.command[0];
    let mut command = Command::new(program);
    command.args(&args.command[1..]);
    command.env("RONDO_FENCE", lock.fence().to_string());

    // `lock.until()` is the time until which the lock is certainly held. Each renewal moves it.
    let end = match Job::start(command, guard, lock.until(), grace) {
        Ok(job) => Ok(job.supervise(|| lock.until()).await),
        Err(error) => Err(start_failure(program, &error)),
    };

    let cause_if_lost = match lock.renewal_error() {
        Some(error) => error.to_string(),
        None => "it was not renewed in time".into(),
    };

    if matches!(end, Ok(JobEnd::Unkillable | JobEnd::LockLost)) {
        // Stop the renewals, and let the lock expire.
        lock.abandon();
    } else {
        // An error is ignored, because a lock that cannot be released expires.
        let _ = lock.release().await;
    }

    exit_like_job(end?, name, &cause_if_lost)
}

/// Turns the end of the job into the result of `rondo lock`. `cause` says why the lock `name` was lost, if it was.
fn exit_like_job(end: JobEnd, name: &str, cause: &str) -> Result<(), Failure> {
    match end {
        JobEnd::Exited(0) => Ok(()),
        JobEnd::Exited(code) => Err(Failure::OfProgram(code, String::new())),
        JobEnd::Interrupted(scope) => {
            // Die of SIGINT too, so that a shell script that runs `rondo lock` stops as the user expects of Ctrl-C.
            signals::raise_interrupt(scope);
            Err(Failure::OfProgram(EXIT_INTERRUPTED, String::new()))
        }
        JobEnd::LockLost => {
            Err(Failure::Unavailable(format!("the lock {name:?} was lost, so the command was terminated: {cause}")))
        }
        JobEnd::Unkillable => Err(Failure::Failed(format!(
            "one of the command's processes cannot be terminated, and is still running without the lock {name:?}"
        ))),
    }
}

fn start_failure(program: &OsString, error: &io::Error) -> Failure {
    let code = if error.kind() == ErrorKind::NotFound { EXIT_NOT_FOUND } else { EXIT_NOT_EXECUTABLE };
    Failure::OfProgram(code, format!("{}: {error}", program.display()))
}
