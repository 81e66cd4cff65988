//! `rondo events`: shows the recent history of the cluster, such as members that joined or went down.

use rondo_api::admin::{Event, Events};

use crate::operate::cluster::report;
use crate::operate::members::arguments::EventsArgs;
use crate::terminal::failure::Failure;
use crate::terminal::output::table;

pub(crate) async fn run(args: &EventsArgs) -> Result<(), Failure> {
    let path = format!("/v1/events?limit={}", args.limit);
    report(&args.target, &path, describe).await
}

fn describe(events: &Events) -> String {
    // The node sends the newest event first. The table has it last, next to the prompt.
    let rows: Vec<_> = events.events.iter().rev().map(event_row).collect();
    table(&["time", "member", "event", "by", "detail"], &rows)
}

fn event_row(event: &Event) -> Vec<String> {
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".into());
    vec![event.at.clone(), or_dash(&event.subject), event.kind.clone(), or_dash(&event.by), event.detail.clone()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_newest_event_is_the_last_line() {
        let event = |at: &str, kind: &str, subject: Option<&str>, by: Option<&str>| Event {
            number: 1,
            node: "n1".into(),
            at: at.into(),
            kind: kind.into(),
            subject: subject.map(Into::into),
            detail: "d".into(),
            by: by.map(Into::into),
        };
        let moved = event("2026-12-22T08:00:09Z", "moved", None, None);
        let joined = event("2026-12-22T08:00:00Z", "joined", Some("n4"), Some("ada"));
        let text = describe(&Events { events: vec![moved, joined], next: None });
        let expected = "TIME                  MEMBER  EVENT   BY   DETAIL\n\
                        2026-12-22T08:00:00Z  n4      joined  ada  d\n\
                        2026-12-22T08:00:09Z  -       moved   -    d";
        assert_eq!(text, expected);
    }

    #[test]
    fn unknown_fields_do_no_harm() {
        let event =
            json!({"number": 1, "at": "t", "node": "n1", "kind": "up", "subject": null, "detail": "", "by": null});
        let events = json!({"events": [event], "next": 1});
        assert_eq!(serde_json::from_value::<Events>(events).unwrap().events.len(), 1);
    }
}
