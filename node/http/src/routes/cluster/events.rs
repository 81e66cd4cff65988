//! `/v1/events`: the event history of the cluster, as this node has noted it.

use rondo_api::admin::{self, Events};
use rondo_server::{Event, EventKind};

use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::kv::siblings::rfc3339;
use crate::routes::{Call, HandlerResult};

const PARAMS: SupportedParams = SupportedParams { values: &["limit", "before"], flags: &[] };
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// `GET /v1/events`: newest first.
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let limit = query.get("limit").map(limit).transpose()?.unwrap_or(LIMIT_DEFAULT);
    let before = query.get("before").map(before).transpose()?;
    // One event more than the page has shows whether there is a next page.
    let mut events = state.service().history().newest(before, limit + 1);
    let client = Client::of(&parts.extensions);
    for event in &mut events {
        hide_range(event, |bucket| client.sees_keys(bucket));
        hide_bucket(event, |bucket| client.sees_bucket(bucket));
        hide_token(event, |token| client.sees_token(token));
    }
    if !client.sees_backups() {
        events.iter_mut().filter(|event| event.kind == EventKind::Backup).for_each(hide_target);
    }
    Ok(json(&page(events, limit)))
}

fn hide_bucket(event: &mut Event, is_shown: impl Fn(&str) -> bool) {
    if let Some(name) = event.bucket_in_detail().filter(|name| !is_shown(&event.detail[name.clone()])) {
        event.detail.replace_range(name, "(hidden)");
    }
}

/// `by` ends with `the token NAME` if the request had a token. Histories of all releases have only this text.
fn hide_token(event: &mut Event, is_shown: impl Fn(&str) -> bool) {
    if let Some((before, name)) = event.by.rsplit_once("the token ")
        && !is_shown(name)
    {
        event.by = format!("{before}the token (hidden)");
    }
}

fn hide_range(event: &mut Event, sees_keys: impl Fn(&str) -> bool) {
    if let Some((name, range)) = event.bucket_in_detail().zip(event.range_in_detail())
        && !sees_keys(&event.detail[name])
    {
        event.detail.truncate(range);
    }
}

/// The detail of a backup is `NAME with COUNT keys in TARGET`.
fn hide_target(Event { detail, .. }: &mut Event) {
    detail.truncate(detail.find(" in ").unwrap_or(detail.len()));
}

fn page(mut events: Vec<Event>, limit: usize) -> Events {
    let has_more = events.len() > limit;
    events.truncate(limit);
    let next = events.last().filter(|_| has_more).map(|event| event.number);
    Events { events: events.into_iter().map(shown).collect(), next }
}

fn shown(event: Event) -> admin::Event {
    let Event { number, at_us, node, kind, subject, detail, by } = event;
    let [subject, by] = [subject, by].map(|text| Some(text).filter(|text| !text.is_empty()));
    admin::Event { number, at: rfc3339(at_us), node, kind: kind.to_string(), subject, detail, by }
}

fn limit(text: &str) -> Result<usize, Problem> {
    let limit = number(text).and_then(|limit| usize::try_from(limit).ok()).filter(|l| (1..=LIMIT_MAX).contains(l));
    limit.ok_or_else(|| Problem::parameter("limit", text, format!("1 to {LIMIT_MAX}")))
}

fn before(text: &str) -> Result<u64, Problem> {
    number(text).ok_or_else(|| Problem::parameter("before", text, "the `next` of an earlier page"))
}

/// Parses digits. The standard library would accept a `+` before them.
fn number(text: &str) -> Option<u64> {
    text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Kind;
    use rondo_server::EventKind;
    use serde_json::json;

    fn event(number: u64, by: &str) -> Event {
        let (node, subject, detail) = ("n1".into(), "n2".into(), "it did not answer".into());
        Event { number, at_us: 1_000_000, node, kind: EventKind::Down, subject, detail, by: by.into() }
    }

    #[test]
    fn an_event_has_the_public_shape() {
        let recovered = Event { subject: String::new(), kind: EventKind::Recovered, ..event(6, "ada") };
        let shown = serde_json::to_value(page(vec![event(7, ""), recovered], 2)).unwrap();
        let expected = json!({"number": 7, "at": "1970-01-01T00:00:01Z", "node": "n1", "kind": "down", "subject": "n2",
            "detail": "it did not answer", "by": null});
        assert_eq!(shown["events"][0], expected);
        let older = &shown["events"][1];
        assert_eq!(
            (&older["kind"], &older["subject"], &older["by"]),
            (&json!("recovered"), &json!(null), &json!("ada"))
        );
        assert!(shown["next"].is_null(), "there are no more");
    }

    #[test]
    fn only_the_buckets_of_the_client_are_named() {
        for (kind, detail) in [
            (EventKind::Resizing, "bucket NAME, from n=3 to n=2"),
            (EventKind::Resized, "bucket NAME, n=2"),
            (EventKind::Deleted, "bucket NAME, 7 keys: all keys"),
            (EventKind::Refused, "7 keys of NAME from before its mode changed are now in rondo.late-writes"),
            (
                EventKind::Refused,
                "writes to keys of NAME from before its mode changed are now in rondo.late-writes (1 key)",
            ),
            (EventKind::Refused, "2 members would remain, but a bucket has 3 owners"),
        ] {
            for (bucket, shown) in [("shop", "shop"), ("payroll", "(hidden)")] {
                let mut event = Event { kind, detail: detail.replace("NAME", bucket), ..event(1, "") };
                hide_bucket(&mut event, |bucket| bucket == "shop");
                assert_eq!(event.detail, detail.replace("NAME", shown));
            }
        }
    }

    #[test]
    fn only_the_tokens_that_the_client_may_know_are_named() {
        for (by, shown) in [
            ("the token own", "the token own"),
            ("the token other", "the token (hidden)"),
            ("ada with the token other", "ada with the token (hidden)"),
            ("the token own with the token other", "the token own with the token (hidden)"),
            ("127.0.0.1:4000", "127.0.0.1:4000"),
        ] {
            let mut event = event(1, by);
            hide_token(&mut event, |token| token == "own");
            assert_eq!(event.by, shown);
        }
    }

    #[test]
    fn a_full_page_leads_to_the_next_one() {
        let page = page(vec![event(7, ""), event(6, ""), event(5, "")], 2);
        assert_eq!((page.events.len(), page.next), (2, Some(6)));
    }

    #[test]
    fn parameters_are_whole_numbers_in_their_range() {
        assert_eq!((limit("1").unwrap(), limit("1000").unwrap(), before("0").unwrap()), (1, 1_000, 0));
        for bad in ["0", "1001", "-1", "+1", "x", "99999999999999999999"] {
            assert_eq!(limit(bad).unwrap_err().kind(), Kind::BadParameter, "{bad}");
        }
        for bad in ["-1", "+1", "x", "99999999999999999999"] {
            assert_eq!(before(bad).unwrap_err().kind(), Kind::BadParameter, "{bad}");
        }
    }
}
