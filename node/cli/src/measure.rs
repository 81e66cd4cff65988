//! The commands that measure a cluster (`rondo bench`) and check the responses that its clients got (`rondo check`).

pub(crate) mod bench;
pub(crate) mod check;
