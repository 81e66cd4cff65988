//! The CA certificates that commands trust for `https://` endpoints.

use std::path::PathBuf;
use std::sync::OnceLock;

use rondo_client::Authorities;

/// The CA certificates from `--ca-file`.
static AUTHORITIES: OnceLock<Authorities> = OnceLock::new();

/// Parses `--ca-file`, and makes all connections of this process trust the CAs in that file instead of the system's.
pub(crate) fn trust(file: &str) -> rondo_client::Result<PathBuf> {
    let authorities = Authorities::of_file(rondo_config::typed_path(file))?;

    // The arguments name only one file, so a second call has nothing to add.
    let _ = AUTHORITIES.set(authorities);
    Ok(file.into())
}

/// Returns the CA certificates from `--ca-file`, or `None` without that flag.
pub(crate) fn configured_authorities() -> Option<Authorities> {
    AUTHORITIES.get().cloned()
}
