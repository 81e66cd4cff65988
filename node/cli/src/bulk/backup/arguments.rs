//! Arguments of `rondo backup` and `rondo restore`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use jiff::Timestamp;
use rondo_backup::{BackupName, Depth, Since};

use crate::arguments::{BulkWrite, Target};
use crate::bulk::ttl::NewTtl;
use crate::terminal::output::Output;

/// `rondo backup`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
    /// Folder for the backups, or s3://BUCKET/PREFIX. It holds many of them
    #[arg(required = true, value_name = "DIR")]
    pub(crate) folder: Option<String>,
    /// Copy only what an earlier backup does not have: its name, or latest
    #[arg(long, value_name = "EARLIER", value_parser = since)]
    pub(crate) since: Option<Since>,
    #[command(flatten)]
    pub(crate) check: Check,
    /// Encrypt keys, values and tokens to this public key of age. Can be repeated
    #[arg(long, value_name = "KEY")]
    pub(crate) encrypt_to: Vec<String>,
    /// Afterwards remove all but the last COUNT intact backups, and those that they build on
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) keep: Option<u16>,
    /// Let --keep also remove backups from before a `rondo recover`, which may have the only copies of lost keys
    #[arg(long, requires = "keep")]
    pub(crate) drop_before_recovery: bool,
    /// Go on in the place of a lost cluster, after its restore. Needed once: that cluster's backups are then refused here
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Exit with 7 instead of only warning if the backup is not consistent. It is stored in either case
    #[arg(long)]
    pub(crate) hold_transactions: bool,
    /// Copy at most this many MiB per second [default: half of what is possible]. Nodes also slow the backup down while
    /// clients have to wait
    #[arg(long, value_name = "MIB", value_parser = crate::terminal::typed::mebibytes)]
    pub(crate) rate: Option<u32>,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// How closely existing backups are checked.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Check {
    /// Do not read the files of existing backups, but only compare their sizes
    #[arg(long)]
    quick: bool,
}

impl Check {
    pub(super) fn depth(self) -> Depth {
        if self.quick { Depth::Sizes } else { Depth::Content }
    }
}

/// A command that needs no cluster.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List the backups in a folder, and check which are intact and consistent
    Ls(LsArgs),
    /// Read backups and check every file
    Verify(VerifyArgs),
}

/// `rondo backup ls`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LsArgs {
    /// Folder of the backups, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    pub(crate) folder: String,
    #[command(flatten)]
    pub(crate) check: Check,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// `rondo backup verify`.
#[derive(Clone, Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Folder of the backups, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    pub(crate) folder: String,
    /// Check only this backup, and those that it builds on
    pub(crate) name: Option<BackupName>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// `rondo restore`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("one_bucket").multiple(true)))]
pub(crate) struct RestoreArgs {
    /// Folder of the backups, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR", required_unless_present = "disks")]
    pub(crate) folder: Option<String>,
    /// Name of the backup [default: the last complete one, or the last one before --undo-from]
    pub(crate) name: Option<BackupName>,
    /// Take the last backup that was complete at this time: 2026-12-22T17:05Z, 2026-12-22T18:05+01:00 or "2h ago"
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, Timestamp::now()), conflicts_with = "name")]
    pub(crate) at: Option<Timestamp>,
    /// Restore only this key: BUCKET/KEY, or KEY with --bucket
    #[arg(long, conflicts_with = "prefix", group = "one_bucket")]
    pub(crate) key: Option<String>,
    /// Restore only this bucket
    #[arg(long, group = "one_bucket")]
    pub(crate) bucket: Option<String>,
    /// Restore only keys that begin with this text
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Restore the bucket under another name
    #[arg(long = "as", value_name = "OTHER", requires = "one_bucket")]
    pub(crate) other: Option<String>,
    /// In place of a backup, read the data directories of members that were given up, or their folders left-…. Name all of
    /// them at once. No newer value is replaced
    #[arg(long, value_name = "DIR", num_args = 1..)]
    #[arg(conflicts_with_all = ["folder", "at", "tokens", "identity", "overwrite_registers"])]
    pub(crate) disks: Vec<PathBuf>,
    /// Write only the keys that have no value now, whenever they were deleted. With --undo-from or --disks: also write the
    /// keys of which the cluster has no trace
    #[arg(long)]
    pub(crate) missing: bool,
    /// Write only the keys whose last write or delete in the cluster lies between this time and --undo-until
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, Timestamp::now()))]
    #[arg(requires = "undo_until", conflicts_with_all = ["disks", "other"])]
    pub(crate) undo_from: Option<Timestamp>,
    /// The end of the window of --undo-from: a time, "5m ago" or now
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, Timestamp::now()), requires = "undo_from")]
    pub(crate) undo_until: Option<Timestamp>,
    /// Give every restored value this TTL, such as 30d or none, in place of its saved expiry. Expired values come back too
    #[arg(long, value_name = "DURATION", requires = "one_bucket")]
    pub(crate) ttl: Option<NewTtl>,
    /// With --disks: only keys that were last written after this time
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time(text, Timestamp::now()), conflicts_with = "folder")]
    pub(crate) written_after: Option<Timestamp>,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// With --dry-run: list the keys that differ, with both values. --output json prints one line for each
    #[arg(long, requires = "dry_run")]
    pub(crate) diff: bool,
    /// Also write into linearizable buckets that hold keys. This sets their counters and locks back. A bucket that has lost
    /// keys takes requests again
    #[arg(long)]
    pub(crate) overwrite_registers: bool,
    /// Restore what is intact of a damaged backup, and say what lacks
    #[arg(long)]
    pub(crate) skip_damaged: bool,
    /// Also restore the access tokens, even those that were revoked since
    #[arg(long)]
    pub(crate) tokens: bool,
    /// File with the private key of an encrypted backup, as age-keygen writes it
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) write: BulkWrite,
    #[command(flatten)]
    pub(crate) target: Target,
}

fn since(text: &str) -> Result<Since, String> {
    if rondo_text::is_word(text, "latest") {
        return Ok(Since::Latest);
    }
    text.parse().map(Since::Named).map_err(|why| format!("{why}, or latest"))
}

/// Reads a time. Without a zone it is refused, because a guess could choose a backup from after an accident.
fn time(text: &str, now: Timestamp) -> Result<Timestamp, &'static str> {
    let text = rondo_text::trim(text).to_ascii_lowercase();
    let time = match text.strip_suffix("ago") {
        _ if text == "now" => Some(now),
        Some(duration) => rondo_text::duration(duration).and_then(|duration| now.checked_sub(duration).ok()),
        None => text.replace(" utc", "z").replace(" +", "+").replace(" -", "-").parse().ok(),
    };
    time.ok_or("a time with its zone is needed, such as 2026-12-22T17:05Z or 2026-12-22T18:05+01:00, or \"2h ago\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_zone_or_counts_back_from_now() {
        let [then, now] = ["2026-12-22T17:05:00Z", "2026-12-22T18:35:00Z"].map(|text| text.parse().unwrap());
        for text in ["2026-12-22T17:05Z", "2026-12-22 18:05:00 +0100", " 2026-12-22 17:05 UTC", "1h30m ago"] {
            assert_eq!(time(text, now), Ok(then), "{text}");
        }
        assert_eq!(time("Now", now), Ok(now));
        for text in ["", "2026", "2026-12-22", "2026-12-22 17:05", "long ago"] {
            assert!(time(text, now).is_err(), "{text}");
        }
    }
}
