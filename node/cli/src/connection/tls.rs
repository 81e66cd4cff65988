//! TLS for the connections of the command line.

use std::path::PathBuf;
use std::sync::OnceLock;

use rondo_client::Authorities;

/// The authorities of `--ca-file`.
static AUTHORITIES: OnceLock<Authorities> = OnceLock::new();

/// Parses `--ca-file`: from now on, all connections of this process trust the authorities in the file, instead of those of
/// the system.
pub(crate) fn trust(file: &str) -> rondo_client::Result<PathBuf> {
    // The arguments name one file.
    let _ = AUTHORITIES.set(Authorities::of_file(rondo_config::typed_path(file))?);
    Ok(file.into())
}

/// The authorities that the arguments name.
pub(crate) fn given() -> Option<Authorities> {
    AUTHORITIES.get().cloned()
}
