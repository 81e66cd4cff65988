//! The types of the route [`table`](super::table), and the lookup of a request in it.
//!
//! The table is a list of [`Path`]s, each with one [`Route`] for every method that it supports. The router calls
//! [`RouteMatch::of`] once for each request. That lookup never fails, because a request without a route must still be
//! authorised and counted. Its 404 or 405 comes later, from [`RouteMatch::route`].

use bytes::Bytes;
use http::Method;
use http_body_util::{Either, Full};

use crate::admission::Class;
use crate::auth::access::RequiredAccess;
use crate::auth::audit::Audit;
use crate::problem::{Kind, Problem};
use crate::request::guesses::{self, POST_ADVICE};
use crate::request::path;
use crate::router::{Body, OBJECTS};
use crate::routes::table::{Handler, PATHS};
use crate::telemetry::metrics::Operation;

/// How much of an unknown path a 404 quotes.
const QUOTED_PATH_CHARS_MAX: usize = 100;

/// One method on one path: a row of the table.
#[derive(Debug)]
pub(crate) struct Route {
    /// `GET` stands for `HEAD` too.
    pub(crate) method: &'static str,
    pub(crate) handler: Handler,
    /// What the client's access token must allow.
    pub(crate) need: RequiredAccess,
    /// Whether and how the request is recorded in the audit log.
    pub(crate) audit: Audit,
    /// The label under which the request is counted.
    pub(crate) metric: Operation,
    /// The admission limit that the request counts towards.
    pub(crate) class: Class<'static>,
}

impl Route {
    /// Whether the response depends on the members or the catalogue, which a node lacks until it is admitted to a
    /// cluster. The health probes, the web pages and the log work before then, because they show why the node is
    /// waiting.
    pub(crate) fn needs_cluster(&self) -> bool {
        let is_log = matches!(self.handler, Handler::readLog | Handler::setLogLevel);
        let is_probe_or_page = matches!(self.need, RequiredAccess::Nothing | RequiredAccess::Metrics);
        !is_log && !is_probe_or_page
    }

    /// Whether the route reads, writes or watches keys.
    pub(crate) fn is_of_data(&self) -> bool {
        self.metric.is_of_objects() || self.handler.covers_a_range()
    }

    /// Whether the router refuses a request that has a body.
    ///
    /// The handlers of these routes ignore a body, so they would not do what its sender meant. For example, a bulk
    /// delete with a filter in its body would delete more keys than intended. Reads and the DELETE of one named thing
    /// also ignore a body, but harmlessly. They accept one, because programs may rely on that.
    pub(crate) fn refuses_body(&self) -> bool {
        matches!(
            self.handler,
            Handler::addToObject | Handler::deleteObjects | Handler::deleteBucket | Handler::cancelConversion
        )
    }

    /// If a POST to a key was refused for having a body, adds advice on the request that the client probably meant.
    pub(crate) fn explain_body(&self, refusal: Problem) -> Problem {
        if !matches!(self.handler, Handler::addToObject) || refusal.kind() != Kind::BadRequest {
            return refusal;
        }

        let detail = format!("{}. {POST_ADVICE}", refusal.detail());
        refusal.with_detail(&detail)
    }
}

impl Handler {
    /// Whether the handler reads or changes keys that the request does not name.
    pub(crate) fn covers_a_range(self) -> bool {
        matches!(self, Self::listKeys | Self::deleteObjects | Self::watchBucket)
    }
}

/// A path with its routes.
#[derive(Debug)]
pub(crate) struct Path {
    /// The path as OpenAPI writes it, such as `/v1/buckets/{bucket}/indexes/{name}`. The first variable stands for one
    /// segment, and a second variable for the whole rest of the path.
    pub(crate) template: &'static str,
    pub(crate) routes: &'static [Route],
    /// The template up to its first variable: `/v1/buckets/` in the example.
    fixed: &'static str,
    /// The template after its first variable, up to the second one or the end: `/indexes/` in the example.
    middle: &'static str,
    /// The number of variables in the template.
    variables: u8,
}

impl Path {
    /// Splits the template at compile time, so that matching a request only compares strings.
    pub(super) const fn new(template: &'static str, routes: &'static [Route]) -> Self {
        let mut fixed = template;
        let mut middle = "";
        let mut variables = 0;

        // The scan runs backwards, so the first variable is the last one to set `fixed` and `middle`.
        let mut at = template.len();
        while at > 0 {
            at -= 1;
            match template.as_bytes()[at] {
                b'{' => {
                    fixed = template.split_at(at).0;
                    variables += 1;
                }
                b'}' => middle = fixed.split_at(at + 1).1,
                _ => {}
            }
        }

        Self { template, routes, fixed, middle, variables }
    }

