//! A FUSE file system that consists of one file. It passes all calls on to an image, and delays the reads and the syncs.
//!
//! Beneath a loop device, this is a network volume: the servers see only a block device, so the delay also applies to read-ahead. The
//! layout of the messages is in the kernel's header `fuse.h`.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{io, thread};

use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::io::Errno;

use super::{run, unmount};
use crate::Result;
use crate::process::Running;

/// The argument with which this program serves a slow file.
pub(crate) const SERVE_SLOW_FILE: &str = "cold-slow-file";

/// Each thread serves one request at a time. A loop device has at most this many in flight.
const THREADS: u16 = 128;
const PAGE_BYTES: usize = 4_096;
const TRANSFER_BYTES_MAX: usize = 1 << 20;
const REQUEST_HEADER_BYTES: usize = 40;
const REPLY_HEADER_BYTES: usize = 16;
/// The data of a write follows the header and the arguments.
const WRITE_DATA_OFFSET: usize = REQUEST_HEADER_BYTES + 40;

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const FALLOCATE: u32 = 43;

const ASYNC_READ: u32 = 1;
const BIG_WRITES: u32 = 1 << 5;
const ASYNC_DIO: u32 = 1 << 15;
const MAX_PAGES: u32 = 1 << 22;
const OPEN_DIRECT_IO: u32 = 1;
const OPEN_PARALLEL_DIRECT_WRITES: u32 = 1 << 6;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cold) struct Delays {
    pub(in crate::cold) read: Duration,
    pub(in crate::cold) sync: Duration,
}

/// The mounted file and the process that serves it. Both end on drop.
pub(super) struct SlowFile {
    path: PathBuf,
    server: Running,
}

impl SlowFile {
    pub(super) fn mount(image: &Path, delays: Delays) -> Result<Self> {
        let path = image.with_extension("slow");
        File::create(&path)?;

        let device = File::options().read(true).write(true).open("/dev/fuse");
        let device = device.map_err(|error| format!("the slow disk needs /dev/fuse: {error}"))?;
        let mut mount = Command::new("mount");
        mount.args(["--internal-only", "-t", "fuse", "-o", "fd=0,rootmode=100000,user_id=0,group_id=0", "slow"]);
        run(mount.arg(&path).stdin(device.try_clone()?))?;

        let mut command = Command::new(std::env::current_exe()?);
        command.arg(SERVE_SLOW_FILE).arg(image);
        command.args([delays.read, delays.sync].map(|delay| delay.as_micros().to_string()));
        // The server must survive Ctrl-C, or the file system above it could not be written out.
        command.process_group(0);
        let server = Running::with_input(command, device.into(), &image.with_extension("slow.log"))?;
        Ok(Self { path, server })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.server.cpu_seconds()
    }
}

impl Drop for SlowFile {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.path) {
            eprintln!("{error}");
        }
    }
}

/// Serves the connection in stdin until it is unmounted. The arguments are the image, and the delays of a read and a sync in µs.
pub(crate) fn serve_slow_file() -> Result<String> {
    let arguments = Vec::from_iter(std::env::args().skip(2));
    let [image, read, sync] = &arguments[..] else {
        return Err("expected an image and two delays".into());
    };
    let server = Server {
        device: io::stdin().as_fd().try_clone_to_owned()?.into(),
        image: File::options().read(true).write(true).custom_flags(OFlags::DIRECT.bits() as i32).open(image)?,
        delays: Delays { read: Duration::from_micros(read.parse()?), sync: Duration::from_micros(sync.parse()?) },
    };

    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| server.serve());
        }
    });
    Ok(String::new())
}

struct Server {
    device: File,
    image: File,
    delays: Delays,
}

impl Server {
    fn serve(&self) {
        let mut message = Message::new();
        loop {
            if let Err(error) = (&self.device).read(message.request()) {
                match Errno::from_io_error(&error) {
                    Some(Errno::INTR | Errno::NOENT) => continue,
                    // The file has been unmounted.
                    _ => return,
                }
            }

            let opcode = message.u32_at(4);
            if [FORGET, BATCH_FORGET, INTERRUPT].contains(&opcode) {
                // These have no reply.
                continue;
            }

            let id = message.u64_at(8);
            let outcome = self.carry_out(opcode, &mut message);
            // This fails only if the kernel has given up the request.
            let _ = (&self.device).write(message.reply(id, outcome));
        }
    }

