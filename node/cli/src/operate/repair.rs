//! `rondo repair`.

use http::Method;
use rondo_api::{Repair, SyncPeer};
use rondo_client::Request;
use rondo_text::counted;

use crate::arguments::RepairArgs;
use crate::connection::client::{PATIENCE, call};
use crate::operate::cluster::report;
use crate::terminal::failure::Failure;
use crate::terminal::output::{bytes, say, table};

pub(crate) async fn run(args: &RepairArgs) -> Result<(), Failure> {
    if args.now || args.scrub {
        let mut begin = Request::new(Method::POST, "/v1/admin/repair");
        if args.scrub {
            begin = begin.header("Content-Type", "application/json").body("{\"scrub\":true}");
        }
        call(&args.target.endpoint, begin, PATIENCE).await?.successful()?;
        say("rondo: the node is comparing its data with all other nodes");
    }
    if args.scrub {
        say("rondo: the node is scrubbing its disk: it erases deleted values, and verifies all data");
    }
    report(&args.target, "/v1/repair", shown).await
}

fn shown(repair: &Repair) -> String {
    let never = || "never".to_string();
    let mut summary = format!(
        "{}, last in sync with all nodes: {}\n{}, {} repaired on this node, {} sent, {} received\n\
         disk scrub: {} checked, {} left, last completed: {}\ndeleted values erased up to: {}",
        repair.state,
        repair.last_complete.clone().unwrap_or_else(never),
        counted(repair.exchanges, "exchange", "exchanges"),
        counted(repair.keys_repaired, "key", "keys"),
        bytes(repair.bytes_sent),
        bytes(repair.bytes_received),
        bytes(repair.scrub.checked_bytes),
        repair.scrub.left_bytes.map_or_else(|| "the whole disk".into(), bytes),
        repair.scrub.last_complete.clone().unwrap_or_else(never),
        repair.scrub.erased_before.clone().unwrap_or_else(never),
    );
    if let Some(error) = &repair.scrub.erasure_error {
        summary = format!("{summary}\nthe last erasure was incomplete: {error}");
    }
    let row = |peer: &SyncPeer| {
        let in_sync = if peer.in_sync { "yes" } else { "no" };
        vec![peer.name.clone(), in_sync.to_string(), peer.last_success.clone().unwrap_or_else(never)]
    };
    let rows: Vec<_> = repair.peers.iter().map(row).collect();
    format!("{summary}\n\n{}", table(&["node", "in sync", "last in sync"], &rows))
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
        let text = shown(&serde_json::from_value(repair).unwrap());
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
