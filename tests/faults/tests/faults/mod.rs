//! Nodes, disks and networks that fail.

mod anti_entropy;
mod clocks;
mod cluster;
mod damage;
mod disk;
mod disk_full;
mod distance;
mod handoff;
mod kill;
mod large_siblings;
mod quorum;
mod reaping;
mod refill;
mod restored;
mod s3_input;
mod slow_disk;
mod soak;
