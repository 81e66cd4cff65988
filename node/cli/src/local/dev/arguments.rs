//! Arguments of `rondo dev`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ports::NODES_MAX;

/// `rondo dev`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevArgs {
    #[command(subcommand)]
    pub(crate) command: Option<DevCommand>,
    /// Number of nodes [default: those in --data-dir, otherwise 3]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)))]
    pub(crate) nodes: Option<u8>,
    /// Directory for data and logs [default: a temporary directory, removed at the end]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) base: BasePort,
    /// Run a demo with real requests: kill a node, keep reading and writing, and restart it
    #[arg(long)]
    pub(crate) demo: bool,
    /// Exit after the demo
    #[arg(long, requires = "demo")]
    pub(crate) exit: bool,
}

/// The ports of a local cluster. They also tell several local clusters apart.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BasePort {
    /// Client port of the first node. Its peer port is one higher, and the ports of each further node are ten higher
    #[arg(long = "base-port", value_name = "BASE_PORT", default_value_t = 7700)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: u16,
}

/// A change of the local cluster that another `rondo dev` runs.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Add a node to the running cluster
    Add(BasePort),
    /// Let a node hand over its data and leave the running cluster
    Remove {
        /// Name of the node, such as n2
        name: String,
        #[command(flatten)]
        base: BasePort,
    },
}
