//! Lists or counts the keys of a bucket, a page at a time, for `Client::list`.
//!
//! Each page ends with a cursor, from which any node can serve the next page. `query.rs` adds the options that make a
//! listing a *query* on a secondary index, and `dump.rs` reads a listing with its values.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{TryStreamExt, stream};
use rondo_api::listing::Count;
use rondo_ring::KeyGroup;

use crate::{Client, Item, Items, Page, Request, Result, encoded};

/// The most keys in one page.
const PAGE_KEYS: u64 = 1_000;

/// The most keys that one request counts, so that it ends well within a timeout. A further request continues the count.
const COUNTED_KEYS: u64 = 10_000;

/// A listing. Its methods set options, and [`keys`](Self::keys) or [`pages`](Self::pages) reads it.
#[derive(Clone, Debug)]
#[must_use = "a listing does nothing until it is read"]
pub struct Listing {
    pub(super) client: Client,
    pub(super) bucket: String,

    /// The request with the parameters that all pages share.
    pub(super) request: Request,

    pub(super) after: Option<String>,
    pub(super) limit: u64,
    pub(super) is_reverse: bool,
    pub(super) is_query: bool,
}

/// A key, or a *folder*: the common prefix of several keys in a listing with a `delimiter`.
#[derive(Clone, Debug)]
pub enum Listed {
    /// A key, with its ETag and size.
    Key(Item<'static>),

    /// The name of a folder, up to and including its delimiter.
    Folder(String),
}

/// The result of [`Listing::count`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counted {
    /// The number of keys and folders, up to the listing's limit.
    pub hits: u64,

    /// The number of keys that a query may have missed because they exceed a limit of its index.
    pub skipped: usize,
}

impl Listed {
    /// Returns the key, or the name of the folder.
    pub fn name(&self) -> &str {
        match self {
            Self::Key(item) => &item.key,
            Self::Folder(name) => name,
        }
    }
}

impl Client {
    /// Lists the keys of a bucket that begin with `prefix`, in byte order. [`Listing::index`] finds keys by their
    /// fields instead.
    ///
    /// In a grouped bucket, a prefix such as `room42/` asks only the replicas of that group.
    pub fn list(&self, bucket: &str, prefix: &str) -> Listing {
        let request = Request::get(format!("/v1/kv/{}", encoded(bucket))).query("prefix", Some(prefix));
        let request = request.routed_to_group(KeyGroup::of_prefix(bucket, prefix));

        Listing {
            client: self.clone(),
            bucket: bucket.to_owned(),
            request,
            after: None,
            limit: u64::MAX,
            is_reverse: false,
            is_query: false,
        }
    }
}

impl Listing {
    /// Groups keys into folders. Keys that are equal up to the first occurrence of `text` after the prefix are listed
    /// as one folder.
    pub fn delimiter(self, text: &str) -> Self {
        self.with_parameter("delimiter", text)
    }

    /// Begins after this key.
    pub fn after(self, key: &str) -> Self {
        Self { after: Some(key.into()), ..self }
    }

    /// Ends before this key.
    pub fn end(self, key: &str) -> Self {
        self.with_parameter("end", key)
    }

    /// Ends after this number of keys and folders.
    pub fn limit(self, count: u64) -> Self {
        Self { limit: count, ..self }
    }

    /// Begins with the highest key.
    pub fn reverse(self) -> Self {
        Self { is_reverse: true, ..self.with_parameter("reverse", "true") }
    }

    /// Lists only keys with several values.
    pub fn siblings(self) -> Self {
        self.with_parameter("siblings", "true")
    }

    /// Gives each page a `watch_id`. A watch that begins after that id reports every write that the listing may lack.
    pub fn watched(self) -> Self {
        self.with_parameter("watch", "true")
    }

    /// Sets how many replicas must respond: a number, or a word such as `"all"`.
    pub fn r(self, replicas: impl Display) -> Self {
        Self { request: self.request.header("Rondo-R", replicas.to_string()), ..self }
    }

    /// Sets whether fallbacks count within a group: `"strict"` or `"sloppy"`.
    pub fn quorum(self, kind: &str) -> Self {
        self.with_parameter("quorum", kind)
    }

