//! Commands for the cluster's catalogue: its buckets, their indexes, and the access tokens.

pub(crate) mod apply;
pub(crate) mod bucket;
pub(crate) mod buckets;
pub(crate) mod defaults;
pub(crate) mod index;
pub(crate) mod token;
