//! The subcommands of `rondo bucket`, which `catalogue/bucket.rs` runs. The doc comments are the text of `--help`.

use clap::Subcommand;

use super::Target;
use crate::catalogue::bucket::accept_loss::AcceptLossArgs;
use crate::catalogue::bucket::convert::ConvertArgs;
use crate::catalogue::bucket::drop::DropArgs;
use crate::catalogue::defaults::DefaultsOptions;
use crate::operate::members::arguments::SpaceOption;

/// `rondo bucket`.
#[derive(Debug, Subcommand)]
pub(crate) enum BucketCommand {
    /// List the buckets with their key counts and sizes
    Ls(Target),

    /// Show the properties of a bucket
    Get {
        /// The bucket's name
        bucket: String,

        #[command(flatten)]
        target: Target,
    },

    /// Set properties of a bucket
    Set {
        /// The bucket's name
        bucket: String,

        /// PROPERTY=VALUE, such as n=3 or blind_put=sibling. `indexes` takes a JSON object, which replaces all existing indexes
        #[arg(required = true, value_name = "PROPERTY=VALUE")]
        properties: Vec<String>,

        #[command(flatten)]
        space: SpaceOption,

        #[command(flatten)]
        target: Target,
    },

    /// Reset the properties of a bucket to the cluster's defaults
    Reset {
        /// The bucket's name
        bucket: String,

        #[command(flatten)]
        space: SpaceOption,

        #[command(flatten)]
        target: Target,
    },

    /// Show or change the default replication factor (N), R, W and other defaults
    Defaults {
        /// Any of n=…, r=…, w=…, strict=… and compatibility=…
        #[arg(value_name = "PROPERTY=VALUE")]
        properties: Vec<String>,

        #[command(flatten)]
        options: DefaultsOptions,
    },

    /// Change the kind of a bucket that has keys, or the N of a linearizable bucket. The bucket pauses meanwhile
    Convert(ConvertArgs),

    /// Delete all keys in a bucket. Its properties stay; `rondo bucket reset` resets them
    Drop(DropArgs),

    /// Reopen a linearizable bucket after `rondo recover`, accepting that some of its keys are lost
    AcceptLoss(AcceptLossArgs),
}
