//! Commands that measure a cluster, and judge what its clients saw.

pub(crate) mod bench;
pub(crate) mod check;
