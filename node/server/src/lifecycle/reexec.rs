//! Restarts a node in place: the same program, with the same arguments, replaces this process.
//!
//! `end.rs` does this when the node was removed from its cluster, or has found that its disk is an old copy.

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const CLIENT_ADDR: &str = "--client-addr";
const PEER_ADDR: &str = "--peer-addr";

/// Replaces this process by a new one with the same process id and the same ports. No connection, thread or lock of the
/// old one remains. Returns only if that fails.
pub(crate) fn reexec(client: SocketAddr, peer: SocketAddr) -> std::io::Error {
    let arguments = with_bound_addresses(std::env::args_os().skip(1), client, peer);
    let name = std::env::args_os().next().unwrap_or_default();
    let exec = |program: &OsStr| Command::new(program).arg0(&name).args(&arguments).exec();

    let failure = match std::env::current_exe() {
        Ok(path) => exec(without_deleted_mark(&path)),
        Err(error) => error,
    };

    // The program could not be run from its path. Some systems still give access to the binary that is running.
    match rondo_platform::RUNNING_BINARY {
        Some(path) => exec(path.as_ref()),
        None => failure,
    }
}

/// Removes the mark that Linux appends to the path of a running binary once an upgrade has replaced the file.
fn without_deleted_mark(path: &Path) -> &OsStr {
    let path = path.as_os_str().as_bytes();
    OsStr::from_bytes(path.strip_suffix(b" (deleted)").unwrap_or(path))
}

/// Returns the arguments with the address flags set to the addresses that are bound. If a flag said port 0, the system
/// would choose another port for the new process.
fn with_bound_addresses(
    mut given: impl Iterator<Item = OsString>,
    client: SocketAddr,
    peer: SocketAddr,
) -> Vec<OsString> {
    let mut arguments = Vec::new();
    while let Some(argument) = given.next() {
        let text = argument.to_str().unwrap_or_default();
        if is_address_flag(text) {
            // The flag's value is the next argument.
            given.next();
            continue;
        }

        let is_address_flag_with_value = text.split_once('=').is_some_and(|(flag, _)| is_address_flag(flag));
        if !is_address_flag_with_value {
            arguments.push(argument);
        }
    }

    for (flag, address) in [(CLIENT_ADDR, client), (PEER_ADDR, peer)] {
        arguments.push(flag.into());
        arguments.push(address.to_string().into());
    }
    arguments
}

fn is_address_flag(text: &str) -> bool {
    text == CLIENT_ADDR || text == PEER_ADDR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_addresses_are_replaced() {
        let (client, peer) = ("127.0.0.1:7".parse().unwrap(), "127.0.0.1:8".parse().unwrap());
        let with = |text: &str| {
            let rewritten = with_bound_addresses(text.split(' ').map(OsString::from), client, peer);
            rewritten.join(&OsString::from(" ")).into_string().unwrap()
        };
        let bound = "--client-addr 127.0.0.1:7 --peer-addr 127.0.0.1:8";
        assert_eq!(with("server --name n1 --insecure"), format!("server --name n1 --insecure {bound}"));
        let given = "server --client-addr 0.0.0.0:0 --name n1 --peer-addr=[::]:0 --insecure";
        assert_eq!(with(given), format!("server --name n1 --insecure {bound}"));
    }
}
