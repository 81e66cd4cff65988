//! Which client gives up a busy connection when all places are taken (`docs/decisions/0050-overload.md`).
//!
//! It is the one that has most. So no address keeps the others out, and one address can have every place while no other wants
//! one, as a proxy does.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};

/// A client gives up a connection only if it has more than this many times as many as the new one's client. Otherwise two
/// busy clients would keep closing each other's connections.
const EXCESS: usize = 2;
/// A client keeps one in this many places in any case. Otherwise someone with many addresses could end the requests of others.
const SAFE_PART: usize = 8;

/// Where connections come from: an IPv4 address, or the IPv6 network of 64 bits that one machine usually has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClientAddress(IpAddr);

impl From<IpAddr> for ClientAddress {
    fn from(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V6(address) => Self(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into()),
            address @ IpAddr::V4(_) => Self(address),
        }
    }
}

/// The numbers of the open connections of each client.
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

    /// The connection that must close for a new one of this client: the newest of the client that has most.
    pub(crate) fn displaced_by(&self, client: ClientAddress, places: usize) -> Option<u64> {
        let (most, largest) = self.ranking.last()?;
        let wanted = self.numbers.get(&client).map_or(0, BTreeSet::len) + 1;
        self.numbers.get(largest)?.last().copied().filter(|_| *most > (EXCESS * wanted).max(places / SAFE_PART))
    }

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
