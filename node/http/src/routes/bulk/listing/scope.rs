//! The parameters that say which keys a listing has, and where it begins.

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

/// The keys of a listing.
pub(super) struct Scope {
    pub(super) selection: Selection,
    pub(super) only_siblings: bool,
    pub(super) after: Option<String>,
    /// The id from which a watch goes on. A cursor has that of the first page.
    pub(super) watch_id: Option<u64>,
}

impl Scope {
    /// Checks the parameters. Those that a route does not support are absent.
    pub(super) fn read(bucket: &str, properties: &Bucket, query: &Query<'_>, now_us: u64) -> Result<Self, Problem> {
        let search = search::read(properties, query)?.map(Box::new);
        let (prefix, group) = (text(query, "prefix")?, group(search.as_deref(), query)?);
        let mut selection = Selection {
            prefix: if search.is_some() { group } else { prefix }.unwrap_or_default(),
            search,
            with_values: query.has("values"),
            delimiter: text(query, "delimiter")?.unwrap_or_default(),
            order: if query.has("reverse") { Order::Descending } else { Order::Ascending },
            end: text(query, "end")?,
        };
        let (after, watch_id, began_us) = match (query.get("cursor"), query.get("after")) {
            (Some(_), Some(key)) => return Err(Problem::parameter("after", key, "cursor or after, not both")),
            (Some(cursor), None) => {
                continued(bucket, &selection, cursor, query).map(|it| (Some(it.after), it.watch_id, it.began_us))?
            }
            (None, Some(key)) => (Some(position_after(bucket, &selection, key)?), None, None),
            (None, None) => (None, None, None),
        };
        selection.search.iter_mut().for_each(|search| search.began_us = began_us.or(Some(now_us)));
        Ok(Self { selection, only_siblings: query.has("siblings"), after, watch_id })
    }

    /// The cursor for the keys after this one.
    pub(super) fn cursor(&self, bucket: &str, after: &str) -> String {
        let began_us = self.selection.search.as_ref().and_then(|search| search.began_us);
        Cursor { after: after.to_owned(), watch_id: self.watch_id, began_us }.seal(bucket, &self.selection)
    }
}

/// Refuses a flag that members of the previous release cannot serve.
pub(crate) fn check_upgraded(view: &View, query: &Query<'_>, flag: &str) -> Result<(), Problem> {
    if query.has(flag) && view.cluster_version() < ClusterVersion::SELECTIONS {
        let detail = format!("{flag} needs cluster version {}; finish the upgrade first", ClusterVersion::SELECTIONS);
        return Err(Problem::new(Kind::BadParameter, detail).naming(flag, "true").allowing("false"));
    }
    Ok(())
}

/// The group that a query is for. Exactly the indexes that begin with the group need one.
fn group(search: Option<&Search>, query: &Query<'_>) -> Result<Option<String>, Problem> {
    let name = text(query, "group")?;
    let allowed = match (search.map(|search| search.fields.is_grouped()), query.has("group")) {
        (Some(true), true) if name.iter().any(|name| name.contains(KeyGroup::SEPARATOR)) => "a group, without a slash",
        (Some(true), true) | (Some(false) | None, false) => return Ok(name),
        (Some(false), true) => r#"only with an index whose fields begin with "group"; this one spans the bucket"#,
        (None, true) => "only together with index; prefix=GROUP/ lists the keys of a group",
        (Some(true), false) => {
            let detail = "group is missing: this index searches within one group, such as group=room42";
            return Err(Problem::new(Kind::BadParameter, detail).naming("group", "").allowing("a group"));
        }
    };
    Err(Problem::parameter("group", &name.unwrap_or_default(), allowed))
}

fn text(query: &Query<'_>, name: &str) -> Result<Option<String>, Problem> {
    match query.get(name) {
        Some(text) if text.len() > Key::KEY_BYTES_MAX => Err(Problem::parameter(name, text, "1 to 1,024 bytes")),
        text => Ok(text.map(str::to_owned)),
    }
}

fn continued(bucket: &str, selection: &Selection, text: &str, query: &Query<'_>) -> Result<Cursor, Problem> {
    let allowed = "the `next` of an earlier page with the same bucket, prefix, delimiter, query and order";
    let cursor = Cursor::open(bucket, selection, text).ok_or_else(|| Problem::parameter("cursor", text, allowed))?;
    // An id from now would miss what was written to the keys of the earlier pages.
    if query.has("watch") && cursor.watch_id.is_none() {
        return Err(Problem::parameter("cursor", text, "the `next` of a page with watch=true"));
    }
    Ok(cursor)
}

/// As in S3, a folder is shown only if its name comes after the key.
fn position_after(bucket: &str, selection: &Selection, key: &str) -> Result<String, Problem> {
    if !key.starts_with(&selection.prefix) {
        return Err(Problem::parameter("after", key, "a key that begins with the prefix"));
    }
    Key::new(bucket, key).map_err(path::refused)?;
    let passed = selection.folder_of(key).filter(|_| selection.order == Order::Ascending);
    Ok(passed.map_or_else(|| key.to_owned(), |folder| selection.last_in(folder)))
}
