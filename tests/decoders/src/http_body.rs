//! The JSON bodies that change buckets and make access tokens. What they ask for is stored, and sent to every node.

use rondo_api::AccessToken;
use rondo_coordinator::Bucket;
use rondo_http::fuzzing::{changed_bucket, new_token};

use crate::http_request::check_refusal;

/// A time in 2030, in seconds since 1970.
const NOW_S: u64 = 1_900_000_000;

/// Bodies, one in each line. Each changes the bucket that the earlier ones have left, and asks for a token.
pub fn http_body(bytes: &[u8]) {
    let mut bucket = Bucket::default();
    for body in bytes.split(|byte| *byte == b'\n') {
        match changed_bucket(&bucket, body) {
            Ok(changed) => {
                let repeated = changed_bucket(&changed, body).ok();
                assert_eq!(repeated.as_ref(), Some(&changed), "a client may repeat a PUT");
                bucket = changed;
            }
            Err(response) => check_refusal(*response),
        }
        match new_token(body, NOW_S) {
            Ok(described) => check_token(&serde_json::from_str(&described).expect("the command line can read it")),
            Err(response) => check_refusal(*response),
        }
    }
}

/// A token can be named in a path, allows something, and has not expired.
fn check_token(token: &AccessToken) {
    assert!(!token.name.is_empty() && !token.name.contains(['/', '?', '%']), "{token:?}");
    assert!(!token.scopes.is_empty() && !token.buckets.is_empty(), "{token:?}");
    assert!(token.expires.as_ref().is_none_or(|expires| *expires > token.created), "{token:?}");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let all = serde_json::to_string(&Bucket::default()).expect("properties are JSON");
    let seeds = [
        &all,
        concat!(r#"{"n":5,"r":"all","w":2,"ttl":"1h","limits":{"value_bytes":9}}"#, "\n", r#"{"n":1,"limits":null}"#),
        concat!(r#"{"mode":"linearizable","lease_reads":true}"#, "\n", r#"{"mode":"eventual","conflict":"lww"}"#),
        r#"{"name":"app","scopes":["read","write"],"buckets":["app-*","b"],"expires":"90d"}"#,
        r#"{"name":"a.b","scopes":["admin"],"expires":3600,"limits":{"requests_per_second":5,"bytes_per_second":null}}"#,
    ];
    seeds.map(|seed| seed.as_bytes().to_vec()).into()
}
