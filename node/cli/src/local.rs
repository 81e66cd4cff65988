//! The commands that start nodes on this machine, or prepare what nodes need: settings, secrets and certificates.

pub(crate) mod cert;
pub(crate) mod config;
pub(crate) mod dev;
pub(crate) mod fork;
pub(crate) mod helm_hook;
pub(crate) mod secret;
pub(crate) mod serve;
