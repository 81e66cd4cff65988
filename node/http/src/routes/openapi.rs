//! `GET /openapi.json`: a description of the interface for programs.
//!
//! The document is written by hand, because the handlers parse requests themselves and there are no types to derive it
//! from. The tests here compare it with the routes and problems of the code. `tests/tests/api/openapi.rs` and `make
//! schemathesis` compare it with real responses.

use std::sync::LazyLock;

use bytes::Bytes;

use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::{Call, HandlerResult};

static DOCUMENT: LazyLock<Bytes> =
    LazyLock::new(|| include_str!("openapi.json").replacen("{version}", env!("CARGO_PKG_VERSION"), 1).into());

/// `GET /openapi.json`
pub(crate) async fn document(Call { parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(with_type("application/json", DOCUMENT.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    use crate::problem::tests::names;
    use crate::routes::table::PATHS;

    fn parsed() -> Value {
        serde_json::from_slice(&DOCUMENT).unwrap()
    }

    #[test]
    fn it_is_of_this_release() {
        assert_eq!(parsed()["info"]["version"], env!("CARGO_PKG_VERSION"));
    }

    #[test]
    fn it_has_every_path_that_is_served_and_no_other() {
        let document = parsed();
        let mut described: Vec<&str> = document["paths"].as_object().unwrap().keys().map(String::as_str).collect();
        described.sort_unstable();
        let mut paths: Vec<_> = PATHS.iter().map(|path| path.template).filter(|path| *path != "/ui").collect();
        paths.sort_unstable();
        assert_eq!(described, paths);
    }

    #[test]
    fn it_has_every_problem_and_no_other() {
        let document = parsed();
        let listed = document["components"]["schemas"]["ProblemType"]["enum"].as_array().unwrap();
        let short = |name: &Value| name.as_str().unwrap().trim_start_matches("urn:rondo:problem:").to_owned();
        let mut listed: Vec<String> = listed.iter().map(short).collect();
        listed.sort_unstable();
        assert_eq!(listed, names());
    }

    #[test]
    fn every_reference_leads_somewhere() {
        fn check(document: &Value, part: &Value) {
            if let Some(target) = part["$ref"].as_str() {
                assert!(document.pointer(target.trim_start_matches('#')).is_some(), "{target}");
            }
            part.as_object().iter().flat_map(|members| members.values()).for_each(|inner| check(document, inner));
            part.as_array().iter().for_each(|items| items.iter().for_each(|inner| check(document, inner)));
        }
        let document = parsed();
        check(&document, &document);
    }
}
