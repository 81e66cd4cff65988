//! The arguments of `rondo dev` and its subcommands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::ports::NODES_MAX;
use super::regions::{RegionNames, parse_delay};

/// `rondo dev`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevArgs {
    #[command(subcommand)]
    pub(crate) command: Option<DevCommand>,

    /// Number of nodes [default: those in --data-dir, otherwise 3, or 3 for each region]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=i64::from(NODES_MAX)))]
    pub(crate) nodes: Option<u8>,

    /// Distribute the nodes over these regions, such as eu,us [default: those in --data-dir, otherwise none]
    #[arg(long, value_name = "NAMES")]
    pub(crate) regions: Option<RegionNames>,

    /// Round-trip time between two regions, up to 300ms [default: 150ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_delay)]
    pub(crate) delay: Option<Duration>,

    /// Connect the nodes directly instead of through a relay. This is faster, for benchmarks, but `rondo dev cut` does not work
    #[arg(long)]
    pub(crate) direct: bool,

    /// Directory for data and logs [default: a temporary directory, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) base: BasePort,

    /// Run a demo with real requests: kill a node, keep reading and writing, and restart it. With --regions, it cuts the link between them instead
    #[arg(long)]
    pub(crate) demo: bool,

    /// Exit after the demo
    #[arg(long, requires = "demo")]
    pub(crate) exit: bool,
}

/// The ports of a local cluster. They also tell several local clusters apart.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BasePort {
    /// Client port of the first node. Its peer port is one higher, and the ports of each additional node are ten higher
    #[arg(long = "base-port", value_name = "BASE_PORT", default_value_t = 7700)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: u16,
}

/// A change of the local cluster that another `rondo dev` runs.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Add a node to the running cluster
    Add(BasePort),

    /// Remove a node from the running cluster, after it has handed over its data
    Remove {
        /// Name of the node, such as n2
        name: String,

        #[command(flatten)]
        base: BasePort,
    },

    /// Kill a node with SIGKILL, as in a crash. Its data stays
    Kill {
        /// Name of the node, such as n2
        name: String,

        #[command(flatten)]
        base: BasePort,
    },

    /// Restart a node that was killed or has exited
    Start {
        /// Name of the node, such as n2
        name: String,

        #[command(flatten)]
        base: BasePort,
    },

    /// Create a network partition: cut nodes or regions off from the rest of the cluster. Clients can still reach them
    Cut {
        /// Nodes or regions, such as n2 or eu. Those that are named together can still reach each other
        #[arg(required = true, value_name = "NAME", value_delimiter = ',')]
        names: Vec<String>,

        #[command(flatten)]
        base: BasePort,
    },

    /// Restore all links that were cut
    Heal(BasePort),
}
