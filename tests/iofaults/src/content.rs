//! The keys and values that clients write. Some look like the storage engine's own data.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rondo_simulation::Random;

use crate::history::Content;

/// Size of the large values. Few values are large.
const LARGE_BYTES: usize = 70_000;
/// Size from which the engine keeps a value apart from its key.
const APART_BYTES: usize = 2_048;
/// Most bytes that a value copies from the node's own files.
const COPY_BYTES_MAX: usize = 24_000;

/// Ends of some keys: zeros, the highest character, and lengths that no key has.
const ENDS: [&str; 8] =
    ["", "", "", "", "\0\0\0\0\0\0\0\0", "\u{10ffff}\u{10ffff}", "\u{1}\0\u{4}\0", "\u{7f}/../\r\n"];

/// Returns the name of a key.
#[must_use]
pub(crate) fn key(client: usize, number: usize) -> String {
    format!("{client}-{number}{}", ENDS[number % ENDS.len()])
}

/// Returns the next value of a key, or `None` for a delete. Each value ends with `tag`, so that it is unique.
///
/// Some values are copies from the node's own files: records, blocks and headers with valid checksums.
pub(crate) fn content(random: &mut Random, files: &Path, tag: &str) -> Content {
    let length = 20 + random.index(1_500);
    let body = match random.below(64) {
        0..9 => return None,
        9 => vec![0; length],
        10 => vec![0xff; length],
        11..15 => copy(random, files).unwrap_or_default(),
        15 => vec![b'x'; LARGE_BYTES],
        16..32 => (0..APART_BYTES + length).map(|_| random.below(256) as u8).collect(),
        letter => vec![b'a' + (letter % 26) as u8; length],
    };
    Some(Bytes::from([body, tag.into()].concat()))
}

/// Copies part of a random file, from the beginning of a page on.
fn copy(random: &mut Random, files: &Path) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    collect(files, &mut all)?;
    let file = File::open(all.get(random.index(all.len())).ok_or(io::ErrorKind::NotFound)?)?;
    let pages = file.metadata()?.len() / 4_096;
    let mut bytes = vec![0; COPY_BYTES_MAX];
    let length = file.read_at(&mut bytes, 4_096 * random.below(pages))?;
    bytes.truncate(length);
    Ok(bytes)
}

fn collect(directory: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { collect(&path, files)? } else { files.push(path) }
    }
    Ok(())
}
