//! `GET /`: the welcome page, for a new user who has just started a node. It has nothing to do with secondary indexes.

use http::header::{ACCEPT, HOST, LOCATION};
use http::{HeaderValue, Response, StatusCode};

use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::{Call, HandlerResult};

/// The address in the examples if the request has no usable `Host`.
const DEFAULT_HOST: &str = "127.0.0.1:7700";

/// Redirects a browser to the console. Other clients get five curl commands with the address from the request's `Host`.
pub(crate) async fn page(Call { parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;

    let is_browser = parts.headers.get(ACCEPT).is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
    if is_browser {
        let mut response = Response::default();
        *response.status_mut() = StatusCode::SEE_OTHER;

        // The location is relative, because a proxy may serve the node under any path.
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("./ui/"));
        return Ok(response);
    }

    let host = parts.headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = host.filter(|host| is_address(host)).unwrap_or(DEFAULT_HOST);
    Ok(with_type("text/plain; charset=utf-8", welcome_text(host)))
}

fn welcome_text(host: &str) -> String {
    format!(
        "Rondo, a replicated key-value store. Try:\n\n\
         curl -i -X PUT --data-binary 'hello' http://{host}/v1/kv/demo/greeting\n\
         curl -i http://{host}/v1/kv/demo/greeting\n\
         curl -i -X DELETE http://{host}/v1/kv/demo/greeting\n\
         curl -s http://{host}/v1/cluster\n\
         curl -s 'http://{host}/v1/ring?bucket=demo&key=greeting'\n"
    )
}

/// Whether the text can be a host and port. Users paste the examples into a shell, so no other text may appear there.
fn is_address(host: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b':' | b'-' | b'[' | b']');
    (1..=255).contains(&host.len()) && host.bytes().all(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_five_lines_to_try() {
        let page = welcome_text("[::1]:7700");
        assert_eq!(
            page.lines().filter(|line| line.starts_with("curl ") && line.contains("http://[::1]:7700/")).count(),
            5
        );
    }

    #[test]
    fn nothing_for_a_shell_comes_back() {
        assert!(is_address("n1.example:7700") && is_address("[::1]:7700"));
        for host in ["", "a b", "a;rm", "$(x)", "a'b"] {
            assert!(!is_address(host), "{host}");
        }
    }
}
