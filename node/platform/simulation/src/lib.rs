//! What the code of a node tells a simulation, and what it asks of it.
//!
//! Only the simulator enables the feature `simulation`. Without it no simulation can begin, and the compiler removes every
//! call of these functions.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;

mod random;

pub use random::Random;

/// The simulation on one thread.
pub struct Simulation {
    /// Replaces the randomness of the system.
    pub random: Random,
    /// The name of the defect that all nodes have, or an empty one.
    pub mutant: &'static str,
    /// How often each situation was [`reached`].
    pub reached: BTreeMap<&'static str, u64>,
    /// What the nodes [`tell`] the checkers.
    pub told: Vec<Box<dyn Any>>,
}

thread_local! {
    static CURRENT: RefCell<Option<Simulation>> = const { RefCell::new(None) };
}

/// Begins or ends a simulation on this thread. Returns the previous one.
#[cfg(feature = "simulation")]
pub fn replace(simulation: Option<Simulation>) -> Option<Simulation> {
    CURRENT.replace(simulation)
}

/// Calls `act` with the simulation on this thread, if there is one.
#[inline]
pub fn with<T>(act: impl FnOnce(&mut Simulation) -> T) -> Option<T> {
    if cfg!(feature = "simulation") { CURRENT.with_borrow_mut(|current| current.as_mut().map(act)) } else { None }
}

/// Whether this thread runs a simulation.
#[inline]
pub fn is_running() -> bool {
    with(|_| ()).is_some()
}

/// Whether a simulation gives the nodes this defect, to prove that its checkers find it.
#[inline]
pub fn mutant(name: &str) -> bool {
    with(|simulation| simulation.mutant == name).unwrap_or(false)
}

/// Counts a situation. Tests fail if their runs hardly ever reach it.
#[inline]
pub fn reached(situation: &'static str) {
    with(|simulation| *simulation.reached.entry(situation).or_default() += 1);
}

/// Tells the checkers a fact that clients cannot see.
#[inline]
pub fn tell<T: Any>(fact: impl FnOnce() -> T) {
    with(|simulation| simulation.told.push(Box::new(fact())));
}

/// Returns 64 bits that follow from the seed. `None` outside of a simulation.
#[inline]
pub fn random() -> Option<u64> {
    with(|simulation| simulation.random.bits())
}
