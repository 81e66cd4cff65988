//! The rules for what is stored beside a value, whether it comes in headers or in a line of a batch.

/// Maximum number of `Rondo-Meta-…` headers of one value.
pub const META_FIELDS_MAX: usize = 32;
/// Maximum number of bytes in their names and values.
pub const META_BYTES_MAX: usize = 4 << 10;
/// Longest `Content-Type` or `Content-Encoding`, in bytes.
pub const TYPE_BYTES_MAX: usize = 1 << 10;

/// Whether this is the type that `curl -d` sends with any data. It is not stored.
pub fn is_form(content_type: &[u8]) -> bool {
    let essence = content_type.split(|&byte| byte == b';').next().unwrap_or_default().trim_ascii();
    essence.eq_ignore_ascii_case(b"application/x-www-form-urlencoded")
}
