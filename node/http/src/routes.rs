//! The handlers.

pub(crate) mod admin;
pub(crate) mod bulk;
pub(crate) mod cluster;
pub(crate) mod console;
pub(crate) mod index;
pub(crate) mod kv;
pub(crate) mod openapi;
