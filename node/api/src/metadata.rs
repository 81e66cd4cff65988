//! The limits and rules for the metadata of a value. They apply to request headers and to the lines of a batch.

/// Maximum number of `Rondo-Meta-…` headers of one value.
pub const META_FIELDS_MAX: usize = 32;

/// Maximum number of bytes in the names and values of those headers.
pub const META_BYTES_MAX: usize = 4 << 10;

/// Longest `Content-Type` or `Content-Encoding`, in bytes.
pub const TYPE_BYTES_MAX: usize = 1 << 10;

/// Whether this is the content type of an HTML form. It is not stored, because `curl -d` sends it with any data.
pub fn is_form(content_type: &[u8]) -> bool {
    let without_parameters = content_type.split(|&byte| byte == b';').next().unwrap_or_default();
    without_parameters.trim_ascii().eq_ignore_ascii_case(b"application/x-www-form-urlencoded")
}
