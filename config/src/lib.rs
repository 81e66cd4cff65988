//! Combines the options of all crates into one set of settings, and records the origin of each value.
//!
//! There are four layers, each of which overrides the ones before it: the defaults, the configuration file, `RONDO_*`
//! environment variables, and flags. A setting is identified by its *key* or *path*, in which a dot follows the name of
//! a section, as in `storage.cache_bytes`.
//!
//! Start reading at [`Settings`] in `settings.rs`, and then at [`Sources::load`] in `layers.rs`, which combines the
//! layers. The crate also has the cluster secret's file format and the text of access tokens.
//!
//! # Invariants
//!
//! - **F1** An unknown key is an error that names the most similar key. It is never ignored. A key of an earlier
//!   release stays valid, and gets a notice if it has no effect any more.
//! - **F2** An error says where the value was set, what it was and what is allowed. All errors are reported together.
//! - **F3** Every value has an [`Origin`].
//! - **F4** A node that other machines can reach needs a cluster secret. It also needs TLS and access tokens, unless
//!   `insecure = true` gives them up.

mod access_token;
mod certificates;
mod environment;
mod error;
mod file;
pub mod http;
mod layers;
pub mod memory;
mod schema;
pub mod secret;
pub mod settings;
mod spelling;
mod timing;

pub use access_token::AccessToken;
pub use error::{ConfigError, ConfigErrors};
pub use http::{HttpLimits, LimitError};
pub use layers::{Flag, Loaded, Origin, Row, Sources};
pub use memory::{MEMORY_MIN, MemoryError, memory_bytes};
pub use secret::{ClusterSecret, SecondSecret, SecretError};
pub use settings::{LogFormat, LogOptions, Settings, TraceOptions, is_name};
pub use spelling::typed_path;

/// The configuration file that Rondo ships: every setting with its default, commented out.
pub const SHIPPED: &str = include_str!("../rondo.toml");
