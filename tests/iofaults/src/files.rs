//! The purposes of a node's files. Only this module knows their names.

use crate::record::Class;

/// Prefix of a data directory, or of an engine in it, that was set aside.
pub(crate) const SET_ASIDE: &str = "quarantine-";

/// The directory of the commit log.
pub(crate) const LOG: &str = "/engine/log";

/// Returns the purpose of the files in a class, for the table of results.
#[must_use]
pub(crate) fn purpose(class: &Class) -> &'static str {
    let path = class.path();
    match class.call() {
        "open" | "read" | "list" | "mmap" | "stat" => "read",
        _ if path.starts_with('*') => "any",
        _ if path.starts_with("engine/log") || path.starts_with("engine/spare") => "log",
        _ if path.starts_with("engine/tables") => "tables",
        _ if path.starts_with("engine") => "manifests",
        _ => "the store's own",
    }
}
