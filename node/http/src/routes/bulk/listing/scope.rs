//! Parses the parameters that say which keys a listing has, and where it begins.
//!
//! A listing is either a scan of keys, or a *query* of a secondary index:
//!
//! ```text
//! ?prefix=room42/                         the keys that begin with room42/
//! ?index=author&prefix=An                 the keys whose author begins with An
//! ?index=author&prefix=An&group=room42    the same among the keys room42/…, if the index is grouped
//! ```
//!
//! It begins at its first key, after the key in `after`, or at a `cursor` from an earlier response. A cursor is
//! *sealed*: it is valid only with the same bucket, prefix, delimiter, query and order.
//!
//! A listing with `watch=true` also has a *watch id*, from which a watch reports the writes that the listing may have
//! missed.

use rondo_coordinator::Bucket;
use rondo_ring::{ClusterVersion, KeyGroup, View};
use rondo_storage::Key;
use rondo_storage::engine::Order;
use rondo_storage::index::Search;
use rondo_storage::store::Selection;

use super::search;
use crate::problem::{Kind, Problem};
use crate::request::cursor::Cursor;
use crate::request::path;
use crate::request::query::Query;

/// The keys of a listing, and where it begins.
pub(super) struct ListingScope {
    /// The prefix, the end, the delimiter and the order, and for an index query also the `search`.
    pub(super) selection: Selection,
    /// Whether to list only keys that have siblings.
    pub(super) only_siblings: bool,
    /// The listing begins after this position: a key or, in an index query, a position in the index.
    pub(super) after: Option<String>,
    /// The id from which a watch continues. A cursor carries the id of the first page.
    pub(super) watch_id: Option<u64>,
}

/// Where a listing begins. Only a cursor provides more than `after`.
#[derive(Default)]
struct Start {
    after: Option<String>,
    watch_id: Option<u64>,
    /// When the first page of an index query was requested.
    began_us: Option<u64>,
}

impl ListingScope {
    /// Checks the parameters. The caller has already refused those that its route does not support.
    pub(super) fn read(bucket: &str, properties: &Bucket, query: &Query<'_>, now_us: u64) -> Result<Self, Problem> {
        let search = search::read(properties, query)?.map(Box::new);
        let prefix = key_parameter(query, "prefix")?;
        let group = group(search.as_deref(), query)?;

        // In an index query, `prefix` applies to the indexed field, and is already part of `search`.
        // `Selection::prefix` then holds the name of the group, without a slash.
        let key_prefix = if search.is_some() { group } else { prefix };
        let mut selection = Selection {
            prefix: key_prefix.unwrap_or_default(),
            search,
            with_values: query.has("values"),
            delimiter: key_parameter(query, "delimiter")?.unwrap_or_default(),
            order: if query.has("reverse") { Order::Descending } else { Order::Ascending },
            end: key_parameter(query, "end")?,
        };

        let Start { after, watch_id, began_us } = start(bucket, &selection, query)?;
        if let Some(search) = &mut selection.search {
            search.began_us = Some(began_us.unwrap_or(now_us));
        }
        Ok(Self { selection, only_siblings: query.has("siblings"), after, watch_id })
    }

    /// The cursor for the keys after this one.
    pub(super) fn cursor(&self, bucket: &str, after: &str) -> String {
        let began_us = self.selection.search.as_ref().and_then(|search| search.began_us);
        Cursor { after: after.to_owned(), watch_id: self.watch_id, began_us }.seal(bucket, &self.selection)
    }
}

/// Refuses a request with the parameter `flag` while the cluster may have members that are too old to serve it.
///
/// It is for the flags that need the cluster version `SELECTIONS` (release 0.2.0), from which on replicas can list in
/// reverse and report values that expire.
pub(crate) fn check_upgraded(view: &View, query: &Query<'_>, flag: &str) -> Result<(), Problem> {
    if query.has(flag) && view.cluster_version() < ClusterVersion::SELECTIONS {
        let detail = format!("{flag} needs cluster version {}; finish the upgrade first", ClusterVersion::SELECTIONS);
        return Err(Problem::new(Kind::BadParameter, detail).naming(flag, "true").allowing("false"));
    }
    Ok(())
}

