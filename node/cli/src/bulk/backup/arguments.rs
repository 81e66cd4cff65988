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

    /// Backup directory, or s3://BUCKET/PREFIX. It can hold many backups
    #[arg(required = true, value_name = "DIR")]
    pub(crate) folder: Option<String>,

    /// Make an incremental backup based on an earlier backup: give its name, or latest
    #[arg(long, value_name = "EARLIER", value_parser = parse_since)]
    pub(crate) since: Option<Since>,

    #[command(flatten)]
    pub(crate) check: Check,

    /// Encrypt keys, values and tokens to this age public key. Can be repeated
    #[arg(long, value_name = "KEY")]
    pub(crate) encrypt_to: Vec<String>,

    /// Afterwards, remove all but the last COUNT intact backups and the backups they build on
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) keep: Option<u16>,

    /// Let --keep also remove backups made before a `rondo recover`. They may hold the only copies of lost keys
    #[arg(long, requires = "keep")]
    pub(crate) drop_before_recovery: bool,

    /// Take over the backup location of a lost cluster after restoring its data. Needed only once; the old cluster can
    /// then no longer back up to it
    #[arg(long)]
    pub(crate) take_over: bool,

    /// If the backup is not consistent, exit with code 7 instead of just warning. The backup is stored either way
    #[arg(long)]
    pub(crate) hold_transactions: bool,

    /// Maximum copy rate in MiB per second [default: half the achievable rate]. Nodes also throttle the backup while
    /// client requests are waiting
    #[arg(long, value_name = "MIB", value_parser = crate::terminal::typed::mebibytes)]
    pub(crate) rate: Option<u32>,

    #[command(flatten)]
    pub(crate) target: Target,
}

/// How closely existing backups are checked.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Check {
    /// Check only the file sizes of existing backups instead of reading the files
    #[arg(long)]
    quick: bool,
}

impl Check {
    /// How thoroughly the verifier checks each file.
    pub(super) fn depth(self) -> Depth {
        if self.quick { Depth::Sizes } else { Depth::Content }
    }
}

/// A command that needs no cluster.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List the backups in a directory, and check which are intact and consistent
    Ls(LsArgs),

    /// Read backups and check every file
    Verify(VerifyArgs),
}

/// `rondo backup ls`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LsArgs {
    /// Backup directory, or s3://BUCKET/PREFIX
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
    /// Backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    pub(crate) folder: String,

    /// Check only this backup and the backups it builds on
    pub(crate) name: Option<BackupName>,

    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// `rondo restore`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("one_bucket").multiple(true)))]
pub(crate) struct RestoreArgs {
    /// Backup directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR", required_unless_present = "disks")]
    pub(crate) folder: Option<String>,

    /// Backup name [default: the latest complete backup, or the latest before --undo-from]
    pub(crate) name: Option<BackupName>,

    /// Use the latest backup that was complete at this time: 2026-12-22T17:05Z, 2026-12-22T18:05+01:00 or "2h ago"
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "name")]
    pub(crate) at: Option<Timestamp>,

    /// Restore only this key: BUCKET/KEY, or KEY with --bucket
    #[arg(long, conflicts_with = "prefix", group = "one_bucket")]
    pub(crate) key: Option<String>,

    /// Restore only this bucket
    #[arg(long, group = "one_bucket")]
    pub(crate) bucket: Option<String>,

    /// Restore only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,

    /// Restore the bucket under another name
    #[arg(long = "as", value_name = "OTHER", requires = "one_bucket")]
    pub(crate) other: Option<String>,

    /// Restore from the data directories of removed members, or their left-… directories, instead of a backup. List all
    /// of them in one command. Newer values are never replaced
    #[arg(long, value_name = "DIR", num_args = 1..)]
    #[arg(conflicts_with_all = ["folder", "at", "tokens", "identity", "overwrite_registers"])]
    pub(crate) disks: Vec<PathBuf>,

    /// Write only keys that currently have no value, regardless of when they were deleted. With --undo-from or --disks,
    /// also write keys that the cluster has no trace of
    #[arg(long)]
    pub(crate) missing: bool,

    /// Write only keys that were last written or deleted in the cluster between this time and --undo-until
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    #[arg(requires = "undo_until", conflicts_with_all = ["disks", "other"])]
    pub(crate) undo_from: Option<Timestamp>,

    /// End of the --undo-from window: a time, "5m ago" or now
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "undo_from")]
    pub(crate) undo_until: Option<Timestamp>,

    /// Give every restored value this TTL, such as 30d or none, instead of its saved expiry. Expired values are then
    /// restored too
    #[arg(long, value_name = "DURATION", requires = "one_bucket")]
    pub(crate) ttl: Option<NewTtl>,

    /// With --disks, restore only keys that were last written after this time
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "folder")]
    pub(crate) written_after: Option<Timestamp>,

    /// Print the plan without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// With --dry-run, list the keys that differ and both of their values. --output json prints one line per key
    #[arg(long, requires = "dry_run")]
    pub(crate) diff: bool,

    /// Also write to linearizable buckets that are not empty. This rolls back their counters and locks. A bucket that
    /// has lost keys accepts requests again
    #[arg(long)]
    pub(crate) overwrite_registers: bool,

    /// Restore the intact parts of a damaged backup, and report what is missing
    #[arg(long)]
    pub(crate) skip_damaged: bool,

    /// Also restore the access tokens, including any that have since been revoked
    #[arg(long)]
    pub(crate) tokens: bool,

    /// File with the private key for an encrypted backup, as written by age-keygen
    #[arg(long, value_name = "FILE")]
    pub(crate) identity: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) write: BulkWrite,

    #[command(flatten)]
    pub(crate) target: Target,
}

fn parse_since(text: &str) -> Result<Since, String> {
    if rondo_text::is_word(text, "latest") {
        return Ok(Since::Latest);
    }

    text.parse().map(Since::Named).map_err(|why| format!("{why}, or latest"))
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    parse_time_at(text, Timestamp::now())
}

/// Parses `now`, a duration followed by `ago`, or a time with a time zone.
///
/// A time without a zone is rejected, because a wrong guess could choose a backup from after the accident.
fn parse_time_at(text: &str, now: Timestamp) -> Result<Timestamp, &'static str> {
    const EXPECTED: &str =
        "expected a time with a time zone, such as 2026-12-22T17:05Z or 2026-12-22T18:05+01:00, or \"2h ago\"";

    let text = rondo_text::trim(text).to_ascii_lowercase();
    if text == "now" {
        return Ok(now);
    }

    if let Some(duration) = text.strip_suffix("ago") {
        let duration = rondo_text::duration(duration).ok_or(EXPECTED)?;
        return now.checked_sub(duration).map_err(|_| EXPECTED);
    }

    // The parser accepts neither "UTC" nor a space before the offset.
    let normalized = text.replace(" utc", "z").replace(" +", "+").replace(" -", "-");
    normalized.parse().map_err(|_| EXPECTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_zone_or_counts_back_from_now() {
        let [then, now] = ["2026-12-22T17:05:00Z", "2026-12-22T18:35:00Z"].map(|text| text.parse().unwrap());
        for text in ["2026-12-22T17:05Z", "2026-12-22 18:05:00 +0100", " 2026-12-22 17:05 UTC", "1h30m ago"] {
            assert_eq!(parse_time_at(text, now), Ok(then), "{text}");
        }
        assert_eq!(parse_time_at("Now", now), Ok(now));
        for text in ["", "2026", "2026-12-22", "2026-12-22 17:05", "long ago"] {
            assert!(parse_time_at(text, now).is_err(), "{text}");
        }
    }
}
