//! Restart in place: the same program with the same arguments replaces this process.

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

const CLIENT_ADDR: &str = "--client-addr";
const PEER_ADDR: &str = "--peer-addr";

/// Replaces this process by a new one with the same process id and the same ports. No connection, thread or lock of the
/// old one remains. Returns only if that fails.
pub(crate) fn reexec(client: SocketAddr, peer: SocketAddr) -> std::io::Error {
    let arguments = arguments(std::env::args_os().skip(1), client, peer);
    let name = std::env::args_os().next().unwrap_or_default();
    let exec = |program: &OsStr| Command::new(program).arg0(&name).args(&arguments).exec();
    let failure = std::env::current_exe().map(|path| {
        // Linux marks the path of a binary that an upgrade has replaced.
        let path = path.as_os_str().as_bytes();
        exec(OsStr::from_bytes(path.strip_suffix(b" (deleted)").unwrap_or(path)))
    });
    let (Ok(failure) | Err(failure)) = failure;
    rondo_platform::RUNNING_BINARY.map_or(failure, |path| exec(path.as_ref()))
}

/// Replaces the addresses by those that are bound. With port 0 the system would choose another port.
fn arguments(given: impl Iterator<Item = OsString>, client: SocketAddr, peer: SocketAddr) -> Vec<OsString> {
    let mut kept = Vec::new();
    let mut given = given;
    while let Some(argument) = given.next() {
        let of = |flag: &str| {
            argument
                .to_str()
                .and_then(|text| text.strip_prefix(flag))
                .filter(|rest| rest.is_empty() || rest.starts_with('='))
        };
        match of(CLIENT_ADDR).or_else(|| of(PEER_ADDR)) {
            Some("") => drop(given.next()),
            Some(_) => {}
            None => kept.push(argument),
        }
    }
    let bound = [(CLIENT_ADDR, client), (PEER_ADDR, peer)];
    kept.extend(bound.into_iter().flat_map(|(flag, address)| [flag.into(), address.to_string().into()]));
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_addresses_are_replaced() {
        let (client, peer) = ("127.0.0.1:7".parse().unwrap(), "127.0.0.1:8".parse().unwrap());
        let with = |text: &str| {
            let rewritten = arguments(text.split(' ').map(OsString::from), client, peer);
            rewritten.join(&OsString::from(" ")).into_string().unwrap()
        };
        let bound = "--client-addr 127.0.0.1:7 --peer-addr 127.0.0.1:8";
        assert_eq!(with("server --name n1 --insecure"), format!("server --name n1 --insecure {bound}"));
        let given = "server --client-addr 0.0.0.0:0 --name n1 --peer-addr=[::]:0 --insecure";
        assert_eq!(with(given), format!("server --name n1 --insecure {bound}"));
    }
}