/// Reads the `group` parameter, which limits an index query to the keys with one partition key. It is required for a
/// *grouped* index, whose list of fields begins with `group`, and refused otherwise.
fn group(search: Option<&Search>, query: &Query<'_>) -> Result<Option<String>, Problem> {
    let name = key_parameter(query, "group")?;
    let is_index_grouped = search.is_some_and(|search| search.fields.is_grouped());

    // An empty `group=` counts as sent, although `name` is `None` for it too.
    if !query.has("group") {
        if is_index_grouped {
            let detail = "group is missing: this index searches within one group, such as group=room42";
            return Err(Problem::new(Kind::BadParameter, detail).naming("group", "").allowing("a group"));
        }
        return Ok(name);
    }

    let sent = name.as_deref().unwrap_or_default();
    let refuse = |allowed: &str| Err(Problem::parameter("group", sent, allowed));
    if search.is_none() {
        return refuse("only together with index; prefix=GROUP/ lists the keys of a group");
    }
    if !is_index_grouped {
        return refuse(r#"only with an index whose fields begin with "group"; this one spans the bucket"#);
    }
    if sent.contains(KeyGroup::SEPARATOR) {
        return refuse("a group, without a slash");
    }
    Ok(name)
}

/// Reads a parameter that holds a key or a part of one, and so can be no longer than a key.
fn key_parameter(query: &Query<'_>, name: &str) -> Result<Option<String>, Problem> {
    match query.get(name) {
        Some(text) if text.len() > Key::KEY_BYTES_MAX => Err(Problem::parameter(name, text, "1 to 1,024 bytes")),
        text => Ok(text.map(str::to_owned)),
    }
}

/// Reads the parameters `cursor` and `after`.
fn start(bucket: &str, selection: &Selection, query: &Query<'_>) -> Result<Start, Problem> {
    match (query.get("cursor"), query.get("after")) {
        (Some(_), Some(key)) => Err(Problem::parameter("after", key, "cursor or after, not both")),
        (Some(cursor), None) => {
            let Cursor { after, watch_id, began_us } = open_cursor(bucket, selection, cursor, query)?;
            Ok(Start { after: Some(after), watch_id, began_us })
        }
        (None, Some(key)) => {
            let after = position_after(bucket, selection, key)?;
            Ok(Start { after: Some(after), ..Start::default() })
        }
        (None, None) => Ok(Start::default()),
    }
}

fn open_cursor(bucket: &str, selection: &Selection, text: &str, query: &Query<'_>) -> Result<Cursor, Problem> {
    let Some(cursor) = Cursor::open(bucket, selection, text) else {
        let allowed = "the `next` of an earlier page with the same bucket, prefix, delimiter, query and order";
        return Err(Problem::parameter("cursor", text, allowed));
    };

    // A watch id that was issued only now would miss the writes to the keys of the earlier pages.
    if query.has("watch") && cursor.watch_id.is_none() {
        return Err(Problem::parameter("cursor", text, "the `next` of a page with watch=true"));
    }
    Ok(cursor)
}

/// The position after which a listing with `after=key` begins.
fn position_after(bucket: &str, selection: &Selection, key: &str) -> Result<String, Problem> {
    if !key.starts_with(&selection.prefix) {
        return Err(Problem::parameter("after", key, "a key that begins with the prefix"));
    }
    Key::new(bucket, key).map_err(path::refused)?;

    // With a delimiter, keys are rolled up into folders. As in S3, a folder is shown only if its name comes after the
    // key. In ascending order, the name of the key's own folder comes before the key, so that whole folder is skipped.
    // For example, with the delimiter `/` and `after=a/b`, the listing begins after the last possible key in `a/`.
    match selection.folder_of(key) {
        Some(folder) if selection.order == Order::Ascending => Ok(selection.last_in(folder)),
        _ => Ok(key.to_owned()),
    }
}
