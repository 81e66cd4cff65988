//! The commands of `rondo` and their shared flags, as clap parses them.
//!
//! Most commands define their own flags next to their code. Clap turns the doc comments on all these types into the
//! text of `--help`, the man pages and the shell completions.

mod bucket;
mod server;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use rondo_client::Endpoint;

pub(crate) use self::bucket::BucketCommand;
pub(crate) use self::server::{ConfigCommand, ServerArgs};
use super::run::{follow::FollowArgs, lock::LockArgs, update::UpdateArgs};
use crate::bulk::backup::arguments::{BackupArgs, RestoreArgs};
use crate::bulk::load::arguments::LoadArgs;
use crate::catalogue::apply::ApplyArgs;
use crate::catalogue::defaults::DefaultsOptions;
use crate::catalogue::index::IndexCommand;
use crate::catalogue::token::TokenCommand;
use crate::connection::credentials;
use crate::connection::tls;
use crate::keys::add::AddArgs;
use crate::keys::batch::BatchArgs;
use crate::keys::ls::LsArgs;
use crate::keys::object::arguments::{DelArgs, GetArgs, PatchArgs, PutArgs, RenewArgs};
use crate::keys::transaction::TransactionArgs;
use crate::keys::watch::WatchArgs;
use crate::local::cert::CertArgs;
use crate::local::dev::arguments::DevArgs;
use crate::local::fork::ForkArgs;
use crate::local::secret::SecretCommand;
use crate::measure::bench::BenchArgs;
use crate::measure::check::CheckArgs;
use crate::operate::diag::DiagArgs;
use crate::operate::inspect::InspectArgs;
use crate::operate::log::LogArgs;
use crate::operate::members::arguments::{
    ChangeCommand, ChangeOptions, EventsArgs, PlanCommand, RecoverArgs, TransfersArgs,
};
use crate::operate::members::drain::DrainArgs;
use crate::operate::members::upgrade::UpgradeCommand;
use crate::operate::top::TopArgs;
use crate::terminal::completions::Shell;
use crate::terminal::failure::EXIT_CODES;
use crate::terminal::man::ManArgs;
use crate::terminal::output::Output;
use crate::terminal::typed;

/// A Dynamo-style replicated key-value store.
#[derive(Debug, Parser)]
#[command(name = "rondo", version, after_help = EXIT_CODES, propagate_version = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    pub(super) command: Command,
}

