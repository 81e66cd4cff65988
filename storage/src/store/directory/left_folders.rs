//! The folders `left-<seconds>` in a data directory. When a node has left its cluster or was declared lost, the next
//! start moves its files into such a folder, and begins as a new node. Only operators read the folder.
//!
//! A node has *handed over* if it gave all its data to other nodes before it left. The folder of any other node may
//! hold the only copies of some writes.

use std::fs;
use std::path::{Path, PathBuf};

use super::{FORMAT_FILE, HANDED_OVER_FILE, IDENTITY_FILE, LEFT_PREFIX, SEEDS_FILE, files, is_unrelated, names_in};
use crate::store::DirectoryError;

/// The folders in a data directory that belonged to nodes which did not hand over their data.
pub fn folders_set_aside(path: &Path) -> Result<Vec<PathBuf>, DirectoryError> {
    let folders = names_in(path)?.into_iter().filter(|name| name.starts_with(LEFT_PREFIX)).map(|name| path.join(name));
    Ok(folders.filter(|folder| !is_handed_over(folder)).collect())
}

/// Moves a node's files from the data directory at `path` into `folder`, and deletes the folders of earlier nodes.
pub(super) fn set_aside(path: &Path, folder: &str) -> Result<(), DirectoryError> {
    let mut names = names_in(path)?;
    let aside = path.join(folder);

    // An interrupted start may have moved the record of the handover already, so it can be in either place.
    let has_data = !is_handed_over(path) && !is_handed_over(&aside);

    let earlier_folders = names.iter().filter(|name| name.starts_with(LEFT_PREFIX) && *name != folder);
    for name in earlier_folders {
        // Delete the earlier folder if its data was handed over, or if this node's data was not. So only the latest
        // folder that may have the only copies of writes is kept.
        let earlier = path.join(name);
        if has_data || is_handed_over(&earlier) {
            fs::remove_dir_all(&earlier).map_err(DirectoryError::io("remove", &earlier))?;
        }
    }

    fs::create_dir_all(&aside).map_err(DirectoryError::io("create", &aside))?;
    names.retain(|name| name != IDENTITY_FILE && !stays_for_next_node(name));
    move_into(&aside, &names)?;

    // `node.json` moves last. Until it has moved, each start comes here again and moves the remaining files.
    move_into(&aside, &[IDENTITY_FILE.into()])
}

fn stays_for_next_node(name: &str) -> bool {
    // The format and the seeds serve the new node too. The reserve file holds the space that is needed to replace files
    // on a full disk.
    let is_still_needed = [FORMAT_FILE, SEEDS_FILE, files::RESERVE_FILE].contains(&name);
    is_still_needed || name.starts_with(LEFT_PREFIX) || is_unrelated(name)
}

fn is_handed_over(folder: &Path) -> bool {
    folder.join(HANDED_OVER_FILE).exists()
}

/// Moves files and folders into a folder beside them, durably.
fn move_into(folder: &Path, names: &[String]) -> Result<(), DirectoryError> {
    for name in names {
        let from = folder.with_file_name(name);
        fs::rename(&from, folder.join(name)).map_err(DirectoryError::io("move aside", &from))?;
    }

    // A rename changes two directories: sync the folder, and then the data directory.
    files::sync_parent(&folder.join(IDENTITY_FILE))?;
    files::sync_parent(folder)
}
