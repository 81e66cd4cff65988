//! `/ui/`: serves the console, a web application that shows and manages the cluster.
//!
//! Its files are in `node/http/ui`, and are compiled into the binary. The console runs in the browser and uses only the
//! public API, so these routes serve nothing but static files.

use http::HeaderValue;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;

use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::{Call, HandlerResult};

/// The content security policy. The page may not load from other origins, run inline scripts, or appear in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob: data:; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Builds a list of the names and contents of these files in `node/http/ui`.
macro_rules! embedded {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("../../ui/", $name)))),*] };
}

const FILES: &[(&str, &str)] = embedded! {
    "index.html" "style.css" "pages.css" "admin.js" "api.js" "app.js" "backups.js" "buckets.js" "changes.js"
    "chart.js" "columns.js" "data.js" "defaults.js" "dialog.js" "dom.js" "editor.js" "format.js" "heat-map.js"
    "home.js" "indexes.js" "json.js" "key.js" "measured.js" "members.js" "merge.js" "node-charts.js" "nodes.js"
    "page.js" "previews.js" "properties.js" "query.js" "replicas.js" "ring-drawing.js" "ring.js" "tokens.js"
    "tradeoffs.js" "value.js" "versions.js" "work.js"
};

/// `GET /ui/`
pub(crate) async fn page(Call { parts, .. }: Call<'_>) -> HandlerResult {
    serve_file("index.html", parts)
}

/// `GET /ui`
///
/// The page refers to its files by relative URLs, because a proxy may serve it under any path. Without the trailing
/// slash, the browser resolves them one directory higher, so they get the prefix `ui/`.
pub(crate) async fn page_without_slash(Call { parts, .. }: Call<'_>) -> HandlerResult {
    let mut response = serve_file("index.html", parts)?;
    let html = include_str!("../../ui/index.html").replace("=\"./", "=\"ui/");
    *response.body_mut() = html.into();
    Ok(response)
}

/// `GET /ui/{file}`
pub(crate) async fn part(Call { parts, rest, .. }: Call<'_>) -> HandlerResult {
    serve_file(&path::decode(rest)?, parts)
}

fn serve_file(name: &str, parts: &Parts) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let Some((_, content)) = FILES.iter().find(|(known, _)| *known == name) else {
        return Err(Problem::new(Kind::NoSuchRoute, format!("the console has no file {name}")));
    };

    let mut response = with_type(content_type(name), *content);
    response.headers_mut().extend([
        (CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
        (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        // A node of another release has other files under the same names.
        (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    ]);
    Ok(response)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rondo_coordinator::{BucketKind, Property};

    use super::*;

    #[test]
    fn every_file_of_the_folder_is_served() {
        let entries = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/ui")).unwrap();
        let names: BTreeSet<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        assert_eq!(names, FILES.iter().map(|(name, _)| name.to_string()).collect());
    }

    #[test]
    fn the_form_of_a_bucket_agrees_with_the_table_of_properties() {
        let form = include_str!("../../ui/properties.js");
        let have_own_controls = ["mode", "conflict", "limits", "indexes"];

        for property in Property::ALL.iter().filter(|property| !have_own_controls.contains(&property.name())) {
            let start = format!("  {}: ", property.name());
            let rows = Vec::from_iter(form.lines().filter_map(|line| line.strip_prefix(&start)));
            let kinds = match rows[..] {
                [_label] => "EVENTUAL linearizable",
                [_label, kinds] => kinds,
                _ => panic!("the form has no field for {}", property.name()),
            };

            let is_shown_if_eventual = kinds.contains("EVENTUAL") || kinds.contains("plain");
            assert_eq!(is_shown_if_eventual, property.applies_to(BucketKind::Siblings), "{start}");
            assert!(property.applies_to(BucketKind::Linearizable) || !kinds.contains("linearizable"), "{start}");
        }
    }

    /// No formatter looks at these files.
    #[test]
    fn files_and_lines_are_short() {
        for (name, content) in FILES {
            assert!(content.lines().count() <= 300, "{name}");
            assert_eq!(content.lines().find(|line| line.chars().count() > 120), None, "{name}");
        }
    }
}
