//! Derives the name and the ports of each node of `rondo dev` from its number.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use crate::terminal::failure::Failure;

/// The largest number of nodes in a local cluster.
pub(crate) const NODES_MAX: u8 = 16;

/// The distance between the ports of one node and those of the next.
const PORT_STRIDE: u32 = 10;

/// A node's number, counted from 1, and its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) number: u8,
    pub(super) client: SocketAddr,
    pub(super) peer: SocketAddr,
}

impl Ports {
    /// Assigns the ports of a node. With the base port 7700, `n1` gets 7700 and 7701, and `n2` gets 7710 and 7711.
    pub(super) fn of_node(base: u16, number: u8) -> Result<Self, Failure> {
        let client_port = u32::from(base) + PORT_STRIDE * (u32::from(number) - 1);
        let peer_port = client_port + 1;

        let (Some(client), Some(peer)) = (localhost(client_port), localhost(peer_port)) else {
            return Err(Failure::Usage(format!(
                "--base-port {base}: node {number} would need port {peer_port}, but ports end at 65535"
            )));
        };
        Ok(Self { number, client, peer })
    }

    /// Binds both ports for a moment. One clear error now is better than a node that exits later.
    pub(super) fn check_free(&self) -> Result<(), Failure> {
        self.check_client_port()?;
        self.try_bind(self.peer, "peer")
    }

    pub(super) fn check_client_port(&self) -> Result<(), Failure> {
        self.try_bind(self.client, "client")
    }

    fn try_bind(&self, address: SocketAddr, what: &str) -> Result<(), Failure> {
        match TcpListener::bind(address) {
            Ok(_) => Ok(()),
            Err(error) => Err(self.listen_failure(address.port(), what, &error)),
        }
    }

    /// Returns the error for a port that cannot be bound. `what` is `client` or `peer`.
    pub(super) fn listen_failure(&self, port: u16, what: &str, error: &std::io::Error) -> Failure {
        let name = node_name(self.number);
        Failure::Failed(format!(
            "cannot listen on port {port}, the {what} port of {name}: {error}; use --base-port to choose other ports"
        ))
    }
}

/// Returns the loopback address with this port, or `None` if the port is out of range.
fn localhost(port: u32) -> Option<SocketAddr> {
    let port = u16::try_from(port).ok()?;
    Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
}

/// Returns the name of a node. It is also the name of its data directory.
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
