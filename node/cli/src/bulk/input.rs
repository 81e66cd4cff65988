//! Opens the input files of `rondo load`, `rondo check` and `rondo apply`, and decodes their bytes to UTF-8.
//!
//! The submodules read JSON without reformatting it, so that a value can be stored exactly as it was written.

pub(crate) mod fields;
pub(crate) mod pointer;
pub(crate) mod scanner;
pub(crate) mod walker;

use std::fs::File;
use std::io::{self, BufRead, Cursor, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;

/// The content of a file, decompressed and decoded.
pub(crate) type Text = Box<dyn BufRead + Send>;

/// The number of leading bytes that identify the type of a file.
const SIGNATURE_BYTES: u64 = 4;

const GZIP_SIGNATURE: [u8; 2] = [0x1f, 0x8b];

/// The leading bytes of file types that cannot be read, each with advice for the user.
const UNSUPPORTED_SIGNATURES: [(&[u8], &str); 4] = [
    (b"PK\x03\x04", "it is a workbook or a ZIP archive; save it as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "it is a workbook; save it as CSV"),
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd; pipe it through zstd -dc"),
    (b"\xfd7zX", "it is compressed with xz; pipe it through xz -dc"),
];

/// An error after which a file cannot be read any further.
#[derive(Debug)]
pub(crate) struct FatalReadError {
    /// The line number, counted from 1.
    pub(crate) line: u64,

    /// The message for the user.
    pub(crate) what: String,
}

impl FatalReadError {
    pub(crate) fn unreadable(line: u64, error: impl std::fmt::Display) -> Self {
        Self { line, what: format!("the file cannot be read any further: {error}") }
    }
}

/// Opens a file or a pipe. Returns `None` for `-`, which stands for stdin.
pub(crate) fn open(path: &Path) -> io::Result<Option<File>> {
    if path.as_os_str() == "-" {
        return Ok(None);
    }

    File::open(path).map(Some)
}

/// Decompresses and decodes a source. Gzip is recognised by its first bytes, not by the file name.
pub(crate) fn text(mut source: impl Read + Send + 'static) -> io::Result<Text> {
    let mut start = Vec::new();
    source.by_ref().take(SIGNATURE_BYTES).read_to_end(&mut start)?;

    for (signature, advice) in UNSUPPORTED_SIGNATURES {
        if start == signature {
            return Err(io::Error::other(advice));
        }
    }

    let is_gzip = start.starts_with(&GZIP_SIGNATURE);
    let whole = Cursor::new(start).chain(source);
    let plain: Box<dyn Read + Send> = if is_gzip { Box::new(MultiGzDecoder::new(whole)) } else { Box::new(whole) };

    Ok(Box::new(rondo_text::Reader::new(plain)))
}
