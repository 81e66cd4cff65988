//! Tests of the store.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod engine_hooks;
#[path = "../../engine/tests/engine/engine_support/mod.rs"]
mod engine_support;
#[path = "../../engine/tests/engine/small_disk/mod.rs"]
mod small_disk;
mod store_aside;
mod store_batches;
mod store_buckets;
mod store_conditions;
mod store_damage;
mod store_digests;
mod store_directory;
mod store_disk;
mod store_expiry;
mod store_feed;
mod store_fences;
mod store_flushed_trees;
mod store_generations;
mod store_heads;
mod store_hints;
mod store_indexes;
mod store_instances;
mod store_large_json;
mod store_last_writer;
mod store_leases;
mod store_list;
mod store_reaping;
mod store_receipts;
mod store_recent;
mod store_registers;
mod store_removal;
mod store_removed_receipts;
mod store_restart;
mod store_seen;
mod store_sizes;
mod store_space;
mod store_support;
mod store_writes;
