//! `rondo transaction`: runs several operations atomically with `POST /v1/transaction`, and prints the result of each.
//!
//! The input and the output have the same format as for `rondo batch`.

use std::path::PathBuf;

use clap::Args;

use crate::arguments::Target;
use crate::connection::client::for_batches;
use crate::keys::batch;
use crate::keys::idempotency::Idempotency;
use crate::terminal::failure::{EXIT_CODES, Failure};

/// `rondo transaction`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct TransactionArgs {
    /// File with up to 100 lines such as {"op":"add","bucket":"accounts","key":"ann","add":-30,"min":0}, or "-" for
    /// stdin
    #[arg(default_value = "-")]
    file: PathBuf,

    #[command(flatten)]
    idempotency: Idempotency,

    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: &TransactionArgs) -> Result<(), Failure> {
    let (framing, lines) = batch::read_lines(&args.file)?;

    let client = for_batches(&args.target.endpoint)?;
    let results = client.transaction_raw(args.idempotency.key(), lines).await.map_err(Failure::of_write)?;

    batch::print_results(framing, &results)
}
