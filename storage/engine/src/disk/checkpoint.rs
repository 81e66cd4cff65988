//! A consistent copy of the engine's directory, made of hard links. The copy can share the files, because tables and
//! closed log segments never change, and a segment with a second name is not reused.
//!
//! This runs on the writer's thread right after the log was rotated, so that no batch is written meanwhile. The
//! catalogue stays locked: a log segment is removed only after a manifest that does not need it has been written, and
//! the copy gets the current manifest.

use std::fs;
use std::io;
use std::path::Path;

use super::catalogue::log_dir;
use super::core::Core;
use super::files::sync_dir;
use super::segment;

/// Creates the copy in `dir`.
///
/// # Errors
/// `dir` exists or cannot be written. The caller removes what was created.
pub(super) fn link(core: &Core, dir: &Path) -> io::Result<()> {
    fs::create_dir(dir)?;
    let log = log_dir(dir);
    fs::create_dir(&log)?;
    core.catalogue.link(dir, || {
        for segment in core.log.closed.lock().iter() {
            fs::hard_link(segment::path(core.log.dir(), segment.id), segment::path(&log, segment.id))?;
        }
        sync_dir(&log)
    })?;
    dir.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), sync_dir)
}
