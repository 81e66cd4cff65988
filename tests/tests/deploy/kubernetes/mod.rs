//! Pods that are stopped for different reasons ask an API server whether they will return.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod certificates;
pub(super) mod fake;
mod placement;
mod restarts;
mod scaled_down;

use std::net::TcpListener;
use std::time::Duration;

use certificates::Authority;
use fake::ApiServer;
use rondo_kubernetes::{KubernetesError, ScaleDown, StayReason, VolumeSize, resize_volumes};
use rondo_tests::rondo;
use serde_json::json;

#[tokio::test]
async fn pods_leave_when_five_replicas_become_three() {
    let server = ApiServer::with_replicas(3).await;
    let restart = ScaleDown::Stay(StayReason::Restart);
    for (ordinal, expected) in [(0, restart), (2, restart), (3, ScaleDown::Leave), (4, ScaleDown::Leave)] {
        assert_eq!(server.ask(ordinal).await.unwrap(), expected, "pod {ordinal}");
    }
}

#[tokio::test]
async fn pods_stay_when_all_are_switched_off() {
    let server = ApiServer::with_replicas(0).await;
    assert_eq!(server.ask(2).await.unwrap(), ScaleDown::Stay(StayReason::NoReplicas));
}

/// Depending on the command, the set goes before its pods or waits for them.
#[tokio::test]
async fn pods_stay_when_their_set_is_deleted() {
    let server = ApiServer::with_replicas(3).await;
    let deleted = ScaleDown::Stay(StayReason::SetDeleted);
    server.change(|cluster| {
        cluster.set.as_mut().unwrap()["metadata"]["deletionTimestamp"] = "2026-12-01T10:00:00Z".into();
    });
    assert_eq!([server.ask(0).await.unwrap(), server.ask(3).await.unwrap()], [deleted; 2]);
    server.change(|cluster| cluster.set = None);
    assert_eq!([server.ask(0).await.unwrap(), server.ask(3).await.unwrap()], [deleted; 2]);
}

#[tokio::test]
async fn a_missing_role_is_named() {
    let server = ApiServer::with_replicas(3).await;
    server.change(|cluster| cluster.rules.clear());
    let error = server.ask(3).await.unwrap_err().to_string();
    for part in ["a Role with the verb `get`", "StatefulSet rondo", "namespace shop", "\"rondo\" is forbidden"] {
        assert!(error.contains(part), "{error}");
    }
}

#[tokio::test]
async fn a_new_token_is_used_at_once() {
    let server = ApiServer::with_replicas(3).await;
    server.change(|cluster| cluster.token = "second".into());
    assert!(matches!(server.ask(3).await, Err(KubernetesError::Unauthorized)));
    server.write("token", "second");
    assert_eq!(server.ask(3).await.unwrap(), ScaleDown::Leave);
}

#[tokio::test]
async fn an_overloaded_server_is_asked_again() {
    let server = ApiServer::with_replicas(3).await;
    server.change(|cluster| cluster.faults = [(503, ""), (429, "")].into());
    assert_eq!(server.ask(3).await.unwrap(), ScaleDown::Leave);
    server.change(|cluster| cluster.faults = [(503, ""); 3].into());
    assert!(matches!(server.ask(3).await, Err(KubernetesError::Status { status: 503, .. })));
}

#[tokio::test]
async fn garbage_is_an_error() {
    let server = ApiServer::with_replicas(3).await;
    for garbage in ["", "<html>", "{}", r#"{"metadata": {}, "spec": {"replicas": -1}}"#] {
        server.change(|cluster| cluster.faults = [(200, garbage)].into());
        assert!(matches!(server.ask(3).await, Err(KubernetesError::Invalid(_))), "{garbage}");
    }
}

#[tokio::test]
async fn a_silent_server_is_an_error() {
    let server = ApiServer::with_replicas(3).await;
    // The system accepts connections to this port, but no program reads from them.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = silent.local_addr().unwrap().port();
    let mut pod = server.pod(3);
    (pod.api.port, pod.api.timeout) = (port, Duration::from_millis(20));
    let error = pod.stateful_set().await.unwrap_err().to_string();
    assert!(error.contains(&format!("no response from the API server at 127.0.0.1, port {port}")), "{error}");
}

#[tokio::test]
async fn only_a_server_of_this_cluster_gets_the_token() {
    let server = ApiServer::with_replicas(3).await;
    let own = std::fs::read_to_string(server.pod(3).api.account.join("ca.crt")).unwrap();
    let foreign = Authority::new().pem();
    server.write("ca.crt", &[foreign.as_str(), &own].concat());
    assert_eq!(server.ask(3).await.unwrap(), ScaleDown::Leave, "the file may have several certificates");
    server.write("ca.crt", &foreign);
    let error = server.ask(3).await.unwrap_err().to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[tokio::test]
async fn a_missing_service_account_is_named() {
    let server = ApiServer::with_replicas(3).await;
    let mut pod = server.pod(3);
    pod.api.account = "/nowhere".into();
    let error = pod.stateful_set().await.unwrap_err().to_string();
    assert!(error.contains("/nowhere/token") && error.contains("automountServiceAccountToken"), "{error}");
}

#[tokio::test]
async fn a_resize_that_stops_after_deleting_the_set_is_finished_by_the_next() {
    let server = ApiServer::with_replicas(6).await;
    let api = server.pod(0).api;
    let size: VolumeSize = "9Ti".parse().unwrap();

    // Without the right to create the set, the first attempt ends just after it has deleted it.
    server.change(|cluster| {
        cluster.objects.insert("persistentvolumeclaims/data-rondo-0".into(), json!({}));
        cluster.rules = vec![json!({"verbs": ["get", "patch", "delete"]})];
    });
    resize_volumes(&api, "rondo", &size).await.unwrap_err();
    server.change(|cluster| assert!(cluster.set.is_none()));

    server.change(|cluster| cluster.rules = vec![json!({})]);
    resize_volumes(&api, "rondo", &size).await.unwrap();
    server.change(|cluster| {
        let set = cluster.set.take().expect("the set is back");
        assert_eq!(set["spec"]["replicas"], 6);
        assert_eq!(set["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"], "9Ti");
    });

    // This time the test has deleted the set, as an operator may. The hook leaves it to Helm.
    resize_volumes(&api, "rondo", &size).await.unwrap();
    server.change(|cluster| assert!(cluster.set.is_none()));
}

#[test]
fn the_hook_refuses_a_rollback_that_skips_a_round_of_tls() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let server = runtime.block_on(ApiServer::with_replicas(3));
    let tls = json!({"name": "RONDO_TLS_CA_FILE", "value": "ca.crt"});
    let optional = json!({"name": "RONDO_PEER_TLS_OPTIONAL", "value": "true"});
    let plain = json!({"name": "RONDO_INSECURE", "value": "true"});
    for (running, codes) in [(json!([plain]), [0, 0, 1]), (json!([tls, optional]), [0; 3]), (json!([tls]), [1, 0, 0])] {
        server.change(|cluster| {
            cluster.rules = vec![json!({})];
            cluster.set.as_mut().unwrap()["spec"]["template"]["spec"]["containers"][0]["env"] = running;
        });
        for (wanted, code) in [Some("--peer-tls=false"), None, Some("--peer-tls=true")].into_iter().zip(codes) {
            let hook = rondo(["helm-hook", "rondo"].into_iter().chain(wanted));
            server.variables(0).into_iter().fold(hook, |hook, (name, value)| hook.env(name, value)).run().expect(code);
        }
    }
}
