//! Tests of the engines.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod engine_conformance;
mod engine_copies;
mod engine_damage;
mod engine_erasure;
mod engine_files;
mod engine_gaps;
mod engine_generations;
mod engine_kill;
mod engine_space;
mod engine_support;
mod engine_values;
mod small_disk;
