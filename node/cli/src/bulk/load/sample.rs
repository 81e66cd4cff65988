//! Keeps the start of a file as a *sample*, on which `advice.rs` tries other flags after the file was rejected.
//!
//! A regular file can simply be read again. A pipe cannot, so its start is recorded while it is read.

use std::io::{self, BufReader, Cursor, Read};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::bulk::input::Text;

const SAMPLE_BYTES_MAX: usize = 2 << 20;

/// The error at the end of a sample that is not the whole file.
pub(super) const SAMPLE_ENDS: &str = "the sample ends here";

/// A shared handle to the start of the text that a reader has consumed.
#[derive(Clone, Default)]
pub(super) struct Recording(Arc<Mutex<Recorded>>);

#[derive(Clone, Default)]
struct Recorded {
    bytes: Vec<u8>,

    /// Whether `bytes` is the whole file.
    is_whole: bool,
}

impl Recording {
    /// Returns a text that reads from `source`, and adds what it reads to this recording.
    pub(super) fn attach(&self, source: Text) -> Text {
        Box::new(BufReader::new(Recorder { source, recording: self.clone() }))
    }

    /// Returns the number of bytes that have been recorded.
    pub(super) fn bytes(&self) -> usize {
        self.0.lock().bytes.len()
    }

    pub(super) fn sample(&self) -> Sample {
        let Recorded { bytes, is_whole } = self.0.lock().clone();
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

        let mut recorded = self.recording.0.lock();
        if recorded.bytes.len() < SAMPLE_BYTES_MAX {
            recorded.bytes.extend_from_slice(&buffer[..length]);
            recorded.is_whole = length == 0;
        }

        Ok(length)
    }
}

/// The start of a file's text.
pub(super) struct Sample {
    pub(super) bytes: Bytes,

    /// Whether `bytes` is the whole file.
    pub(super) is_whole: bool,
}

impl Sample {
    pub(super) fn read(source: Text) -> io::Result<Self> {
        let mut bytes = Vec::new();
        let length = source.take(SAMPLE_BYTES_MAX as u64).read_to_end(&mut bytes)?;

        Ok(Self { bytes: bytes.into(), is_whole: length < SAMPLE_BYTES_MAX })
    }

    /// Returns a reader of the sample.
    pub(super) fn text(&self) -> Text {
        let start = Cursor::new(self.bytes.clone());
        if self.is_whole {
            return Box::new(start);
        }

        // A part of a file ends with an error. Otherwise its last row, which may be cut off, would pass as complete.
        Box::new(start.chain(BufReader::new(EndOfSample)))
    }
}

/// A reader that always fails with [`SAMPLE_ENDS`].
struct EndOfSample;

impl Read for EndOfSample {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other(SAMPLE_ENDS))
    }
}