    fn matches(&self, path: &str) -> bool {
        let Some(rest) = path.strip_prefix(self.fixed) else { return false };

        match self.variables {
            0 => rest.is_empty(),
            1 => !rest.is_empty() && after_first_segment(rest) == self.middle,
            // A path such as `/v1/local/{bucket}/{key}` matches even without a key, so that its handler can tell the
            // client what is missing.
            _ if self.middle == "/" => true,
            _ => after_first_segment(rest).starts_with(self.middle),
        }
    }

    /// A 405 that lists the methods of this path.
    fn not_allowed(&self) -> Problem {
        let methods = self.routes.iter().map(|route| if route.method == "GET" { "GET, HEAD" } else { route.method });
        let methods = methods.collect::<Vec<_>>().join(", ");

        let mut detail = format!("this path supports {methods}");
        if let Some(advice) = guesses::of_method(self.template) {
            detail = format!("{detail}; {advice}");
        }

        Problem::new(Kind::MethodNotAllowed, detail).allow(methods)
    }
}

/// Returns `/b/c` for `a/b/c`, and an empty string if there is no slash.
fn after_first_segment(path: &str) -> &str {
    path.find('/').map_or("", |at| &path[at..])
}

/// The result of looking up a request in the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RouteMatch {
    /// `None` if no path matches.
    path: Option<&'static Path>,
    /// `None` if no path matches, or if the path does not support the method.
    route: Option<&'static Route>,
}

impl RouteMatch {
    pub(crate) fn of(method: &Method, path: &str) -> Self {
        let method = if method == Method::HEAD { "GET" } else { method.as_str() };
        let path = PATHS.iter().find(|known| known.matches(path));
        let route = path.and_then(|path| path.routes.iter().find(|route| route.method == method));
        Self { path, route }
    }

    /// Returns the route, a 405 for an unsupported method, or a 404 for an unknown path.
    pub(crate) fn route(self, path: &str) -> Result<&'static Route, Problem> {
        match (self.route, self.path) {
            (Some(route), _) => Ok(route),
            (None, Some(known)) => Err(known.not_allowed()),
            (None, None) => Err(no_such_route(path)),
        }
    }

    /// The request's path from its first variable on.
    pub(crate) fn rest(self, path: &str) -> &str {
        self.path.and_then(|known| path.get(known.fixed.len()..)).unwrap_or_default()
    }

    /// The bucket in the path, if the route has one and its name is valid.
    pub(crate) fn bucket(self, path: &str) -> Option<String> {
        let RequiredAccess::Bucket(_) = self.need() else { return None };
        let first_segment = self.rest(path).split('/').next()?;
        path::bucket(first_segment).ok()
    }

    pub(crate) fn handler(self) -> Option<Handler> {
        self.route.map(|route| route.handler)
    }

    /// What the client's access token must allow.
    pub(crate) fn need(self) -> RequiredAccess {
        if let Some(route) = self.route {
            return route.need;
        }

        // For an unsupported method, use the path's last route. The table lists reads first, so if the path can be
        // changed, a client needs the right to change it in order to get the 405.
        if let Some(last_route) = self.path.and_then(|path| path.routes.last()) {
            return last_route.need;
        }

        // Only a client with a token learns that there is no such path.
        RequiredAccess::Token
    }

    pub(crate) fn needs_cluster(self) -> bool {
        self.route.is_some_and(Route::needs_cluster)
    }

    pub(crate) fn audit(self) -> Audit {
        self.route.map_or(Audit::No, |route| route.audit)
    }

    pub(crate) fn metric(self) -> Operation {
        self.route.map_or(Operation::Other, |route| route.metric)
    }
}

/// A 404 that points to the path which the client probably meant.
fn no_such_route(path: &str) -> Problem {
    let path: String = path.chars().take(QUOTED_PATH_CHARS_MAX).collect();
    let others = "see also /v1/buckets, /v1/batch, /v1/transaction, /v1/cluster, /readyz and /openapi.json";

    let detail = match guesses::of_path(&path) {
        Some(advice) => format!("there is no {path}; {advice}"),
        None => format!("there is no {path}; objects are at {OBJECTS}{{bucket}}/{{key}}; {others}"),
    };
    Problem::new(Kind::NoSuchRoute, detail)
}

