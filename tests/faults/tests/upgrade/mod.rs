//! What earlier releases stored, sent and offered still works.

mod cluster_version;
mod releases;
mod rolling;
mod takeover;
