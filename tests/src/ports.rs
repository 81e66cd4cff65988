//! Ports for tests that cannot let the system choose them, such as those of `rondo dev`.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// Below the ports of outgoing connections. `tests/console/cluster.py` claims the same blocks.
const PORTS: Range<u16> = 10_000..30_000;
const BLOCK: u16 = 100;

/// Returns the first of 99 consecutive ports of 127.0.0.1 that no other test uses, in this process or in another one.
///
/// A port that is free now may belong to a test that has yet to start its node. So a process claims a block of ports by listening
/// on the last one, until it ends.
pub fn own_ports() -> u16 {
    static CLAIMS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());
    let listen = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let claim = |first: u16| {
        let last = first + BLOCK - 1;
        let listener = listen(last)?;
        (first..last).all(|port| listen(port).is_some()).then_some((first, listener))
    };
    let (first, listener) = PORTS.step_by(BLOCK.into()).find_map(claim).expect("a block of ports is free");
    CLAIMS.lock().unwrap_or_else(PoisonError::into_inner).push(listener);
    first
}
