//! Creates a *checkpoint*: a consistent copy of the engine's directory, made of hard links.
//!
//! The copy can share the engine's files, because tables and closed *segments* (the files of the commit log) never
//! change. The engine normally reuses the file of an old segment, but not while it has a second hard link.
//!
//! The writer calls [`link`] on its own thread, right after it has closed the current log segment. So all batches are
//! in tables or closed segments, and no batch is written meanwhile.
//!
//! `TableSet::link_into` links the tables and writes the copy's *manifest*, the file that lists all tables. This file
//! adds the segments.

use std::fs;
use std::io;
use std::path::Path;

use super::core::Core;
use super::files::{sync_dir, sync_parent_dir};
use super::segment;
use super::table_set::log_dir;

/// Creates the copy in `dir`.
///
/// # Errors
/// `dir` exists or cannot be written. The caller removes what was created.
pub(super) fn link(core: &Core, dir: &Path) -> io::Result<()> {
    let copy_log_dir = log_dir(dir);
    fs::create_dir(dir)?;
    fs::create_dir(&copy_log_dir)?;

    // The segments are linked while the table set is locked. A segment is removed only after a manifest that does not
    // need it has been written, so the copy gets the current manifest together with all segments that it needs.
    core.table_set.link_into(dir, || link_closed_segments(core, &copy_log_dir))?;

    sync_parent_dir(dir)
}

fn link_closed_segments(core: &Core, copy_log_dir: &Path) -> io::Result<()> {
    for segment in core.log.closed.lock().iter() {
        let original = segment::path(core.log.dir(), segment.id);
        let link = segment::path(copy_log_dir, segment.id);
        fs::hard_link(original, link)?;
    }
    sync_dir(copy_log_dir)
}
