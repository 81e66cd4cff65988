//! What the sizes of buckets mean for the status: quotas that are nearly or fully used, and the buckets that fill the disks.

use rondo_api::{Advice, Check};
use rondo_storage::store::StoreStatus;

use crate::background::usage::QuotaUse;

/// The share of its quota from which a bucket gets a warning.
const NEAR_RATIO: f64 = 0.8;
/// The number of buckets that each check names.
const NAMED_MAX: usize = 5;
const HIDDEN: &str = "a bucket that this access token may not see";

/// The findings for these buckets, which begin with the fullest one. `is_shown` selects those that may be named.
pub(super) fn of_quotas(fullest: &[QuotaUse], is_shown: impl Fn(&str) -> bool) -> Vec<Advice> {
    let (reached, rest) = fullest.split_at(fullest.partition_point(|it| it.ratio() >= 1.0));
    let near = rest.iter().take_while(|it| it.ratio() >= NEAR_RATIO);
    let named = reached.iter().take(NAMED_MAX).chain(near.take(NAMED_MAX));
    named.map(|it| of_quota(it, is_shown(&it.bucket))).collect()
}

fn of_quota(of: &QuotaUse, is_shown: bool) -> Advice {
    let (who, name, quota) = match is_shown {
        true => (format!("bucket {}", of.bucket), &*of.bucket, format!("its quota of {}", in_words(of.quota.get()))),
        false => (HIDDEN.into(), "BUCKET", "its quota".into()),
    };
    let remedy = format!("Delete keys, or raise the quota: rondo bucket set {name} quota=SIZE");
    match of.ratio() {
        1.0.. => Check::QuotaReached.advice(format!("{who} has reached {quota}, and refuses writes"), remedy),
        ratio if is_shown => Check::Quota.advice(format!("{who} uses {} % of {quota}", (100.0 * ratio) as u8), remedy),
        _ => Check::Quota.advice(format!("{who} is close to {quota}"), remedy),
    }
}

/// Whether the finding is about a disk that is full, or almost full.
pub(super) fn is_about_space(advice: &Advice) -> bool {
    advice.check == Check::Space.name() || advice.problem.contains(StoreStatus::DISK_FULL)
}

/// Adds the largest buckets to the remedy for a full disk.
pub(super) fn name_largest(advice: &mut Advice, largest: &[(String, u64)], is_shown: impl Fn(&str) -> bool) {
    if largest.iter().any(|(name, _)| is_shown(name)) {
        let named = largest.iter().map(|(name, bytes)| match is_shown(name) {
            true => format!("{name} ({})", in_words(*bytes)),
            false => HIDDEN.into(),
        });
        advice.remedy += &format!(". Largest buckets, counting all replicas: {}", Vec::from_iter(named).join(", "));
    }
}

fn in_words(bytes: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    match units.into_iter().find(|(unit, _)| bytes as f64 >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit),
        None => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_full_buckets_hide_no_warning_and_a_token_learns_only_its_own_names() {
        let of = |bucket: &str, used| QuotaUse { bucket: bucket.into(), used, quota: 1_000.try_into().unwrap() };
        let all = [vec![of("full", 1_000); 9], vec![of("near", 999), of("secret", 800), of("fine", 799)]].concat();
        let found = of_quotas(&all, |name| name != "secret");
        let expected = [
            "bucket full has reached its quota of 1.0 kB, and refuses writes",
            "bucket near uses 99 % of its quota of 1.0 kB",
            "a bucket that this access token may not see is close to its quota",
        ];
        assert_eq!(Vec::from_iter(found[NAMED_MAX - 1..].iter().map(|it| &*it.problem)), expected);
        assert!(found.iter().all(|it| !it.remedy.contains("secret")));

        let mut full = Check::Space.advice("the disk of n1 is almost full", "Delete data");
        name_largest(&mut full, &[("secret".into(), 3_000_000_000), ("logs".into(), 2_500_000)], |name| name == "logs");
        assert_eq!(
            full.remedy,
            format!("Delete data. Largest buckets, counting all replicas: {HIDDEN}, logs (2.5 MB)")
        );
    }
}
