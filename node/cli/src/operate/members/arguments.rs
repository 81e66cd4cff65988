//! The arguments of the commands that change the membership, and of `rondo plan`, `transfers` and `events`.

use clap::{Args, Subcommand};
use rondo_client::Request;

use super::regions::RegionSlots;
use crate::arguments::Target;

/// A change of the members. `O` has the options of the command: `rondo plan` has fewer than the commands themselves.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ChangeCommand<O: Args> {
    /// Hand off a member's data and remove it from the cluster. Its process then exits
    Leave {
        /// Member name or id [default: the node you connect to]
        member: Option<String>,

        #[command(flatten)]
        options: O,
    },

    /// Cancel the departure of a member that is leaving
    Stay {
        /// Member name or id
        member: String,

        #[command(flatten)]
        options: O,
    },

    /// Remove a member that is down, and abandon its data. The other members rebuild its share from their replicas
    Remove {
        /// Member name or id
        member: String,

        #[command(flatten)]
        options: O,
    },

    /// Replace a member that is down with a new member that has already joined
    Replace {
        /// Name or id of the member that is down
        lost: String,

        /// Name or id of the new member
        new: String,

        #[command(flatten)]
        options: O,
    },

    /// Change a member's weight, which sets its share of the data
    Weight {
        /// Member name or id
        member: String,

        /// The new weight. A member of weight 2 gets twice the data of a member of weight 1
        #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
        weight: u32,

        #[command(flatten)]
        options: O,
    },

    /// Change the zone (failure domain) of a member
    Zone {
        /// Member name or id
        member: String,

        /// The new zone
        zone: String,

        #[command(flatten)]
        options: O,
    },

    /// Show the regions, or set the number of replicas per region
    ///
    /// A bucket uses the first N of these replica slots
    Regions {
        /// All regions in order, such as eu=3 us=3. A region set to 0 hands off its data
        #[arg(value_name = "REGION=PLACES")]
        regions: Vec<RegionSlots>,

        #[command(flatten)]
        options: O,
    },
}

/// `rondo plan`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum PlanCommand {
    /// Add a new node
    Join {
        /// Name of the new node
        name: String,

        /// Region of the new node [default: the region of the node you connect to]
        #[arg(long)]
        region: Option<String>,

        /// Zone of the new node [default: the zone of the node you connect to]
        #[arg(long)]
        zone: Option<String>,

        /// Weight of the new node
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        weight: u32,

        #[command(flatten)]
        target: Target,
    },

    /// Check whether a member can stop now; exits with code 6 if it must wait
    Drain {
        /// Member name or id [default: the node you connect to]
        member: Option<String>,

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

    /// Show progress and wait until the change is complete
    #[arg(long)]
    pub(crate) wait: bool,

    #[command(flatten)]
    pub(crate) space: SpaceOption,
}

/// The option of every command that moves data.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct SpaceOption {
    /// Start even if the data does not fit on the disks. A move then stalls until there is space. A conversion stalls or is undone
    #[arg(long)]
    ignore_space: bool,
}

impl SpaceOption {
    /// Adds the option to a request that has no query string yet. Earlier releases reject the parameter, so it is sent
    /// only if it is set.
    pub(crate) fn applied_to(self, mut request: Request) -> Request {
        if self.ignore_space {
            request.path.push_str("?ignore_space=true");
        }
        request
    }
}

/// `rondo recover`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Comma-separated names or ids of the permanently lost members, or names of whole regions
    #[arg(long, value_name = "MEMBER,…", value_delimiter = ',', required = true)]
    pub(crate) lost: Vec<String>,

    /// Do not ask for confirmation. By default, the command first shows what would be lost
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

    /// Show progress and wait until all transfers have finished and no member is joining or leaving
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
