//! The hooks through which production code talks to the cluster simulator (`tests/sim`), and [`Random`], the seeded
//! generator that makes a run repeatable.
//!
//! The simulator runs all nodes of a cluster on one thread, and keeps a [`Simulation`] in a thread-local variable. Its
//! *checkers* examine each run for violations, such as a lost write. A node's code has four hooks:
//!
//! - [`mutant`] asks whether to run a *mutant*: a deliberate defect, which proves that the checkers find such a bug.
//! - [`reached`] counts a rare situation, which proves that the runs exercise it.
//! - [`tell`] gives the checkers a fact that clients cannot see.
//! - [`random()`] replaces the operating system's randomness with numbers that follow from the run's seed.
//!
//! Only the simulator enables the feature `simulation`. Without it no simulation can begin, and the compiler removes
//! every call of these functions.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;

mod random;

pub use random::Random;

/// The state of the simulated run on one thread, which all its nodes share.
pub struct Simulation {
    /// The generator that nodes use instead of the operating system's randomness.
    pub random: Random,
    /// The name of the [`mutant`] that all nodes run. Empty if there is none.
    pub mutant: &'static str,
    /// How often each situation was [`reached`].
    pub reached: BTreeMap<&'static str, u64>,
    /// The facts that nodes have passed to [`tell`], oldest first.
    pub told: Vec<Box<dyn Any>>,
}

thread_local! {
    static CURRENT: RefCell<Option<Simulation>> = const { RefCell::new(None) };
}

/// Begins a simulation on this thread, or ends it with `None`. Returns the previous simulation.
#[cfg(feature = "simulation")]
pub fn replace(simulation: Option<Simulation>) -> Option<Simulation> {
    CURRENT.replace(simulation)
}

/// Calls `act` with the simulation on this thread. Outside a simulation, returns `None` without calling it.
#[inline]
pub fn with<T>(act: impl FnOnce(&mut Simulation) -> T) -> Option<T> {
    if !cfg!(feature = "simulation") {
        return None;
    }
    CURRENT.with_borrow_mut(|current| current.as_mut().map(act))
}

/// Whether this thread runs a simulation.
#[inline]
pub fn is_running() -> bool {
    with(|_| ()).is_some()
}

/// Whether the simulation has switched on the deliberate defect with this name. Always false outside a simulation.
#[inline]
pub fn mutant(name: &str) -> bool {
    with(|simulation| simulation.mutant == name).unwrap_or(false)
}

/// Counts that a node has reached this situation. The simulator's tests fail if their runs hardly ever reach it.
#[inline]
pub fn reached(situation: &'static str) {
    with(|simulation| *simulation.reached.entry(situation).or_default() += 1);
}

/// Tells the checkers a fact that clients cannot see, such as the topology that a node has stored. The checkers
/// recognise a fact by its type. `fact` is called only in a simulation.
#[inline]
pub fn tell<T: Any>(fact: impl FnOnce() -> T) {
    with(|simulation| simulation.told.push(Box::new(fact())));
}

/// Returns 64 bits that follow from the run's seed. `None` outside a simulation.
#[inline]
pub fn random() -> Option<u64> {
    with(|simulation| simulation.random.bits())
}
