//! What commands read from their user, and show.

pub(crate) mod age;
pub(crate) mod completions;
pub(crate) mod confirmation;
pub(crate) mod failure;
pub(crate) mod guesses;
pub(crate) mod help;
pub(crate) mod man;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod typed;
