//! Keeps the beginning of a file while it is read, so that other flags can be tried on it, even if it came from a pipe.

use std::io::{self, BufReader, Cursor, Read};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::bulk::input::Text;

const SAMPLE_BYTES_MAX: usize = 2 << 20;
/// The error at the end of a sample that is not the whole file.
pub(super) const SAMPLE_ENDS: &str = "the sample ends here";

/// The text that a reader has consumed so far, and whether that is the whole file.
#[derive(Clone, Default)]
pub(super) struct Recording(Arc<Mutex<(Vec<u8>, bool)>>);

impl Recording {
    /// Returns the text to read in place of `source`.
    pub(super) fn of(&self, source: Text) -> Text {
        Box::new(BufReader::new(Recorder { source, recording: self.clone() }))
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.lock().0.len()
    }

    pub(super) fn sample(&self) -> Sample {
        let (bytes, is_whole) = self.0.lock().clone();
        Sample { bytes: bytes.into(), is_whole }
    }
}

struct Recorder {
    source: Text,
    recording: Recording,
}

impl Read for Recorder {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        let (bytes, is_whole) = &mut *self.recording.0.lock();
        if bytes.len() < SAMPLE_BYTES_MAX {
            bytes.extend_from_slice(&buffer[..length]);
            *is_whole = length == 0;
        }
        Ok(length)
    }
}

pub(super) struct Sample {
    pub(super) bytes: Bytes,
    pub(super) is_whole: bool,
}

impl Sample {
    pub(super) fn of(source: Text) -> io::Result<Self> {
        let mut bytes = Vec::new();
        let length = source.take(SAMPLE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        Ok(Self { bytes: bytes.into(), is_whole: length < SAMPLE_BYTES_MAX })
    }

    /// A part of a file ends with an error. Otherwise its last row would pass for a complete one.
    pub(super) fn text(&self) -> Text {
        let start = Cursor::new(self.bytes.clone());
        if self.is_whole { Box::new(start) } else { Box::new(start.chain(BufReader::new(Unread))) }
    }
}

struct Unread;

impl Read for Unread {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other(SAMPLE_ENDS))
    }
}
