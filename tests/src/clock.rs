//! A wrong wall clock for one node. `clock/shim.c` is preloaded into it.

use std::fs::File;
use std::io::Write;

use crate::Node;

/// The library that shifts the clock of a process by the seconds in the file `CLOCK_SHIFT`, if it is preloaded.
pub const CLOCK_SHIM: &str = concat!(env!("OUT_DIR"), "/clock.so");

impl Node {
    /// Sets how far the node's clock is ahead. The first call takes effect at the next start, later ones at once.
    pub fn shift_clock(&mut self, seconds: i64) {
        let path = self.data_dir().with_extension("clock");
        let file = File::options().create(true).write(true).truncate(false).open(&path);
        file.and_then(|mut file| file.write_all(&seconds.to_ne_bytes())).expect("a temporary directory is writable");
        self.variable("LD_PRELOAD", CLOCK_SHIM);
        self.variable("CLOCK_SHIFT", &path.to_string_lossy());
    }
}
