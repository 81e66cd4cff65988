//! `GET /v1/events`: the cluster's event history as this node has recorded it, newest first and a page at a time.
//!
//! An event records something that matters to operators, such as a member that went down or a completed backup. Its
//! texts can name buckets, keys, access tokens and backup targets that the client may not know about. The history
//! stores only the finished sentences, so those names are found in the text and removed from the response.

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

/// `GET /v1/events`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let limit = match query.get("limit") {
        Some(text) => parse_limit(text)?,
        None => LIMIT_DEFAULT,
    };
    let before = query.get("before").map(parse_before).transpose()?;

    // One extra event shows whether there is a next page.
    let mut events = state.service().history().newest(before, limit + 1);

    let client = Client::of(&parts.extensions);
    for event in &mut events {
        // The range comes first, because the permission to see it depends on the bucket's real name.
        hide_range(event, |bucket| client.sees_keys(bucket));
        hide_bucket(event, |bucket| client.sees_bucket(bucket));
        hide_token(event, |token| client.sees_token(token));
        if event.kind == EventKind::Backup && !client.sees_backups() {
            hide_backup_target(event);
        }
    }
    Ok(json(&page(events, limit)))
}

/// Replaces the name of a bucket that the client may not see.
fn hide_bucket(event: &mut Event, is_shown: impl Fn(&str) -> bool) {
    if let Some(name_span) = event.bucket_in_detail()
        && !is_shown(&event.detail[name_span.clone()])
    {
        event.detail.replace_range(name_span, "(hidden)");
    }
}

/// Replaces the name of an access token that the client may not see. If the request behind an event had a token, `by`
/// ends with `the token NAME`. This text is the only place in which any release records the token.
fn hide_token(event: &mut Event, is_shown: impl Fn(&str) -> bool) {
    if let Some((before, name)) = event.by.rsplit_once("the token ")
        && !is_shown(name)
    {
        event.by = format!("{before}the token (hidden)");
    }
}

/// Cuts off the key range of a bulk delete, unless the client may see the keys of that bucket.
fn hide_range(event: &mut Event, sees_keys: impl Fn(&str) -> bool) {
    if let Some(name_span) = event.bucket_in_detail()
        && let Some(range_start) = event.range_in_detail()
        && !sees_keys(&event.detail[name_span])
    {
        event.detail.truncate(range_start);
    }
}

/// Cuts off the target of a backup, whose detail is `NAME with COUNT keys in TARGET`.
fn hide_backup_target(event: &mut Event) {
    if let Some(target_start) = event.detail.find(" in ") {
        event.detail.truncate(target_start);
    }
}

/// The first `limit` events. If there are more, `next` is the value of `before` for the following page.
fn page(mut events: Vec<Event>, limit: usize) -> Events {
    let has_more = events.len() > limit;
    events.truncate(limit);

    let next = if has_more { events.last().map(|event| event.number) } else { None };
    Events { events: events.into_iter().map(describe_event).collect(), next }
}

fn describe_event(event: Event) -> admin::Event {
    let Event { number, at_us, node, kind, subject, detail, by } = event;
    admin::Event {
        number,
        at: rfc3339(at_us),
        node,
        kind: kind.to_string(),
        subject: non_empty(subject),
        detail,
        by: non_empty(by),
    }
}

fn non_empty(text: String) -> Option<String> {
    if text.is_empty() { None } else { Some(text) }
}

fn parse_limit(text: &str) -> Result<usize, Problem> {
    match parse_digits(text).and_then(|number| usize::try_from(number).ok()) {
        Some(limit @ 1..=LIMIT_MAX) => Ok(limit),
        _ => Err(Problem::parameter("limit", text, format!("1 to {LIMIT_MAX}"))),
    }
}

fn parse_before(text: &str) -> Result<u64, Problem> {
    parse_digits(text).ok_or_else(|| Problem::parameter("before", text, "the `next` of an earlier page"))
}

/// Parses a number that consists only of digits. `parse` alone would accept a leading `+`.
fn parse_digits(text: &str) -> Option<u64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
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
        assert_eq!(
            (parse_limit("1").unwrap(), parse_limit("1000").unwrap(), parse_before("0").unwrap()),
            (1, 1_000, 0)
        );
        for bad in ["0", "1001", "-1", "+1", "x", "99999999999999999999"] {
            assert_eq!(parse_limit(bad).unwrap_err().kind(), Kind::BadParameter, "{bad}");
        }
        for bad in ["-1", "+1", "x", "99999999999999999999"] {
            assert_eq!(parse_before(bad).unwrap_err().kind(), Kind::BadParameter, "{bad}");
        }
    }
}