    /// Puts the body of the reply into the message's data, and returns its length.
    fn carry_out(&self, opcode: u32, message: &mut Message) -> io::Result<usize> {
        // These are the arguments of READ, WRITE and FALLOCATE.
        let offset = message.u64_at(REQUEST_HEADER_BYTES + 8);
        let length = message.u32_at(REQUEST_HEADER_BYTES + 16);

        match opcode {
            READ => {
                thread::sleep(self.delays.read);
                self.image.read_at(message.data(length as usize), offset)
            }
            WRITE => {
                self.image.write_all_at(message.data(length as usize), offset)?;
                Ok(message.set_body(8, &[(0, &length.to_ne_bytes())]))
            }
            FSYNC => {
                self.image.sync_data()?;
                thread::sleep(self.delays.sync);
                Ok(0)
            }
            FALLOCATE => {
                let mode = FallocateFlags::from_bits_retain(message.u32_at(REQUEST_HEADER_BYTES + 24));
                fallocate(&self.image, mode, offset, message.u64_at(REQUEST_HEADER_BYTES + 16))?;
                Ok(0)
            }
            INIT => Ok(negotiate(message)),
            GETATTR => Ok(describe(self.image.metadata()?.len(), message)),
            OPEN => Ok(message.set_body(16, &[(8, &(OPEN_DIRECT_IO | OPEN_PARALLEL_DIRECT_WRITES).to_ne_bytes())])),
            STATFS => Ok(message.set_body(80, &[(40, &(PAGE_BYTES as u32).to_ne_bytes())])),
            RELEASE => Ok(0),
            _ => Err(Errno::NOSYS.into()),
        }
    }
}

/// Replies with a `fuse_init_out`.
fn negotiate(message: &mut Message) -> usize {
    let major = 7_u32.to_ne_bytes();
    let minor = 31_u32.to_ne_bytes();
    let flags = (ASYNC_READ | BIG_WRITES | ASYNC_DIO | MAX_PAGES).to_ne_bytes();
    let in_flight = (4 * THREADS).to_ne_bytes();
    let write_bytes = (TRANSFER_BYTES_MAX as u32).to_ne_bytes();
    let pages = ((TRANSFER_BYTES_MAX / PAGE_BYTES) as u16).to_ne_bytes();
    message.set_body(
        64,
        &[(0, &major), (4, &minor), (12, &flags), (16, &in_flight), (18, &in_flight), (20, &write_bytes), (28, &pages)],
    )
}

/// Replies with the `fuse_attr_out` of a regular file.
fn describe(bytes: u64, message: &mut Message) -> usize {
    let valid_seconds = 86_400_u64.to_ne_bytes();
    let inode = 1_u64.to_ne_bytes();
    let mode = 0o100_600_u32.to_ne_bytes();
    let links = 1_u32.to_ne_bytes();
    message.set_body(104, &[(0, &valid_seconds), (16, &inode), (24, &bytes.to_ne_bytes()), (76, &mode), (80, &links)])
}

/// The buffer for a request and its reply. The data of a write and of a reply begins on a page, as direct I/O requires.
struct Message {
    bytes: Vec<u8>,
    data_start: usize,
}

impl Message {
    fn new() -> Self {
        let bytes = vec![0; TRANSFER_BYTES_MAX + 3 * PAGE_BYTES];
        let data_start = bytes.as_ptr().align_offset(PAGE_BYTES) + PAGE_BYTES;
        Self { bytes, data_start }
    }

    fn request(&mut self) -> &mut [u8] {
        &mut self.bytes[self.data_start - WRITE_DATA_OFFSET..]
    }

    fn field<const N: usize>(&self, offset: usize) -> [u8; N] {
        std::array::from_fn(|at| self.bytes[self.data_start - WRITE_DATA_OFFSET + offset + at])
    }

    fn u32_at(&self, offset: usize) -> u32 {
        u32::from_ne_bytes(self.field(offset))
    }

    fn u64_at(&self, offset: usize) -> u64 {
        u64::from_ne_bytes(self.field(offset))
    }

    fn data(&mut self, length: usize) -> &mut [u8] {
        &mut self.bytes[self.data_start..self.data_start + length]
    }

    /// Writes a structure, from its length and from the offsets and bytes of the fields that are not zero. Returns the length.
    fn set_body(&mut self, length: usize, fields: &[(usize, &[u8])]) -> usize {
        let body = self.data(length);
        body.fill(0);
        for (offset, bytes) in fields {
            body[*offset..offset + bytes.len()].copy_from_slice(bytes);
        }
        length
    }

    fn reply(&mut self, id: u64, outcome: io::Result<usize>) -> &[u8] {
        let (length, errno) = match outcome {
            Ok(length) => (length, 0),
            Err(error) => (0, error.raw_os_error().unwrap_or(Errno::IO.raw_os_error())),
        };
        let range = self.data_start - REPLY_HEADER_BYTES..self.data_start + length;
        let reply = &mut self.bytes[range];

        reply[..4].copy_from_slice(&((REPLY_HEADER_BYTES + length) as u32).to_ne_bytes());
        reply[4..8].copy_from_slice(&(-errno).to_ne_bytes());
        reply[8..16].copy_from_slice(&id.to_ne_bytes());
        reply
    }
}
