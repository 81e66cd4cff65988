//! Work without a client: repairs, hints, moves, reaping and backups.

pub(crate) mod anti_entropy;
pub(crate) mod backup;
pub(crate) mod handoff;
pub(crate) mod indexes;
pub(crate) mod intents;
pub(crate) mod maintenance;
pub(crate) mod merge;
pub(crate) mod origins;
pub(crate) mod pace;
pub(crate) mod refill;
pub(crate) mod scrub;
pub(crate) mod stability;
pub(crate) mod transfers;
pub(crate) mod workers;
