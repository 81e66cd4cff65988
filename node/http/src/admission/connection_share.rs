//! Chooses a busy connection to close when the node is at its connection limit (`docs/internals/requests.md#overload`).
//!
//! [`connection_limit`](super::connection_limit) asks here when a new connection arrives and no open one is idle. The
//! client with the most connections gives one up. So no address can keep the others out, yet a single address, such as
//! a proxy, can use the whole limit while no other client needs a connection.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};

/// A client gives up a connection only if it has more than this many times as many connections as the client that
/// wants another. Otherwise two busy clients would keep closing each other's connections.
const EXCESS: usize = 2;
/// A client may always keep `1 / SAFE_PART` of all connections. Otherwise someone with many addresses could end the
/// requests of other clients.
const SAFE_PART: usize = 8;

/// Where connections come from: an IPv4 address, or the IPv6 network of 64 bits that one machine usually has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClientAddress(IpAddr);

/// The bits of an IPv6 address that follow its network prefix.
const IPV6_HOST_BITS: u32 = 64;

impl From<IpAddr> for ClientAddress {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V6(address) => {
                let network = address.to_bits() >> IPV6_HOST_BITS << IPV6_HOST_BITS;
                Self(Ipv6Addr::from_bits(network).into())
            }
            address @ IpAddr::V4(_) => Self(address),
        }
    }
}

/// The open connections of each client. A connection is identified by a number, and newer ones have higher numbers.
#[derive(Default)]
pub(crate) struct ConnectionShares {
    numbers: HashMap<ClientAddress, BTreeSet<u64>>,
    /// The same clients, by how many connections they have.
    ranking: BTreeSet<(usize, ClientAddress)>,
}

impl ConnectionShares {
    pub(crate) fn insert(&mut self, client: ClientAddress, number: u64) {
        self.change(client, |numbers| numbers.insert(number));
    }

    pub(crate) fn remove(&mut self, client: ClientAddress, number: u64) {
        self.change(client, |numbers| numbers.remove(&number));
    }

    /// The connection that must close, if any, so that `client` can open another while `total` connections are open.
    /// It is the newest connection of the client that has the most.
    pub(crate) fn displaced_by(&self, client: ClientAddress, total: usize) -> Option<u64> {
        let (largest_count, largest_client) = self.ranking.last()?;
        let wanted_count = self.numbers.get(&client).map_or(0, BTreeSet::len) + 1;

        let has_far_more = *largest_count > EXCESS * wanted_count;
        let exceeds_safe_part = *largest_count > total / SAFE_PART;
        if !has_far_more || !exceeds_safe_part {
            return None;
        }

        self.numbers.get(largest_client)?.last().copied()
    }

    /// Changes a client's set of connections, and keeps the ranking up to date.
    fn change(&mut self, client: ClientAddress, change: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let mut numbers = self.numbers.remove(&client).unwrap_or_default();
        self.ranking.remove(&(numbers.len(), client));

        change(&mut numbers);

        if !numbers.is_empty() {
            self.ranking.insert((numbers.len(), client));
            self.numbers.insert(client, numbers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(text: &str) -> ClientAddress {
        text.parse::<IpAddr>().unwrap().into()
    }

    #[test]
    fn a_second_client_gets_a_third_and_then_both_keep_theirs() {
        let (first, second, mut shares) = (client("10.0.0.1"), client("10.0.0.2"), ConnectionShares::default());
        (0..100).for_each(|number| shares.insert(first, number));
        assert_eq!(shares.displaced_by(first, 100), None);
        let mut next = 100;
        while let Some(number) = shares.displaced_by(second, 100) {
            assert_eq!(number, 199 - next, "the newest of the first client");
            shares.remove(first, number);
            shares.insert(second, next);
            next += 1;
        }
        assert_eq!((next, shares.displaced_by(first, 100)), (133, None));

        (0..100).for_each(|number| shares.remove(first, number));
        (100..next).for_each(|number| shares.remove(second, number));
        assert!(shares.numbers.is_empty() && shares.ranking.is_empty());
    }

    #[test]
    fn many_addresses_take_nothing_from_a_client_that_has_an_eighth() {
        let (proxy, mut shares) = (client("10.0.0.1"), ConnectionShares::default());
        (0..11).for_each(|number| shares.insert(proxy, number));
        (11..80).for_each(|number| shares.insert(client(&format!("10.0.1.{number}")), number));
        assert_eq!(shares.displaced_by(client("10.0.2.1"), 80), Some(10));
        shares.remove(proxy, 10);
        assert_eq!(shares.displaced_by(client("10.0.2.2"), 80), None);
    }

    #[test]
    fn the_addresses_of_one_machine_are_one_client() {
        assert_eq!(client("2001:db8::1"), client("2001:db8::ffff:2"));
        assert_ne!(client("2001:db8::1"), client("2001:db8:0:1::1"));
        assert_eq!(client("::ffff:10.0.0.1"), client("10.0.0.1"));
        assert_ne!(client("::ffff:10.0.0.1"), client("::ffff:10.0.0.2"));
    }
}
