//! The flags that make `rondo ls` query a secondary index, which finds keys by the fields of their JSON values.

use clap::Args;
use rondo_client::Request;

#[derive(Clone, Debug, Args)]
pub(super) struct QueryArgs {
    /// Query this index of the bucket
    #[arg(long, value_name = "NAME", conflicts_with_all = ["after", "end", "delimiter", "watch_id"])]
    pub(super) index: Option<String>,

    /// Search only this group. Required if the index definition starts with the word group
    #[arg(long, value_name = "GROUP", requires = "index")]
    group: Option<String>,

    /// Match keys whose first indexed field equals this value. Repeat for the following fields
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true)]
    eq: Vec<String>,

    /// Match keys whose next indexed field, after the --eq fields, is greater than this value
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true, conflicts_with = "gte")]
    gt: Option<String>,

    /// Like --gt, but greater than or equal to this value
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true)]
    gte: Option<String>,

    /// Like --gt, but less than this value
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true, conflicts_with = "lte")]
    lt: Option<String>,

    /// Like --gt, but less than or equal to this value
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true)]
    lte: Option<String>,

    /// Parse the query values as JSON: 42 matches only the number, and '"42"' only the string
    #[arg(long, requires = "index")]
    typed: bool,

    /// List the keys that exceed an index limit, and that queries can therefore miss
    #[arg(long, requires = "index", conflicts_with_all = ["eq", "gt", "gte", "lt", "lte"])]
    pub(super) skipped: bool,
}

impl QueryArgs {
    /// Adds the query's parameters to the request for a listing.
    pub(super) fn add_to(&self, request: Request) -> Request {
        let mut request = request.query("index", self.index.as_deref()).query("group", self.group.as_deref());

        for value in &self.eq {
            request = request.query("eq", Some(value));
        }

        request
            .query("gt", self.gt.as_deref())
            .query("gte", self.gte.as_deref())
            .query("lt", self.lt.as_deref())
            .query("lte", self.lte.as_deref())
            .flag("typed", self.typed)
            .flag("skipped", self.skipped)
    }
}
