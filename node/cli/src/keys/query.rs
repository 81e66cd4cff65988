//! The flags that make `rondo ls` a query: it then finds keys by fields of their JSON values.

use clap::Args;
use rondo_client::Request;

#[derive(Clone, Debug, Args)]
pub(super) struct QueryArgs {
    /// Find keys by the fields of this index of the bucket
    #[arg(long, value_name = "NAME", conflicts_with_all = ["after", "end", "delimiter", "watch_id"])]
    pub(super) index: Option<String>,
    /// Find only keys of this group. An index that begins with the word group needs it
    #[arg(long, value_name = "GROUP", requires = "index")]
    group: Option<String>,
    /// The first field equals this. Repeat it for the following fields
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true)]
    eq: Vec<String>,
    /// The field after those of --eq is greater than this
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true, conflicts_with = "gte")]
    gt: Option<String>,
    /// That field is at least this
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true)]
    gte: Option<String>,
    /// That field is less than this
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true, conflicts_with = "lte")]
    lt: Option<String>,
    /// That field is at most this
    #[arg(long, value_name = "VALUE", requires = "index", allow_negative_numbers = true)]
    lte: Option<String>,
    /// Read these values as JSON: 42 finds only the number, and '"42"' only the text
    #[arg(long, requires = "index")]
    typed: bool,
    /// List the keys that exceed a limit of the index, which a query can miss
    #[arg(long, requires = "index", conflicts_with_all = ["eq", "gt", "gte", "lt", "lte"])]
    pub(super) skipped: bool,
}

impl QueryArgs {
    pub(super) fn add_to(&self, request: Request) -> Request {
        let request = request.query("index", self.index.as_deref()).query("group", self.group.as_deref());
        let request = self.eq.iter().fold(request, |request, value| request.query("eq", Some(value)));
        let bounds = [("gt", &self.gt), ("gte", &self.gte), ("lt", &self.lt), ("lte", &self.lte)];
        let request = bounds.into_iter().fold(request, |request, (name, value)| request.query(name, value.as_deref()));
        request.flag("typed", self.typed).flag("skipped", self.skipped)
    }
}
