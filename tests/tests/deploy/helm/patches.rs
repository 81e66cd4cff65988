//! Values that adapt the rendered objects to a platform.

use serde_json::json;

use super::{CHART, objects, output, rendered};

const EVERYTHING: &str = "ingress.enabled=true,ingress.hosts={kv.example},serviceMonitor.enabled=true,dashboard.enabled=true,\
    autoscaling.enabled=true,tls.certManager.enabled=true,buckets.b.ttl=1,backup.serviceAccount.create=true,restore.takeOver=true";

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn patches_the_namespace_and_the_digest_reach_every_object() {
    let digest = format!("sha256:{}", "a".repeat(64));
    let mut values = format!("namespaceOverride=other,image.digest={digest}");
    for object in rendered("rondo", &[EVERYTHING]).keys() {
        let has_hash = object.starts_with("Job ") || object.starts_with("Pod ");
        let target = if has_hash { object.rsplit_once('-').unwrap().0 } else { object };
        values += &format!(",patches.{}.metadata.labels.team=blue", target.replace(' ', "/"));
    }
    for (name, object) in rendered("rondo", &[EVERYTHING, &values]) {
        assert_eq!(object["metadata"]["namespace"], "other", "{name}");
        assert_eq!(object["metadata"]["labels"]["team"], "blue", "{name}");
        let text = object.to_string();
        assert!(!text.contains(".shop"), "{text}");
        assert_eq!(text.matches(r#""image":"#).count(), text.matches(&digest).count(), "{name}");
    }
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn a_patch_merges_appends_replaces_and_deletes() {
    let sidecar = json!({"name": "agent", "image": "agent"});
    let node = json!({"name": "rondo", "args": ["dev"], "ports": [{"name": "peer", "$patch": "delete"}], "lifecycle": {"$patch": "delete"}});
    let patches = json!({
        "StatefulSet": {"spec": {"minReadySeconds": 0, "template": {"spec": {"containers": [sidecar, node]}}}},
        "Service": {"spec": {"ports": [{"name": "client", "nodePort": 1}]}},
        "Service/rondo": {"spec": {"ports": [{"name": "client", "nodePort": 30700}]}},
    });
    let all =
        objects(&output("helm", &["template", "rondo", CHART, "--set-json", &format!("patches={patches}")]).unwrap());
    let set = &all["StatefulSet rondo"]["spec"];
    let containers = &set["template"]["spec"]["containers"];
    assert_eq!(set["minReadySeconds"], 0);
    assert_eq!(containers[0]["args"], json!(["dev"]));
    assert_eq!(containers[0]["ports"], json!([{"name": "client", "containerPort": 7700}]));
    assert_eq!(containers[0].get("lifecycle"), None);
    assert_eq!(containers[1], sidecar);
    let port = json!({"name": "client", "port": 7700, "targetPort": "client", "nodePort": 30700});
    assert_eq!(all["Service rondo"]["spec"]["ports"], json!([port]));
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn an_ingress_of_any_class_keeps_the_annotations_of_earlier_charts() {
    for class in ["", "public", "nginx-internal"] {
        let all = rendered("rondo", &[EVERYTHING, &format!("ingress.className={class}")]);
        let annotations = &all["Ingress rondo"]["metadata"]["annotations"];
        assert_eq!(annotations["nginx.ingress.kubernetes.io/backend-protocol"], "HTTPS", "{class}");
        assert_eq!(annotations["nginx.ingress.kubernetes.io/proxy-body-size"], "64m", "{class}");
        assert_eq!(all["Service rondo"]["spec"]["ports"][0]["appProtocol"], "https");
    }
}
