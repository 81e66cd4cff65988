//! R + W > N means read-your-writes: a read covers every write that W replicas acknowledged before the read began.

use rondo_storage::versions::{Dot, Object};

use super::name;
use crate::history::{At, History, KeyHistory, Label, ReadRecord};

/// Name of the invariant.
pub const NAME: &str = "R + W > N means read-your-writes";

/// Returns the writes that a read with R votes must know if it begins now.
#[must_use]
pub fn must_cover(of_key: &KeyHistory, r: u8) -> Vec<(Label, Dot)> {
    let overlaps = of_key.acknowledged.iter().filter(|write| !write.write.sloppy && write.write.w + r > write.write.n);
    overlaps.map(|write| (write.write.label.clone(), write.dot)).collect()
}

/// Checks a successful read.
pub fn on_read(history: &mut History, asked: &ReadRecord, object: &Object, at: At) {
    let of_key = history.keys.get(&asked.key);
    let is_known = |dot: Dot| of_key.is_some_and(|of_key| of_key.is_known(object, dot));
    let lacking = asked.must_cover.iter().filter(|(_, dot)| !is_known(*dot));
    let lost =
        |label: &Label| of_key.and_then(|key| key.writes.get(label)).is_some_and(|write| history.may_be_lost(write));
    let lacking: Vec<_> = lacking.filter(|(label, _)| !lost(label)).collect();
    for (label, dot) in lacking {
        history.violated(
            NAME,
            at,
            format!("{:?}: a read with R={} lacks {} ({dot:?})", asked.key, asked.r, name(label)),
        );
    }
}