    /// Returns the pages. A page can be empty even though more follow. In a query, the first page has the number of
    /// `skipped` keys.
    pub fn pages(self) -> Items<Page<'static>> {
        let first_request = self.request.clone().query("after", self.after.as_deref());
        let pager = Pager { listing: self, next_request: Some(first_request) };

        Items::new(stream::try_unfold(pager, |mut pager| async move {
            let page = pager.next_page().await?;
            Ok(page.map(|page| (page, pager)))
        }))
    }

    /// Counts the keys and folders without fetching them.
    pub async fn count(self) -> Result<Counted> {
        let count_request = self.request.flag("count", true);
        let mut request = count_request.clone().query("after", self.after.as_deref());
        let mut counted = Counted::default();

        while counted.hits < self.limit {
            let limit = (self.limit - counted.hits).min(COUNTED_KEYS);
            request = request.query("limit", Some(&limit.to_string()));
            let part: Count = self.client.send(&request).await?.successful()?.json()?;

            counted.hits += part.count;
            counted.skipped = counted.skipped.max(part.skipped.unwrap_or(0));

            let Some(cursor) = part.next else { break };
            request = count_request.clone().query("cursor", Some(&cursor));
        }

        Ok(counted)
    }

    /// Returns the keys and folders one by one, in the order of the listing.
    pub fn keys(self) -> Items<Listed> {
        let order = self.order();
        let skipped = Arc::new(AtomicUsize::new(0));
        let skipped_in_stream = skipped.clone();

        let pages = self.pages().map_ok(move |page| {
            skipped_in_stream.fetch_max(page.skipped.unwrap_or(0), Ordering::Relaxed);

            let listed = merge_keys_and_folders(page, order);
            stream::iter(listed.into_iter().map(Result::Ok))
        });

        Items::new(pages.try_flatten()).with_skipped_counter(skipped)
    }

    fn order(&self) -> ListingOrder {
        if self.is_query {
            ListingOrder::ByIndex
        } else if self.is_reverse {
            ListingOrder::Descending
        } else {
            ListingOrder::Ascending
        }
    }

    pub(super) fn with_parameter(self, name: &str, value: &str) -> Self {
        Self { request: self.request.query(name, Some(value)), ..self }
    }
}

/// Fetches the pages of a listing.
struct Pager {
    /// The listing. Its `limit` is the number of keys and folders that may still come.
    listing: Listing,

    /// The request for the next page, without its limit. `None` after the last page.
    next_request: Option<Request>,
}

impl Pager {
    async fn next_page(&mut self) -> Result<Option<Page<'static>>> {
        let listing = &mut self.listing;
        if listing.limit == 0 {
            return Ok(None);
        }
        let Some(request) = self.next_request.take() else { return Ok(None) };

        let limit = listing.limit.min(PAGE_KEYS);
        let request = request.query("limit", Some(&limit.to_string()));
        let page: Page<'static> = listing.client.send(&request).await?.successful()?.json()?;

        let folders = page.folders.as_deref().unwrap_or_default();
        let received = page.items.len() + folders.len();
        listing.limit = listing.limit.saturating_sub(received as u64);

        if let Some(cursor) = page.next.as_deref() {
            self.next_request = Some(listing.request.clone().query("cursor", Some(cursor)));
        }
        Ok(Some(page))
    }
}

#[derive(Clone, Copy)]
enum ListingOrder {
    Ascending,
    Descending,
    ByIndex,
}

/// Merges the two lists of a page into one.
fn merge_keys_and_folders(page: Page<'static>, order: ListingOrder) -> Vec<Listed> {
    let keys = page.items.into_iter().map(Listed::Key);
    let folders = page.folders.unwrap_or_default().into_owned().into_iter().map(Listed::Folder);
    let mut listed: Vec<_> = keys.chain(folders).collect();

    match order {
        ListingOrder::Ascending => listed.sort_by(|one, other| one.name().cmp(other.name())),
        ListingOrder::Descending => listed.sort_by(|one, other| other.name().cmp(one.name())),
        // A query has no folders, and its keys are already in the order of their fields.
        ListingOrder::ByIndex => {}
    }

    listed
}
