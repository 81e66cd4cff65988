//! Numbers and ports of the nodes of `rondo dev`.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use crate::terminal::failure::Failure;

/// Maximum number of local nodes.
pub(crate) const NODES_MAX: u8 = 16;
/// Difference between the ports of one node and the next.
const STEP: u32 = 10;

/// A node's number, counted from 1, and its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) number: u8,
    pub(super) client: SocketAddr,
    pub(super) peer: SocketAddr,
}

impl Ports {
    /// Assigns the ports of a node. Node i has client port base + 10·(i − 1) and the peer port above it.
    pub(super) fn of_node(base: u16, number: u8) -> Result<Self, Failure> {
        let client = u32::from(base) + STEP * (u32::from(number) - 1);
        let addr = |port: u32| Some(SocketAddr::from((Ipv4Addr::LOCALHOST, u16::try_from(port).ok()?)));
        let (Some(client), Some(peer)) = (addr(client), addr(client + 1)) else {
            let why =
                format!("--base-port {base}: node {number} would need port {}, but ports end at 65535", client + 1);
            return Err(Failure::Usage(why));
        };
        Ok(Self { number, client, peer })
    }

    /// Binds both ports for a moment. One clear error now is better than a node that exits later.
    pub(super) fn check_free(&self) -> Result<(), Failure> {
        self.check_client_port()?;
        TcpListener::bind(self.peer).map(drop).map_err(|e| self.taken(self.peer.port(), "peer", &e))
    }

    pub(super) fn check_client_port(&self) -> Result<(), Failure> {
        TcpListener::bind(self.client).map(drop).map_err(|e| self.taken(self.client.port(), "client", &e))
    }

    pub(super) fn taken(&self, port: u16, what: &str, error: &std::io::Error) -> Failure {
        let name = node_name(self.number);
        Failure::Failed(format!(
            "cannot listen on port {port}, the {what} port of {name}: {error}; use --base-port to choose other ports"
        ))
    }
}

/// The name of a node. It is also the name of its data directory.
pub(super) fn node_name(number: u8) -> String {
    format!("n{number}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_those_of_the_contract() {
        let ports = [1, 2, 16].map(|number| Ports::of_node(7700, number).unwrap());
        assert_eq!(ports.map(|p| (p.client.port(), p.peer.port())), [(7700, 7701), (7710, 7711), (7850, 7851)]);
        assert!(Ports::of_node(65_514, 3).is_ok());
        assert!(matches!(Ports::of_node(65_515, 3), Err(Failure::Usage(why)) if why.contains("need port 65536")));
    }

    #[test]
    fn a_port_in_use_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = taken.local_addr().unwrap();
        let ports = Ports { number: 1, client: addr, peer: addr };
        let Err(Failure::Failed(why)) = ports.check_free() else { panic!("exit code 1") };
        assert!(why.starts_with(&format!("cannot listen on port {}, the client port of n1: ", addr.port())));
    }
}
