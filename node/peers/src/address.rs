//! The address that each node advertises to its peers, which is looked up when a connection is opened.
//!
//! A node is identified by its id, and its address can change. All workers read the address book without a lock. A
//! change replaces the whole map with a modified copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rondo_ring::NodeId;

/// Maps each node to its advertised "host:port". Host names stay unresolved, because their addresses can change.
#[derive(Debug, Default)]
pub struct AddressBook {
    addresses: ArcSwap<BTreeMap<NodeId, Arc<str>>>,
}

impl AddressBook {
    /// Creates an empty address book.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the address of a node.
    pub fn get(&self, node: NodeId) -> Option<Arc<str>> {
        self.addresses.load().get(&node).cloned()
    }

    /// Sets the address of a node. Working connections stay open.
    pub fn set(&self, node: NodeId, address: &str) {
        if self.get(node).as_deref() == Some(address) {
            return;
        }

        let address: Arc<str> = address.into();
        self.addresses.rcu(|old| {
            let mut new = BTreeMap::clone(old);
            new.insert(node, Arc::clone(&address));
            new
        });
    }

    pub(super) fn remove(&self, node: NodeId) {
        self.addresses.rcu(|old| {
            let mut new = BTreeMap::clone(old);
            new.remove(&node);
            new
        });
    }
}
