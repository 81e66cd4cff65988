//! Arguments of `rondo backup` and `rondo restore`.

use clap::{Args, Subcommand};
use rondo_backup::BackupName;

use crate::arguments::{BulkWrite, Target};
use crate::output::Output;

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
    #[arg(long, value_name = "EARLIER")]
    pub(crate) since: Option<String>,
    /// Afterwards remove all but the last COUNT backups, and those that they build on
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) keep: Option<u16>,
    /// Copy at most this many MiB per second [default: half of what is possible]. Nodes also slow the backup down while
    /// clients have to wait
    #[arg(long, value_name = "MIB", value_parser = crate::typed::mebibytes)]
    pub(crate) rate: Option<u32>,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// A command that needs no cluster.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List the backups in a folder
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
pub(crate) struct RestoreArgs {
    /// Folder of the backups, or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR")]
    pub(crate) folder: String,
    /// Name of the backup [default: the last complete one]
    pub(crate) name: Option<BackupName>,
    /// Restore only this bucket
    #[arg(long)]
    pub(crate) bucket: Option<String>,
    /// Restore only keys that begin with this text
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Restore the bucket under another name
    #[arg(long = "as", value_name = "OTHER", requires = "bucket")]
    pub(crate) other: Option<String>,
    #[command(flatten)]
    pub(crate) write: BulkWrite,
    #[command(flatten)]
    pub(crate) target: Target,
}