/// A command of `rondo`.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a node
    Server(ServerArgs),

    /// Run a local cluster, and kill, partition or add its nodes
    Dev(DevArgs),

    /// Show the cluster's health; exits with 4 unless it is healthy
    Status(StatusArgs),

    /// Show live request rates, latency, load and the busiest buckets
    Top(TopArgs),

    /// List the nodes of the cluster
    Members(Target),

    /// Show each node's share of the ring, or the replicas of a key
    Ring(RingArgs),

    #[command(flatten)]
    Change(ChangeCommand<ChangeOptions>),

    /// Replicate buckets to every region and use local quorums; asks first
    Spread(DefaultsOptions),

    /// Preview what a membership change would move, or whether a node can stop
    #[command(subcommand)]
    Plan(PlanCommand),

    /// Move clients off a node before you stop it; its data stays
    Drain(DrainArgs),

    /// Keep rollback to the previous release possible, or finish an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),

    /// Recover a cluster that has permanently lost a majority of its voters
    Recover(RecoverArgs),

    /// Turn copies of data directories into a separate cluster, such as for staging
    Fork(ForkArgs),

    /// Show the partitions that are moving between nodes
    Transfers(TransfersArgs),

    /// Show the cluster events that a node has recorded
    Events(EventsArgs),

    /// Show a node's hints: the writes it keeps for unavailable replicas
    Hints(Target),

    /// Show whether a node is in sync, and what anti-entropy has repaired
    Repair(RepairArgs),

    /// Print a value, byte for byte
    Get(GetArgs),

    /// Store a value from an argument, a file or stdin
    #[command(alias = "set")]
    Put(PutArgs),

    /// Change fields of a JSON document with a JSON Merge Patch or a JSON Patch
    Patch(PatchArgs),

    /// Delete a key
    Del(DelArgs),

    /// Increment a number and print the result
    Add(AddArgs),

    /// Set a new TTL on a value, counted from now
    Renew(RenewArgs),

    /// Run many reads and writes, given as JSON lines
    Batch(BatchArgs),

    /// Change or read several keys atomically, given as JSON lines
    Transaction(TransactionArgs),

    /// Pipe a value through a program and store the result, keeping metadata and TTL
    Update(UpdateArgs),

    /// Keep a file in sync with a key's value
    Follow(FollowArgs),

    /// Run a command while holding a distributed lock
    Lock(LockArgs),

    /// The second process of `rondo lock`
    #[command(hide = true)]
    Guard { grace_ms: u64 },

    /// List the keys in a bucket
    Ls(LsArgs),

    /// Stream the writes to a bucket as they happen
    Watch(WatchArgs),

    /// Import JSON, CSV, TSV, a dump, or an etcd, Consul or DynamoDB export
    Load(LoadArgs),

    /// Export a bucket as JSON lines that `rondo load` can import
    Dump(DumpArgs),

    /// Back up the cluster to a directory or an S3 bucket
    Backup(BackupArgs),

    /// Restore a backup, overwriting the current values of its keys
    ///
    /// With --disks, it restores from the data directories of lost members instead.
    Restore(RestoreArgs),

    /// Measure throughput, latency and CPU time per request
    Bench(BenchArgs),

    /// Check a recorded client history for linearizability
    Check(CheckArgs),

    /// List buckets, and show or change their properties
    #[command(subcommand)]
    Bucket(BucketCommand),

    /// List, add and drop secondary indexes
    #[command(subcommand)]
    Index(IndexCommand),

    /// Configure buckets and access tokens from a file
    Apply(ApplyArgs),

    /// Show or check a node's settings, or create a cluster secret
    #[command(subcommand)]
    Config(ConfigCommand),

    /// Create, list and revoke access tokens
    #[command(subcommand)]
    Token(TokenCommand),

    /// Create a private CA and TLS certificates for the nodes
    Cert(CertArgs),

    /// Rotate the cluster secret without a restart
    #[command(subcommand)]
    Secret(SecretCommand),

    /// In a pod: prepare the objects with this name for a change by Helm
    #[command(hide = true)]
    HelmHook {
        name: String,

        /// Whether the pods will use TLS among each other. Without it, they will accept both kinds of peers
        #[arg(long)]
        peer_tls: Option<bool>,

        /// The size that the volumes will have
        #[arg(long, env = "CHART_VOLUME_SIZE")]
        volume_size: Option<rondo_kubernetes::VolumeSize>,
    },

    /// Compare a key's versions and vector clocks on all replicas
    Inspect(InspectArgs),

    /// Show a node's recent log lines, or change its log level
    Log(LogArgs),

    /// Collect diagnostics from every node, without secrets, keys or values
    Diag(DiagArgs),

    /// Generate the man pages
    Man(ManArgs),

    /// Print a shell completion script
    Completions {
        /// The shell to print the script for
        shell: Shell,
    },
}

/// The cluster to talk to, and the output format.
#[derive(Clone, Debug, Args)]
pub(super) struct Target {
    /// Client addresses of nodes, separated by commas. `load`, `dump`, `backup`, `restore` and `bench` use all of
    /// them; other commands use the first reachable one
    #[arg(long, value_name = "URL", env = "RONDO_ENDPOINT", default_value = "http://127.0.0.1:7700")]
    #[arg(value_delimiter = ',')]
    pub(super) endpoint: Vec<Endpoint>,

    /// CA certificates to trust for https:// endpoints [default: the system's]
    #[arg(long, value_name = "FILE", env = "RONDO_CA_FILE", value_parser = tls::trust)]
    pub(super) ca_file: Option<PathBuf>,

    /// File with an access token, if the cluster requires one. You can set RONDO_TOKEN instead
    #[arg(long, value_name = "FILE", env = "RONDO_TOKEN_FILE", value_parser = credentials::token_file)]
    pub(super) token_file: Option<PathBuf>,

    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(super) output: Output,
}

