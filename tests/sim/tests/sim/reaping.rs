//! Deleted objects leave the disks while hints, late messages and old disks may still have what they had replaced. In
//! these clusters most objects are deleted soon. `make sim KIND=reaping SEED=n` prints one.

use rondo_sim::Kind;
use rondo_sim::many::run_all;

use crate::search::seeds;

/// Number of seeds, each a minute of virtual time.
const SEEDS: u64 = 40;

#[test]
fn nothing_comes_back_after_its_row_is_gone() {
    let happens = ["rows reaped", "partitions settled", "old disks", "lost disks", "hints sent", "pauses"];
    run_all(Kind::Reaping, seeds(SEEDS), |_| {}).check(&happens);
}
