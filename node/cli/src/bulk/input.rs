//! Opens the files of `rondo load` and `rondo check`, and turns their bytes into UTF-8.

pub(crate) mod fields;
pub(crate) mod pointer;
pub(crate) mod scanner;
pub(crate) mod walker;

use std::fs::File;
use std::io::{self, BufRead, Cursor, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;

/// The text of a file.
pub(crate) type Text = Box<dyn BufRead + Send>;

/// How files that are no text begin, and what to do with them.
const SIGNATURES: [(&[u8], &str); 4] = [
    (b"PK\x03\x04", "it is a workbook or a ZIP archive; save it as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "it is a workbook; save it as CSV"),
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd; pipe it through zstd -dc"),
    (b"\xfd7zX", "it is compressed with xz; pipe it through xz -dc"),
];

/// Why a file cannot be read any further.
#[derive(Debug)]
pub(crate) struct Broken {
    /// Line number, counted from 1.
    pub(crate) line: u64,
    pub(crate) what: String,
}

impl Broken {
    pub(crate) fn unreadable(line: u64, error: impl std::fmt::Display) -> Self {
        Self { line, what: format!("the file cannot be read any further: {error}") }
    }
}

/// Opens a file or a pipe. Returns `None` for `-`, which stands for stdin.
pub(crate) fn open(path: &Path) -> io::Result<Option<File>> {
    (path.as_os_str() != "-").then(|| File::open(path)).transpose()
}

/// Unpacks and decodes a source. Gzip is recognised by its first bytes, not by the file name.
pub(crate) fn text(mut source: impl Read + Send + 'static) -> io::Result<Text> {
    let mut start = Vec::new();
    source.by_ref().take(4).read_to_end(&mut start)?;
    if let Some((_, advice)) = SIGNATURES.iter().find(|(signature, _)| start == *signature) {
        return Err(io::Error::other(*advice));
    }
    let is_gzip = start.starts_with(&[0x1f, 0x8b]);
    let whole = Cursor::new(start).chain(source);
    let plain: Box<dyn Read + Send> = if is_gzip { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) };
    Ok(Box::new(rondo_text::Reader::new(plain)))
}