/// `rondo status`.
#[derive(Clone, Debug, Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    pub(super) target: Target,

    /// Show staleness instead: the probability that a read with R=1 or R=2 sees a write of a given age
    #[arg(long, conflicts_with = "ready")]
    pub(super) staleness: bool,

    /// Show only whether the node accepts requests; exits with 4 if it does not
    #[arg(long)]
    pub(super) ready: bool,
}

/// `rondo repair`.
#[derive(Clone, Debug, Args)]
pub(super) struct RepairArgs {
    #[command(flatten)]
    pub(super) target: Target,

    /// Start comparing the node with all other nodes now, instead of within the next seconds
    #[arg(long)]
    pub(super) now: bool,

    /// Like --now, and also erase deleted values from the node's files and verify all its data
    #[arg(long)]
    pub(super) scrub: bool,
}

/// `rondo ring`.
#[derive(Clone, Debug, Args)]
pub(super) struct RingArgs {
    /// Show the replicas of this key
    pub(super) key: Option<String>,

    /// The key's bucket [default: default]
    #[arg(long)]
    pub(super) bucket: Option<String>,

    #[command(flatten)]
    pub(super) target: Target,
}

/// How `rondo load` and `rondo restore` write.
#[derive(Clone, Debug, Args)]
pub(super) struct BulkWrite {
    /// Replicas that must acknowledge a record [default: the bucket's]
    #[arg(long)]
    pub(super) w: Option<String>,

    /// Maximum number of requests in flight
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(super) concurrency: u16,

    /// How long to retry a record before the command fails, in seconds or as a duration such as 5m
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = typed::seconds)]
    pub(super) retry_for: Duration,
}

/// `rondo dump`.
#[derive(Clone, Debug, Args)]
pub(super) struct DumpArgs {
    /// The bucket
    pub(super) bucket: String,

    /// Dump only keys that begin with this text
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) prefix: String,

    /// Write to this file instead of stdout. Run the same command again to resume an interrupted dump
    #[arg(long)]
    pub(super) file: Option<PathBuf>,

    /// Replace an existing file once the new dump is complete
    #[arg(long, requires = "file")]
    pub(super) force: bool,

    /// Replicas that must respond for each key [default: the bucket's]
    #[arg(long)]
    pub(super) r: Option<String>,

    /// strict: only replicas count; sloppy: within a group, fallback nodes stand in for unreachable replicas
    #[arg(long, value_name = "KIND")]
    pub(super) quorum: Option<String>,

    #[command(flatten)]
    pub(super) target: Target,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_arguments_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        let refused = |line: &str| Arguments::try_parse_from(line.split(' ')).unwrap_err().exit_code();
        for line in [
            "rondo dev --exit",
            "rondo dev --nodes 0",
            "rondo put b/k v --if-none-match --if-match a-1",
            "rondo put b/k v --if-none-match=a-1",
            "rondo put b/k v --if-match=",
            "rondo put b/k v --meta owner",
            "rondo bucket set b",
            "rondo status --endpoint ftp://n1",
            "rondo load f --concurrency 0",
            "rondo load f --retry-for 0",
            "rondo dev --nodes 3 add",
            "rondo remove",
            "rondo weight n2 1001",
            "rondo plan leave n2 --wait",
            "rondo recover",
            "rondo get",
            "rondo backup",
            "rondo backup d --keep 0",
            "rondo backup verify d yesterday",
            "rondo restore d --as other",
            "rondo check",
            "rondo check f --steps-max 0",
            "rondo frobnicate",
        ] {
            assert_eq!(refused(line), 2, "{line}");
        }
    }

    #[test]
    fn several_endpoints_are_separated_by_commas() {
        let line = ["rondo", "status", "--endpoint", "http://a:1,b:2", "--output", "json"];
        let Command::Status(StatusArgs { target, .. }) = Arguments::try_parse_from(line).unwrap().command else {
            panic!("status")
        };
        assert_eq!((target.endpoint.len(), target.output), (2, Output::Json));
    }
}
