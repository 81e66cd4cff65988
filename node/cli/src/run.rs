//! Commands that run other programs. These get the user's umask, and not that of `rondo`.

pub(crate) mod follow;
pub(crate) mod hook;
pub(crate) mod lock;
pub(crate) mod update;
