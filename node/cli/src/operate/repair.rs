//! `rondo repair`: shows the state of one node's anti-entropy and disk scrub, and starts them on request.

use http::Method;
use rondo_api::{Repair, SyncPeer};
use rondo_client::Request;
use rondo_text::counted;

use crate::arguments::RepairArgs;
use crate::connection::client::{ATTEMPT_TIMEOUT, call};
use crate::operate::cluster::report;
use crate::terminal::failure::Failure;
use crate::terminal::output::{bytes, say, table};

pub(crate) async fn run(args: &RepairArgs) -> Result<(), Failure> {
    if args.now || args.scrub {
        start_repair(args).await?;
    }

    report(&args.target, "/v1/repair", describe).await
}

/// Starts anti-entropy, and with `--scrub` also a scrub. Does not wait for them.
async fn start_repair(args: &RepairArgs) -> Result<(), Failure> {
    let mut request = Request::new(Method::POST, "/v1/admin/repair");
    if args.scrub {
        request = request.header("Content-Type", "application/json").body("{\"scrub\":true}");
    }
    call(&args.target.endpoint, request, ATTEMPT_TIMEOUT).await?.successful()?;

    say("rondo: the node is comparing its data with all other nodes");
    if args.scrub {
        say("rondo: the node is scrubbing its disk: it erases deleted values, and verifies all data");
    }
    Ok(())
}

fn describe(repair: &Repair) -> String {
    let scrub = &repair.scrub;
    let left_to_scrub = match scrub.left_bytes {
        Some(left) => bytes(left),
        None => "the whole disk".into(),
    };

    let mut summary = format!(
        "{}, last in sync with all nodes: {}\n{}, {} repaired on this node, {} sent, {} received\n\
         disk scrub: {} checked, {} left, last completed: {}\ndeleted values erased up to: {}",
        repair.state,
        or_never(&repair.last_complete),
        counted(repair.exchanges, "exchange", "exchanges"),
        counted(repair.keys_repaired, "key", "keys"),
        bytes(repair.bytes_sent),
        bytes(repair.bytes_received),
        bytes(scrub.checked_bytes),
        left_to_scrub,
        or_never(&scrub.last_complete),
        or_never(&scrub.erased_before),
    );
    if let Some(error) = &scrub.erasure_error {
        summary = format!("{summary}\nthe last erasure was incomplete: {error}");
    }

    let rows: Vec<_> = repair.peers.iter().map(peer_row).collect();
    format!("{summary}\n\n{}", table(&["node", "in sync", "last in sync"], &rows))
}

fn peer_row(peer: &SyncPeer) -> Vec<String> {
    let in_sync = if peer.in_sync { "yes" } else { "no" };
    vec![peer.name.clone(), in_sync.to_string(), or_never(&peer.last_success)]
}

fn or_never(time: &Option<String>) -> String {
    time.as_deref().unwrap_or("never").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn it_says_with_whom_the_node_agrees() {
        let repair = json!({"state": "idle", "last_complete": null, "exchanges": 7, "keys_repaired": 3,
            "bytes_sent": 2048, "bytes_received": 1, "peers": [{"name": "n2", "in_sync": true,
            "last_success": "2026-01-01T00:00:00Z"}, {"name": "n3", "in_sync": false, "last_success": null}],
            "scrub": {"state": "running", "last_complete": null, "checked_bytes": 1024, "left_bytes": 2048}});
        let text = describe(&serde_json::from_value(repair).unwrap());
        assert!(
            text.starts_with(
                "idle, last in sync with all nodes: never\n7 exchanges, 3 keys repaired on this node, 2.00 KiB sent"
            ),
            "{text}"
        );
        assert!(text.contains("disk scrub: 1.00 KiB checked, 2.00 KiB left, last completed: never"), "{text}");
        assert!(text.contains("n2    yes      2026") && text.contains("n3    no       never"), "{text}");
    }
}
