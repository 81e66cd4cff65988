//! Arguments of `rondo dev`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::ports::NODES_MAX;
use super::regions::{Names, delay};

/// `rondo dev`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevArgs {
    #[command(subcommand)]
    pub(crate) command: Option<DevCommand>,
    /// Number of nodes [default: those in --data-dir, otherwise 3, or 3 for each region]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)))]
    pub(crate) nodes: Option<u8>,
    /// Deal the nodes to these regions in turn, such as eu,us [default: those in --data-dir, otherwise none]
    #[arg(long, value_name = "NAMES")]
    pub(crate) regions: Option<Names>,
    /// Round trip between two regions, up to 300ms [default: 150ms]
    #[arg(long, value_name = "DURATION", value_parser = delay)]
    pub(crate) delay: Option<Duration>,
    /// Directory for data and logs [default: a temporary directory, removed at the end]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) base: BasePort,
    /// Run a demo with real requests: kill a node, keep reading and writing, and restart it. With regions: cut their link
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
    /// Start a node again that has exited, for example because you have killed it
    Start {
        /// Name of the node, such as n2
        name: String,
        #[command(flatten)]
        base: BasePort,
    },
    /// Cut a region of the running cluster off from the others
    Cut {
        /// Name of the region
        region: String,
        #[command(flatten)]
        base: BasePort,
    },
    /// End all cuts
    Heal(BasePort),
}
