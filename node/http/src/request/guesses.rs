//! Advice for requests that users of Redis, etcd, DynamoDB or S3 try first.
//!
//! When a request is refused for an unknown path, method or parameter, these functions guess what the client has meant.
//! The advice only extends the text of the error: a guess is never carried out.

/// The advice for a POST to a key that is not an increment.
pub(crate) const POST_ADVICE: &str = "A POST to a key increments a number, as in ?add=1. To store a value, send a PUT, \
    or a POST to /v1/kv/{bucket} if Rondo should choose the key";

const WATCH_ADVICE: &str =
    "to watch a key, send GET /v1/watch/{bucket}?prefix={key}, and skip the events of longer keys";

/// What to send instead of a path that has no route.
pub(crate) fn of_path(path: &str) -> Option<&'static str> {
    if path.starts_with("/v1/buckets/") && path.ends_with("/convert") {
        return Some("POST /v1/buckets/{bucket}/conversion changes the kind of a bucket");
    }

    // The path begins with a slash, so its first segment is empty. etcd's paths begin with `/v3`.
    let mut segments = path.split('/').skip(1);
    let api_version = segments.next()?;
    let resource = segments.next()?;
    match (api_version, resource) {
        ("v1" | "v3", "watch") => Some(WATCH_ADVICE),
        ("v1" | "v3", "lease") => Some("there are no leases; store a key with ?ttl=, and renew it with a PATCH"),
        _ => None,
    }
}

/// What to send instead of a method that the path with this template does not have.
pub(crate) fn of_method(template: &str) -> Option<&'static str> {
    match template {
        "/" => Some("Rondo does not speak the protocols of DynamoDB or S3; objects are at /v1/kv/{bucket}/{key}"),
        "/v1/buckets" => Some("you do not need to create a bucket; PUT /v1/buckets/{bucket} sets its properties"),
        "/v1/kv/{bucket}" => Some(
            "it names a bucket, but no key. Every key belongs to a bucket, which you do not need to create: \
             PUT /v1/kv/{bucket}/{key} stores a value, for example at /v1/kv/fruit/apple",
        ),
        _ => None,
    }
}

/// What to send instead of an unknown parameter, to a route that has the `known` ones.
pub(crate) fn of_parameter(name: &str, known: &[&str]) -> Option<&'static str> {
    // The kind of route is recognised by a parameter that is typical of it.
    let is_write = known.contains(&"if_field");
    let is_get = known.contains(&"sibling");
    let is_listing = known.contains(&"cursor");
    let is_watch = known.contains(&"once");

    // `max-keys`, `max_keys` and `MaxKeys` all become `maxkeys`.
    let normalised = rondo_text::word(name).replace('-', "");
    let advice = match normalised.as_str() {
        "watch" | "wait" if is_get => WATCH_ADVICE,
        "key" if is_watch => WATCH_ADVICE,
        "nx" | "xx" | "prevexist" if is_write => {
            "send If-None-Match: * to write only a new key, or If-Match: * to write only an existing one"
        }
        "cas" | "prevvalue" | "previndex" if is_write => "send the ETag of a read in If-Match",
        "ex" | "px" | "expire" | "expires" if known.contains(&"ttl") => "send ttl, as in ?ttl=60s",
        "ttl" if is_get => "the response header Rondo-Expires says when a value expires",
        "revision" | "rev" | "versionid" if is_get => "Rondo keeps no earlier versions of a value",
        "consistent" | "consistentread" | "consistency" if known.contains(&"r") => "send r=strong or w=strong",
        "recurse" | "recursive" if is_get || is_write => {
            "to list or delete many keys, send the request to /v1/kv/{bucket}?prefix={prefix}"
        }
        "match" | "pattern" if is_listing => "send a prefix, which has no wildcards",
        "keys" | "key" if is_listing => "to read several keys, send a get line for each to POST /v1/batch",
        "offset" | "skip" | "page" if is_listing => {
            "pages have no numbers; send the next of the previous page as cursor"
        }
        "append" if is_write => "to append to a value, read it, and write it back with its ETag in If-Match",
        "maxkeys" if is_listing => "send limit",
        "continuationtoken" if is_listing => "send the next of the previous page as cursor",
        _ => return None,
    };
    Some(advice)
}
