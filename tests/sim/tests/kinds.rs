//! One simulation of each kind. The program `sim` runs more seeds and the scripted scenes.

use rondo_sim::kinds;
use rondo_sim::many::run_all;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[test]
fn every_invariant_holds_in_one_run_of_each_kind() {
    let summary = run_all(kinds::ALL.into_iter().map(|kind| kind(0)), |_| {});
    summary.check(&["writes acknowledged", "reads answered", "hints sent", "rows copied"]);
}
