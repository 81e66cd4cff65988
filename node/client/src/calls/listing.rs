//! The keys of a bucket, a page at a time. Any node can give the next page.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{TryStreamExt, stream};
use rondo_api::listing::Count;
use rondo_ring::KeyGroup;

use crate::{Client, Item, Items, Page, Request, Result, encoded};

const PAGE_KEYS: u64 = 1_000;
/// The keys that one request counts. It ends well within a timeout, and another node can go on after it.
const COUNTED_KEYS: u64 = 10_000;

/// A listing. Its methods set options, and [`keys`](Self::keys) or [`pages`](Self::pages) reads it.
#[derive(Clone, Debug)]
#[must_use = "a listing does nothing until it is read"]
pub struct Listing {
    pub(super) client: Client,
    pub(super) bucket: String,
    pub(super) request: Request,
    pub(super) after: Option<String>,
    pub(super) limit: u64,
    pub(super) is_reverse: bool,
    pub(super) is_query: bool,
}

/// A key or a folder.
#[derive(Clone, Debug)]
pub enum Listed {
    /// A key, with its ETag and size.
    Key(Item<'static>),
    /// The name of a folder, through its delimiter.
    Folder(String),
}

/// What [`Listing::count`] has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counted {
    /// The number of keys and folders, up to the listing's limit.
    pub hits: u64,
    /// The number of keys that a query can miss because they exceed a limit of its index.
    pub skipped: usize,
}

impl Listed {
    /// The key, or the name of the folder.
    pub fn name(&self) -> &str {
        match self {
            Self::Key(item) => &item.key,
            Self::Folder(name) => name,
        }
    }
}

impl Client {
    /// Lists the keys of a bucket that begin with `prefix`, in byte order. [`Listing::index`] finds keys by their fields instead.
    ///
    /// In a grouped bucket, a prefix such as `room42/` asks only the replicas of that group.
    pub fn list(&self, bucket: &str, prefix: &str) -> Listing {
        let request = Request::get(format!("/v1/kv/{}", encoded(bucket))).query("prefix", Some(prefix));
        let (request, bucket) = (request.within(KeyGroup::of_prefix(bucket, prefix)), bucket.to_owned());
        Listing {
            client: self.clone(),
            bucket,
            request,
            after: None,
            limit: u64::MAX,
            is_reverse: false,
            is_query: false,
        }
    }
}

impl Listing {
    /// Shows keys that are equal through this text after the prefix as one folder.
    pub fn delimiter(self, text: &str) -> Self {
        self.with("delimiter", text)
    }

    /// Begins after this key.
    pub fn after(self, key: &str) -> Self {
        Self { after: Some(key.into()), ..self }
    }

    /// Ends before this key.
    pub fn end(self, key: &str) -> Self {
        self.with("end", key)
    }

    /// Ends after this number of keys and folders.
    pub fn limit(self, count: u64) -> Self {
        Self { limit: count, ..self }
    }

    /// Begins with the highest key.
    pub fn reverse(self) -> Self {
        Self { is_reverse: true, ..self.with("reverse", "true") }
    }

    /// Shows only keys with several values.
    pub fn siblings(self) -> Self {
        self.with("siblings", "true")
    }

    /// Gives each page a `watch_id`. A watch after it has every write that the listing may lack.
    pub fn watched(self) -> Self {
        self.with("watch", "true")
    }

    /// Sets how many replicas must answer: a number, or a word such as `"all"`.
    pub fn r(self, replicas: impl Display) -> Self {
        Self { request: self.request.header("Rondo-R", replicas.to_string()), ..self }
    }

    /// Sets whether fallbacks count within a group: `"strict"` or `"sloppy"`.
    pub fn quorum(self, kind: &str) -> Self {
        self.with("quorum", kind)
    }

    /// Returns the pages. One can be empty although more follow. In a query, the first one counts the `skipped` keys.
    pub fn pages(self) -> Items<Page<'static>> {
        let first = self.request.clone().query("after", self.after.as_deref());
        Items::new(stream::try_unfold((self, Some(first)), |(mut rest, next)| async move {
            let Some(next) = next.filter(|_| rest.limit > 0) else { return Ok(None) };
            let next = next.query("limit", Some(&rest.limit.min(PAGE_KEYS).to_string()));
            let page: Page<'static> = rest.client.send(&next).await?.successful()?.json()?;
            let count = page.items.len() + page.folders.as_deref().map_or(0, <[_]>::len);
            rest.limit = rest.limit.saturating_sub(count as u64);
            let next = page.next.as_deref().map(|cursor| rest.request.clone().query("cursor", Some(cursor)));
            Ok(Some((page, (rest, next))))
        }))
    }

    /// Counts the keys and folders without fetching them.
    pub async fn count(self) -> Result<Counted> {
        let (counting, mut counted) = (self.request.flag("count", true), Counted::default());
        let mut next = Some(counting.clone().query("after", self.after.as_deref()));
        while let Some(request) = next.filter(|_| counted.hits < self.limit) {
            let request = request.query("limit", Some(&(self.limit - counted.hits).min(COUNTED_KEYS).to_string()));
            let part: Count = self.client.send(&request).await?.successful()?.json()?;
            counted.hits += part.count;
            counted.skipped = counted.skipped.max(part.skipped.unwrap_or(0));
            next = part.next.map(|cursor| counting.clone().query("cursor", Some(&cursor)));
        }
        Ok(counted)
    }

    /// Returns keys and folders in their order.
    pub fn keys(self) -> Items<Listed> {
        let (is_reverse, is_query, skipped) = (self.is_reverse, self.is_query, Arc::<AtomicUsize>::default());
        let noted = skipped.clone();
        let of_page = move |page: Page<'static>| {
            noted.fetch_max(page.skipped.unwrap_or(0), Ordering::Relaxed);
            let folders = page.folders.unwrap_or_default().into_owned().into_iter().map(Listed::Folder);
            let mut all: Vec<_> = page.items.into_iter().map(Listed::Key).chain(folders).collect();
            // A query has no folders, and its keys are in the order of their fields.
            if !is_query {
                all.sort_by(
                    |one, other| if is_reverse { other.name().cmp(one.name()) } else { one.name().cmp(other.name()) },
                );
            }
            stream::iter(all.into_iter().map(Result::Ok))
        };
        Items::new(self.pages().map_ok(of_page).try_flatten()).counting(skipped)
    }

    pub(super) fn with(self, name: &str, value: &str) -> Self {
        Self { request: self.request.query(name, Some(value)), ..self }
    }
}
