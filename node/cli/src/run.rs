//! Commands that run other programs. Unlike most commands they leave the user's umask alone, because the programs
//! inherit it.

pub(crate) mod follow;
pub(crate) mod hook;
pub(crate) mod lock;
pub(crate) mod update;
