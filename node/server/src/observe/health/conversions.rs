//! Finds the buckets that a conversion has closed.

use rondo_storage::store::ConversionStep;

use crate::catalogue::buckets::Buckets;
use crate::problem::Problem;

pub(super) fn problems(buckets: &Buckets) -> Vec<Problem> {
    let conversions = buckets.conversions().borrow().clone();
    let closing = conversions.into_iter().filter(|(_, conversion)| conversion.closes_bucket());
    Vec::from_iter(closing.map(|(bucket, conversion)| Problem::BucketConverting {
        bucket,
        copied: conversion.copied.keys,
        written: (conversion.step == ConversionStep::Filling).then_some(conversion.filled.keys),
        waits_for: conversion.obstacle,
    }))
}
