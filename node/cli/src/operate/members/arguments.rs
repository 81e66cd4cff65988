//! Arguments of the commands that change the members.

use clap::{Args, Subcommand};

use super::regions::RegionPlaces;
use crate::arguments::Target;

/// A change of the members. `O` has the options of the command: `rondo plan` has fewer than the commands themselves.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ChangeCommand<O: Args> {
    /// Let a member hand over its data and leave the cluster. Its process then ends
    Leave {
        /// Name or id of the member [default: the node that answers]
        member: Option<String>,
        #[command(flatten)]
        options: O,
    },
    /// Keep a member that is leaving
    Stay {
        /// Name or id of the member
        member: String,
        #[command(flatten)]
        options: O,
    },
    /// Give up a member that is down, with its data. The others restore its share from their copies
    Remove {
        /// Name or id of the member
        member: String,
        #[command(flatten)]
        options: O,
    },
    /// Give up a member that is down, after a new one has joined in its place
    Replace {
        /// Name or id of the member that is down
        lost: String,
        /// Name or id of the new member
        new: String,
        #[command(flatten)]
        options: O,
    },
    /// Change a member's share of the data relative to the others
    Weight {
        /// Name or id of the member
        member: String,
        /// The new weight. A member of weight 2 gets twice the data of a member of weight 1
        #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
        weight: u32,
        #[command(flatten)]
        options: O,
    },
    /// Change the zone (failure domain) of a member
    Zone {
        /// Name or id of the member
        member: String,
        /// The new zone
        zone: String,
        #[command(flatten)]
        options: O,
    },
    /// Show the regions, or set how many owners of a key each has. A bucket has the first N of these places
    Regions {
        /// All regions in order, such as eu=3 us=3. A region with 0 places hands over its data
        #[arg(value_name = "REGION=PLACES")]
        regions: Vec<RegionPlaces>,
        #[command(flatten)]
        options: O,
    },
}

/// `rondo plan`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum PlanCommand {
    /// Let a new node join
    Join {
        /// Name of the new node
        name: String,
        /// Its region [default: that of the node that answers]
        #[arg(long)]
        region: Option<String>,
        /// Its zone [default: that of the node that answers]
        #[arg(long)]
        zone: Option<String>,
        /// Its weight
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        weight: u32,
        #[command(flatten)]
        target: Target,
    },
    #[command(flatten)]
    Change(ChangeCommand<Target>),
}

/// Options of a command that changes the members.
#[derive(Clone, Debug, Args)]
pub(crate) struct ChangeOptions {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Show the progress, and wait until the change is complete
    #[arg(long)]
    pub(crate) wait: bool,
}

/// `rondo recover`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Names or ids of the members that are lost for good, or names of whole regions, separated by commas
    #[arg(long, value_name = "MEMBER,…", value_delimiter = ',', required = true)]
    pub(crate) lost: Vec<String>,
    /// Continue without them at once. Otherwise the command shows what would be lost, and asks
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// `rondo transfers`.
#[derive(Clone, Debug, Args)]
pub(crate) struct TransfersArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Show the progress, and wait until nothing moves and no member joins or leaves
    #[arg(long)]
    pub(crate) wait: bool,
}

/// `rondo events`.
#[derive(Clone, Debug, Args)]
pub(crate) struct EventsArgs {
    /// Number of events to show
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pub(crate) limit: u16,
    #[command(flatten)]
    pub(crate) target: Target,
}
