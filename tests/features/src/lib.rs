//! Lets the demo and all test commands share one build. This crate has no code.
//!
//! Cargo builds a library with the features that the chosen packages ask for. With other features, it builds the library and
//! all its users again. So this crate asks for every library with every feature that the workspace uses, and the tests of each
//! crate depend on it. The binary that users install does not. `tests/tests/tidy` checks that nothing is missing.