/// Converts the different bodies that handlers return into the one type that the router sends.
pub(super) trait IntoBody {
    fn into_body(self) -> Body;
}

impl IntoBody for Body {
    fn into_body(self) -> Body {
        self
    }
}

impl IntoBody for Full<Bytes> {
    fn into_body(self) -> Body {
        Either::Left(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_server::Scope::{Admin, Read, Write};

    fn found(request: &str) -> RouteMatch {
        let (method, path) = request.split_once(' ').unwrap();
        RouteMatch::of(&method.parse().unwrap(), path)
    }

    #[test]
    fn no_path_hides_a_later_one() {
        for path in PATHS {
            assert_eq!(RouteMatch::of(&Method::GET, path.template).path.unwrap().template, path.template);
        }
    }

    #[test]
    fn every_request_needs_what_it_does() {
        for (need, requests) in [
            (RequiredAccess::Bucket(&[Read]), "GET /v1/kv/b/k, HEAD /v1/kv/b, GET /v1/terraform/b/s, GET /v1/watch/b"),
            (
                RequiredAccess::Bucket(&[Read]),
                "GET /v1/buckets/b, GET /v1/buckets/b/indexes, GET /v1/buckets/b/indexes/i",
            ),
            (RequiredAccess::Bucket(&[Admin]), "PUT /v1/buckets/b/indexes/i, DELETE /v1/buckets/b/indexes/i"),
            (RequiredAccess::Token, "GET /v1/buckets/b/other, GET /v1/buckets/b/other/i"),
            (RequiredAccess::Bucket(&[Write]), "PUT /v1/kv/b/k, DELETE /v1/kv/b/k, DELETE /v1/kv/b, POST /v1/kv/b"),
            (RequiredAccess::Bucket(&[Write]), "DELETE /v1/terraform/b/s, LOCK /v1/terraform/b/s"),
            (RequiredAccess::Bucket(&[Read, Write]), "POST /v1/kv/b/k, PATCH /v1/kv/b/k"),
            (RequiredAccess::Bucket(&[Admin]), "HEAD /v1/local/b/k, GET /v1/replicas/b/k, PUT /v1/buckets/b"),
            (RequiredAccess::Cluster, "GET /v1/tokens, DELETE /v1/tokens/a, POST /v1/admin/leave, GET /v1/admin/log"),
            (
                RequiredAccess::Backups,
                "POST /v1/admin/backup/7, GET /v1/admin/backups, GET /v1/admin/backup/definitions",
            ),
            (RequiredAccess::Token, "GET /v1/nodes, GET /v1/admin/backup, GET /v1/cluster, GET /v1/later"),
            (RequiredAccess::Bucket(&[Write]), "PUT /v1/kv/b"),
            (RequiredAccess::Bucket(&[Admin]), "POST /v1/buckets/b"),
            (RequiredAccess::Nothing, "GET /readyz, POST /readyz, GET /ui/app.js"),
        ] {
            requests.split(", ").for_each(|request| assert_eq!(found(request).need(), need, "{request}"));
        }
    }

    #[test]
    fn changes_are_audited_and_requests_for_data_are_not() {
        for path in PATHS {
            let is_of_data = ["/v1/kv/", "/v1/terraform/", "/v1/batch", "/v1/transaction"].contains(&path.fixed);
            for route in path.routes.iter().filter(|route| is_of_data || route.method != "GET") {
                assert_eq!(matches!(route.audit, Audit::No | Audit::Range), is_of_data, "{route:?}");
            }
        }
        let audits = ["GET /v1/tokens", "POST /v1/tokens", "GET /v1/local/b/k", "POST /v1/admin/backup/7"];
        assert_eq!(audits.map(|request| found(request).audit()), [Audit::No, Audit::Token, Audit::Read, Audit::Page]);
    }

    #[test]
    fn the_documentation_lists_every_route() {
        let page = include_str!("../../../../docs/reference/api.md");
        let section = page.split("## Routes").nth(1).and_then(|rest| rest.split("\n## ").next()).unwrap();
        for path in PATHS.iter().map(|path| path.template).filter(|path| *path != "/ui") {
            // The commands for the members share a row.
            let command = path.strip_prefix("/v1/admin/").unwrap_or(path);
            let is_listed = |name: &&str| ["`", "?"].iter().any(|end| section.contains(&format!("`{name}{end}")));
            assert!([path, command].iter().any(is_listed), "{path} is not in docs/reference/api.md");
        }
    }
}
