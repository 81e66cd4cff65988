//! Seeds that once found a defect, with a description. They run before all other seeds.

/// A seed and the defect that it found.
pub const REGRESSION_SEEDS: &[(u64, &str)] = &[
    (56, "a fallback that answered twice no longer counted as one: a sloppy read claimed to be strict"),
    (270, "the same, with a fallback that held nothing"),
    (133, "a pass over the hints for a returned node found them not yet readable, and paused for 30 s"),
    (1037, "a row that was damaged late and never read again stayed damaged: Merkle trees do not show it"),
];

/// The same for clusters whose members change.
pub const MOVING_REGRESSION_SEEDS: &[(u64, &str)] = &[
    (1621, "a node waited for ever for the rows of a member that was lost for good"),
    (6132, "two nodes accused a dead one, lost all messages about it, and never declared it down"),
    (3956, "a hint reached an owner that had just handed the key over, and no other node ever got it"),
];

/// The same, for runs in which the N of the bucket changes.
pub const RESIZING_REGRESSION_SEEDS: [(u64, &str); 2] = [
    (955, "a write kept the acknowledgements of owners that had shed the bucket, and had got it again"),
    (963, "a read kept the vote of the remaining owner from before that one had copied the others"),
];
