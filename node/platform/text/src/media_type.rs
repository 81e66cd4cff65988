//! Recognises JSON by the content type of a request or a stored value.

/// Whether the content type is `application/json` or ends in `+json`, such as `application/merge-patch+json`. Letter
/// case and parameters such as `; charset=utf-8` are ignored.
pub fn is_json(content_type: &str) -> bool {
    let without_parameters = content_type.split(';').next().unwrap_or_default();
    let media_type = without_parameters.trim().to_ascii_lowercase();
    media_type == "application/json" || media_type.ends_with("+json")
}
