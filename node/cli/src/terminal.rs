//! Interaction with the user: help, parsers for flags, prompts, output, progress and errors.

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
