//! Nodes that join, leave, restart and move.

pub(crate) mod absent_regions;
mod checks;
mod credentials;
mod health;
mod join_faults;
mod lifecycle;
mod lost_member;
mod lost_region;
mod members;
mod moving;
mod newcomers;
mod one_cluster;
mod regions;
mod resize;
mod space;
mod topology;
