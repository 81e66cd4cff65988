//! Reads text from files and pipes, and converts it to UTF-8 without a byte order mark (U+FEFF).
//!
//! [`read_file`] and [`read_pem`] read a small file whole, up to a size limit. [`Reader`] streams input of any length.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use crate::encoding::{Decoder, TextError, decode};

/// How much a [`Reader`] reads from its source at once.
const CHUNK_BYTES: usize = 64 << 10;
/// The largest PEM file that is read. The certificates of all public CAs together take less than 1 MiB.
const PEM_BYTES_MAX: u64 = 16 << 20;

/// Reads and [`decode`]s a small file or a pipe. It fails as soon as there are more than `bytes_max` bytes.
pub fn read_file(path: &Path, bytes_max: u64) -> io::Result<String> {
    let bytes = read_bytes(path, bytes_max)?;
    Ok(decode(&bytes)?.into_owned())
}

/// Reads the text of a PEM file, which holds certificates or keys.
pub fn read_pem(path: &Path) -> io::Result<String> {
    let bytes = read_bytes(path, PEM_BYTES_MAX)?;

    // Comments between the sections can have any encoding, so invalid bytes are not an error.
    let text = decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));

    // Concatenated files can have a byte order mark before any `-----BEGIN`, where it would hide the section.
    Ok(text.replace('\u{feff}', "\n"))
}

fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    // One byte beyond the limit shows that the file is too long, even if it never ends.
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;

    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::other(format!("it exceeds the limit of {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Passes a source of any length through a [`Decoder`].
#[derive(Debug)]
pub struct Reader<R> {
    source: BufReader<R>,
    /// `None` after the end of the source. A terminal would wait for more if it were read again.
    decoder: Option<Decoder>,
    /// The latest decoded chunk, and how much of it the caller has consumed.
    decoded: io::Cursor<Vec<u8>>,
}

impl<R: Read> Reader<R> {
    /// Wraps a source, which needs no buffer of its own.
    pub fn new(source: R) -> Self {
        let source = BufReader::with_capacity(CHUNK_BYTES, source);
        Self { source, decoder: Some(Decoder::default()), decoded: io::Cursor::default() }
    }
}

impl<R: Read> BufRead for Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        // A chunk can decode to nothing, for example if it holds only a part of a character.
        while self.decoded.fill_buf()?.is_empty() {
            let Some(decoder) = &mut self.decoder else { break };
            let chunk = self.source.fill_buf()?;
            let length = chunk.len();

            if length == 0 {
                self.decoded = io::Cursor::new(decoder.finish()?);
                self.decoder = None;
            } else {
                self.decoded = io::Cursor::new(decoder.push(chunk)?.into_owned());
                self.source.consume(length);
            }
        }
        self.decoded.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.decoded.consume(count);
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.decoded.read(buffer)
    }
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_may_deliver_the_mark_in_pieces() {
        let pipe = b"\xff".chain(&b"\xfea"[..]).chain(&b"\0b\0"[..]);
        assert_eq!(io::read_to_string(Reader::new(pipe)).unwrap(), "ab");
        assert_eq!(io::read_to_string(Reader::new(&b"1"[..])).unwrap(), "1");
        assert!(io::read_to_string(Reader::new(&b"\xff\xfea\0b"[..])).is_err());
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        assert!(read_file(Path::new("/dev/zero"), 10).unwrap_err().to_string().contains("limit of 10 bytes"));
    }
}
