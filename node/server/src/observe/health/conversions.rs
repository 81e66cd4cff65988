//! Finds the buckets that refuse clients because they are being converted, for the status of the cluster.
//!
//! A conversion (`service/conversion.rs`) changes the mode of a bucket that already has data. It copies the keys to a
//! staging bucket, and then fills the bucket again from that copy.

use rondo_storage::store::ConversionStep;

use crate::catalogue::buckets::Buckets;
use crate::problem::Problem;

/// A problem for each bucket that refuses clients during its conversion, with the conversion's progress.
pub(super) fn problems(buckets: &Buckets) -> Vec<Problem> {
    let conversions = buckets.conversions().borrow().clone();

    let mut problems = Vec::new();
    for (bucket, conversion) in conversions {
        if !conversion.closes_bucket() {
            continue;
        }

        let is_filling = conversion.step == ConversionStep::Filling;
        // `copied` counts the keys in the staging bucket, and `written` those that are back in the bucket itself.
        problems.push(Problem::BucketConverting {
            bucket,
            copied: conversion.copied.keys,
            written: if is_filling { Some(conversion.filled.keys) } else { None },
            waits_for: conversion.obstacle,
        });
    }
    problems
}
