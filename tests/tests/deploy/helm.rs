//! The Helm chart renders what `config/k8s` has, and values do what their names say.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod certificate;
mod patches;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::time::Duration;

use rondo_tests::manifest::{Pod, documents};
use rondo_tests::{Cluster, TlsClient, eventually, holds, rondo, workspace};
use serde_json::Value;

use super::kubernetes::fake::ApiServer;

const CHART: &str = "config/helm/rondo";

#[track_caller]
fn output(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(arguments).current_dir(workspace()).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// The objects by kind and name.
type Objects = BTreeMap<String, Value>;

#[track_caller]
fn objects(text: &str) -> Objects {
    let all = documents(text, "rendered").into_iter().filter(|value| !value.is_null());
    let named = |value: serde_yaml_ng::Value| {
        let value = serde_json::to_value(value).unwrap();
        (format!("{} {}", value["kind"].as_str().unwrap(), value["metadata"]["name"].as_str().unwrap()), value)
    };
    all.map(named).collect()
}

#[track_caller]
fn rendered(release: &str, values: &[&str]) -> Objects {
    let set: Vec<&str> = values.iter().flat_map(|value| ["--set", value]).collect();
    let command = [&["template", release, CHART, "--namespace", "shop"][..], &set].concat();
    objects(&output("helm", &command).unwrap())
}

/// The arguments of the job that makes the secrets. None without such a job.
fn secrets_job(all: &Objects) -> Vec<&str> {
    let jobs = all.iter().filter(|(name, _)| name.starts_with("Job rondo-secrets"));
    let arguments =
        jobs.flat_map(|(_, job)| job["spec"]["template"]["spec"]["containers"][0]["args"].as_array().unwrap());
    arguments.map(|argument| argument.as_str().unwrap()).collect()
}

/// Removes the labels that name the chart, and sorts lists of named things: their order has no meaning.
fn normalised(mut value: Value) -> Value {
    fn walk(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                for label in ["part-of", "instance", "managed-by"] {
                    fields.remove(&format!("app.kubernetes.io/{label}"));
                }
                fields.remove("helm.sh/chart");
                fields.values_mut().for_each(walk);
            }
            Value::Array(list) => {
                list.iter_mut().for_each(walk);
                if list.iter().all(|one| one["name"].is_string()) {
                    list.sort_by_key(|one| one["name"].as_str().unwrap_or_default().to_string());
                }
            }
            _ => {}
        }
    }
    walk(&mut value);
    value
}

#[track_caller]
fn same(chart: Objects, manifests: &str) {
    let mut chart = chart;
    chart.retain(|_, object| object["metadata"]["annotations"]["helm.sh/hook"].is_null());
    let manifests = objects(manifests);
    assert_eq!(chart.keys().collect::<Vec<_>>(), manifests.keys().collect::<Vec<_>>());
    for (name, value) in chart {
        let (chart, manifest) = (normalised(value), normalised(manifests[&name].clone()));
        assert_eq!(chart, manifest, "{name}\n{chart:#}\n{manifest:#}");
    }
}

#[test]
#[cfg_attr(not(all(has = "helm", has = "kubectl")), ignore = "needs helm and kubectl")]
fn the_chart_renders_what_the_manifests_have() {
    output("helm", &["lint", "--strict", CHART]).unwrap();
    same(rendered("rondo", &["tls.enabled=false"]), &output("kubectl", &["kustomize", "config/k8s"]).unwrap());

    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("k8s");
    let copied = Command::new("cp").arg("-r").arg(workspace().join("config/k8s")).arg(&copy).status().unwrap();
    assert!(copied.success());
    let kustomization = copy.join("kustomization.yaml");
    let text = std::fs::read_to_string(&kustomization).unwrap();
    std::fs::write(&kustomization, format!("{text}components: [tls]\n")).unwrap();
    let with_tls = output("kubectl", &["kustomize", copy.to_str().unwrap()]).unwrap();
    same(rendered("rondo", &[]), &with_tls);

    std::fs::write(&kustomization, text + "components: [tls, backup-volume]\n").unwrap();
    let with_volume = output("kubectl", &["kustomize", copy.to_str().unwrap()]).unwrap();
    same(rendered("rondo", &["backup.existingClaim=rondo-backups"]), &with_volume);
}

/// Links would break a copy of the chart's folder.
#[test]
fn the_chart_has_current_copies_of_the_monitoring_files() {
    for name in ["alerts.yaml", "dashboard.json"] {
        let copy = workspace().join(CHART).join("files").join(name);
        let original = std::fs::read(workspace().join("config/prometheus").join(name)).unwrap();
        assert!(!copy.is_symlink());
        assert!(std::fs::read(copy).unwrap() == original, "run: cp config/prometheus/{name} {CHART}/files");
    }
}

#[test]
#[cfg_attr(not(all(has = "helm", has = "kubectl")), ignore = "needs helm and kubectl")]
fn nodes_and_clients_accept_the_certificate_that_the_chart_makes() {
    let all = rendered("rondo", &["tls.names={kv.example}"]);
    assert_eq!(all, rendered("rondo", &["tls.names={kv.example}"]), "nothing in a release is random");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let server = runtime.block_on(ApiServer::with_replicas(3));
    server.change(|cluster| cluster.rules.clone_from(all["Role rondo-secrets"]["rules"].as_array().unwrap()));
    for result in ["created", "kept"] {
        let job =
            server.variables(0).into_iter().fold(rondo(secrets_job(&all)), |job, (name, value)| job.env(name, value));
        assert_eq!(job.run().expect(0).text(), format!("rondo: {result}\nrondo-tls: {result}\n"));
    }
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key, authority] = ["tls.crt", "tls.key", "ca.crt"].map(|name| {
        let (path, text) = (folder.path().join(name), certificate::entry(&server, name));
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o440).open(&path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        path.to_str().unwrap().to_owned()
    });
    let files = ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--tls-ca-file", &authority];
    let cluster = Cluster::builder(3).arguments(&files).bind();
    let authority = std::fs::read(authority).unwrap();
    for name in ["localhost", "rondo", "rondo.shop.svc.cluster.local", "rondo-7.rondo-headless.shop.svc", "kv.example"]
    {
        let client = TlsClient::new(name, cluster[0].client_addr(), &authority);
        eventually(Duration::from_secs(30), "a write that all nodes take", || {
            let answer = client.request("PUT", "/v1/kv/b/k").w(3).body("v").try_send()?;
            holds(answer.status == 204, || answer.text())
        });
    }
    for own in ["tls.existingSecret=mine", "tls.certManager.enabled=true", "tls.enabled=false"] {
        assert_eq!(secrets_job(&rendered("rondo", &[own])), ["secret", "kubernetes", "--cluster", "rondo"], "{own}");
    }
}

#[test]
#[cfg_attr(not(all(has = "helm", has = "kubectl")), ignore = "needs helm and kubectl")]
fn any_number_of_replicas_is_a_cluster_that_says_what_it_can_lose() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    rondo(["config", "secret", &file("secret")]).run().expect(0);
    rondo(["cert", "--dir", &file(""), "n1"]).run().expect(0);
    for (replicas, initial_members, n, spare) in
        [(1, 1, "1", 0), (2, 2, "2", 0), (3, 3, "3", 1), (4, 3, "3", 1), (7, 3, "3", 1)]
    {
        let all = rendered("shop", &[&format!("replicaCount={replicas}")]);
        let set = &all["StatefulSet shop-rondo"];
        assert_eq!(set["spec"]["replicas"], replicas);
        assert_eq!(all["PodDisruptionBudget shop-rondo"]["spec"]["maxUnavailable"], spare, "{replicas} replicas");
        let set = serde_yaml_ng::to_value(set).unwrap();
        for number in 0..replicas {
            let pod = Pod::of(&set, number, "shop", &[]);
            let mut run = rondo(["config", "show", "--output", "json"]);
            for (name, value) in &pod.environment {
                let value = match value.as_str() {
                    "/etc/rondo-tls/tls.crt" => file("n1.pem"),
                    "/etc/rondo-tls/tls.key" => file("n1-key.pem"),
                    "/etc/rondo-tls/ca.crt" => file("ca.pem"),
                    _ if name.ends_with("_FILE") => file("secret"),
                    value => value.into(),
                };
                run = run.env(name, value);
            }
            let run = run.env("RONDO_CLIENT_ADDR", "0.0.0.0:7700").env("RONDO_PEER_ADDR", "0.0.0.0:7701");
            let shown: Value = serde_json::from_str(&run.run().expect(0).text()).unwrap();
            let setting = |key| {
                let rows = shown.as_array().unwrap();
                rows.iter().find(|row| row["key"] == key).unwrap()["value"].clone()
            };
            assert_eq!(
                (setting("bootstrap_expect"), setting("n").to_string()),
                (initial_members.into(), n.to_string())
            );
            assert_eq!(setting("seeds").as_array().unwrap().len(), initial_members);
            assert_eq!(setting("advertise"), format!("shop-rondo-{number}.shop-rondo-headless.shop.svc:7701"));
        }
    }
}

#[test]
#[cfg_attr(not(all(has = "helm", has = "kubectl")), ignore = "needs helm and kubectl")]
fn values_do_what_their_names_say() {
    let settings = ["config.disk.hint_bytes=1073741824", "config.gossip.suspect_phi=9", "config.n=5", "replicaCount=5"];
    let monitored =
        ["serviceMonitor.enabled=true", "dashboard.enabled=true", "existingSecret=mine", "backup.enabled=true"];
    let all = rendered("rondo", &[&settings[..], &monitored, &["config.restored={rondo-1:may,rondo-2:may}"]].concat());
    let pod = Pod::of(&serde_yaml_ng::to_value(&all["StatefulSet rondo"]).unwrap(), 0, "shop", &[]);
    let variable = |name: &str| pod.variable(name).unwrap().to_string();
    assert_eq!(variable("RONDO_DISK__HINT_BYTES"), "1073741824", "a large number keeps its digits");
    assert_eq!(variable("RONDO_RESTORED"), "rondo-1:may,rondo-2:may");
    assert_eq!((variable("RONDO_GOSSIP__SUSPECT_PHI"), variable("RONDO_N")), ("9".into(), "5".into()));
    assert_eq!(all["PodDisruptionBudget rondo"]["spec"]["maxUnavailable"], 1, "a running cluster may have another N");
    assert!(!secrets_job(&all).contains(&"--cluster"));
    assert_eq!(pod.spec["volumes"][0]["secret"]["secretName"], "mine");
    assert_eq!(all["CronJob rondo-backup"]["spec"]["suspend"], false);
    assert_eq!(
        all["CronJob rondo-backup"]["spec"]["concurrencyPolicy"], "Replace",
        "a stuck job must not block others"
    );
    assert_eq!(all["CronJob rondo-restore"]["spec"]["suspend"], true);
    assert!(all["PrometheusRule rondo"]["spec"]["groups"][0]["rules"].as_array().unwrap().len() > 10);
    let labels = &all["ServiceMonitor rondo"]["spec"]["selector"]["matchLabels"];
    let service = &all["Service rondo-headless"]["metadata"]["labels"];
    assert!(labels.as_object().unwrap().iter().all(|(name, value)| service[name] == *value), "{labels} {service}");
    assert!(all["ConfigMap rondo-dashboard"]["data"]["rondo.json"].as_str().unwrap().contains("\"panels\""));

    let half_off = ("tls.enabled=false,config.peer_tls_optional=true", "set both to false");
    for (value, says) in [
        ("config.seeds=a:1", "use founders"),
        ("founders=4", "at most replicaCount"),
        half_off,
        ("patches.Service/rnodo.spec.type=NodePort", "Service/rondo-headless"),
        ("patches.Service.spec.ports[0].nodePort=30700", "spec.ports: each item needs a name"),
        ("restore.takeOver=true,restore.args={--dry-run}", "restore.takeOver"),
        ("backup.enable=true", "enable"),
        ("tokens.a.scopes={all}", "scopes"),
        ("ingress.enabled=true", "ingress.hosts"),
        ("autoscaling.enabled=true,autoscaling.maxReplicas=4,config.n=5", "at least 5"),
    ] {
        let refused = output("helm", &["template", "rondo", CHART, "--set", value]).unwrap_err();
        assert!(refused.contains(says), "{value}: {refused}");
    }
}

#[test]
#[cfg_attr(not(all(has = "helm", has = "kubectl")), ignore = "needs helm and kubectl")]
fn a_cluster_with_fewer_pods_than_replicas_spares_fewer() {
    for (replicas, n, spare) in [(2, 3, 0), (1, 3, 0), (4, 5, 1), (3, 5, 0), (4, 2, 0)] {
        let all = rendered("rondo", &[&format!("replicaCount={replicas}"), &format!("config.n={n}")]);
        assert_eq!(all["PodDisruptionBudget rondo"]["spec"]["maxUnavailable"], spare, "{replicas} pods, {n} owners");
    }
}

#[test]
#[cfg_attr(not(all(has = "helm", has = "kubectl")), ignore = "needs helm and kubectl")]
fn each_value_reaches_its_object() {
    let (pod, claim) = ("/spec/template/spec", "/spec/volumeClaimTemplates/0/spec");
    let values = [
        ("image.tag", "0.9", "StatefulSet rondo", format!("{pod}/containers/0/image")),
        ("resources.limits.memory", "9Gi", "StatefulSet rondo", format!("{pod}/containers/0/resources/limits/memory")),
        (
            "topologySpreadConstraints[0].topologyKey",
            "rack",
            "StatefulSet rondo",
            format!("{pod}/topologySpreadConstraints/0/topologyKey"),
        ),
        ("persistence.size", "9Ti", "StatefulSet rondo", format!("{claim}/resources/requests/storage")),
        ("persistence.storageClass", "fast", "StatefulSet rondo", format!("{claim}/storageClassName")),
        ("tls.existingSecret", "mine", "StatefulSet rondo", format!("{pod}/volumes/1/secret/secretName")),
        ("tls.existingSecret", "mine", "Certificate rondo", "/spec/secretName".into()),
        ("tls.existingSecret", "mine", "ServiceMonitor rondo", "/spec/endpoints/0/tlsConfig/ca/secret/name".into()),
        ("tls.certManager.issuerRef.name", "ours", "Certificate rondo", "/spec/issuerRef/name".into()),
        ("podDisruptionBudget.maxUnavailable", "2", "PodDisruptionBudget rondo", "/spec/maxUnavailable".into()),
        (
            "networkPolicy.clients[0].ipBlock.cidr",
            "10.0.0.0/8",
            "NetworkPolicy rondo",
            "/spec/ingress/2/from/0/ipBlock/cidr".into(),
        ),
        ("extraEnv[0].name", "MINE", "StatefulSet rondo", format!("{pod}/containers/0/env")),
        ("extraVolumes[0].name", "more", "StatefulSet rondo", format!("{pod}/volumes/2")),
        ("podLabels.team", "blue", "StatefulSet rondo", "/spec/template/metadata/labels/team".into()),
        ("serviceAccount.name", "ours", "RoleBinding rondo", "/subjects/0/name".into()),
        (
            "backup.serviceAccount.name",
            "s3",
            "CronJob rondo-backup",
            format!("/spec/jobTemplate{pod}/serviceAccountName"),
        ),
        ("ingress.hosts[0]", "kv.example", "Ingress rondo", "/spec/rules/0/host".into()),
        ("buckets.wide.n", "5", "HorizontalPodAutoscaler rondo", "/spec/minReplicas".into()),
        (
            "autoscaling.targetRequestsPerSecond",
            "900",
            "HorizontalPodAutoscaler rondo",
            "/spec/metrics/0/pods/target".into(),
        ),
        ("tokens.app.scopes[0]", "admin", "ConfigMap rondo-apply", "/data/apply.json".into()),
        ("backup.schedule", "7 3 * * *", "CronJob rondo-backup", "/spec/schedule".into()),
    ];
    let set = values.each_ref().map(|(name, value, ..)| format!("{name}={value}"));
    let enabled = [
        "tls.certManager.enabled=true",
        "serviceMonitor.enabled=true",
        "ingress.enabled=true",
        "autoscaling.enabled=true",
    ];
    let all = rendered("rondo", &[&set.each_ref().map(String::as_str)[..], &enabled].concat());
    for (name, value, object, place) in values {
        let found = all[object].pointer(&place).map(Value::to_string).unwrap_or_default();
        assert!(found.contains(value), "{name}: {object} has {found} at {place}");
    }
    assert!(all["StatefulSet rondo"]["spec"]["replicas"].is_null(), "the autoscaler owns this field");
    let names = all["Certificate rondo"]["spec"]["dnsNames"].as_array().unwrap();
    for name in ["localhost", "rondo", "rondo.shop", "*.rondo-headless.shop.svc"] {
        assert!(names.contains(&name.into()), "probes, clients and peers use {name}: {names:?}");
    }

    let without = rendered("rondo", &["networkPolicy.enabled=false", "podDisruptionBudget.enabled=false"]);
    assert!(!without.contains_key("NetworkPolicy rondo") && !without.contains_key("PodDisruptionBudget rondo"));
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn the_cron_job_has_a_token_for_backups_only() {
    #[expect(deprecated, reason = "backups use X25519 keys")]
    let key = age::x25519::Identity::generate().to_public().to_string();
    let all = rendered("rondo", &["tokens.backup.scopes={backup}", &format!("backup.encryptTo={{{key}}}")]);
    let container = &all["CronJob rondo-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0];
    let token = container["env"].as_array().unwrap().iter().find(|variable| variable["name"] == "RONDO_TOKEN").unwrap();
    assert!(secrets_job(&all).contains(&token["valueFrom"]["secretKeyRef"]["name"].as_str().unwrap()));
    assert!(all["ConfigMap rondo-apply"]["data"]["apply.json"].as_str().unwrap().contains(r#""scopes":["backup"]"#));
    assert!(container["args"].as_array().unwrap().ends_with(&["--encrypt-to".into(), key.into()]));
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn labels_and_the_choice_of_machines_reach_the_backup_job() {
    let all = rendered("rondo", &[r"commonLabels.app\.kubernetes\.io/part-of=shop", "nodeSelector.pool=db"]);
    let job = &all["CronJob rondo-backup"];
    assert_eq!(job["metadata"]["labels"]["app.kubernetes.io/part-of"], "shop");
    assert_eq!(job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["nodeSelector"]["pool"], "db");
    let refused = output("helm", &["template", "rondo", CHART, "--set", r"commonLabels.app\.kubernetes\.io/name=x"]);
    assert!(refused.unwrap_err().contains("belongs to the chart"));
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn every_pod_has_the_digits_of_its_tag_and_the_user_that_the_platform_wants() {
    let text = |more: &[&str]| {
        output("helm", &[&["template", "rondo", CHART, "--set", "buckets.b.ttl=1"], more].concat()).unwrap()
    };
    // A number in JSON is a float, as it is in a file and after `--reuse-values`.
    let own = text(&["--set-json", "image.tag=20261229,podSecurityContext.runAsUser=1000660000"]);
    assert_eq!(
        ["image: ", "image: rondo:20261229\n", "runAsUser: 1000660000\n"].map(|part| own.matches(part).count()),
        [6; 3]
    );
    assert!(!text(&["--api-versions", "security.openshift.io/v1"]).contains("65532"));
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn the_clients_of_a_load_balancer_pass_the_policy_unless_it_names_others() {
    let rule = |values| rendered("rondo", &[values])["NetworkPolicy rondo"]["spec"]["ingress"][2].clone();
    assert_eq!(rule("service.type=LoadBalancer"), serde_json::json!({"from": [], "ports": [{"port": "client"}]}));
    let limited = rule("service.type=LoadBalancer,networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8");
    assert_eq!(limited["from"][0]["ipBlock"]["cidr"], "10.0.0.0/8");
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn a_further_region_joins_and_scales_by_itself() {
    let joins =
        "region=us,join={eu.example:7701},clusterDomain=us.example,networkPolicy.peers[0].ipBlock.cidr=10.1.0.0/16";
    assert!(output("helm", &["template", "rondo", CHART, "--set", joins]).unwrap_err().contains("existingSecret"));
    let all =
        rendered("rondo", &[joins, "existingSecret=eu,tls.existingSecret=eu-tls,autoscaling.enabled=true,config.n=6"]);
    let pod = Pod::of(&serde_yaml_ng::to_value(&all["StatefulSet rondo"]).unwrap(), 0, "shop", &[]);
    let own = "rondo-0.rondo-headless.shop.svc.us.example:7701";
    assert_eq!(
        ["RONDO_REGION", "RONDO_BOOTSTRAP_EXPECT", "RONDO_ADVERTISE"].map(|name| pod.variable(name)),
        [Some("us"), None, Some(own)]
    );
    assert!(pod.variable("RONDO_SEEDS").unwrap().starts_with(&format!("eu.example:7701,{own}")));
    assert_eq!(all["HorizontalPodAutoscaler rondo"]["spec"]["minReplicas"], 3);
    assert_eq!(all["PodDisruptionBudget rondo"]["spec"]["maxUnavailable"], 1);
    assert_eq!(all["NetworkPolicy rondo"]["spec"]["ingress"][3]["ports"][0]["port"], "peer");
}

#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn a_node_has_exactly_the_indexes_that_the_values_declare() {
    let cluster = Cluster::start(1);
    let file = cluster.directory().join("apply.json");
    let status = "buckets.orders.indexes.status={/status,/created}";
    let of_status = serde_json::json!({"status": ["/status", "/created"]});
    for (values, expected) in [
        (
            &[status, "buckets.orders.indexes.mail={/mail}"][..],
            serde_json::json!({"status": of_status["status"], "mail": ["/mail"]}),
        ),
        (&[status][..], of_status.clone()),
    ] {
        let all = rendered("rondo", values);
        std::fs::write(&file, all["ConfigMap rondo-apply"]["data"]["apply.json"].as_str().unwrap()).unwrap();
        rondo(["apply", file.to_str().unwrap(), "--endpoint", &cluster.endpoints()]).run().expect(0);
        assert_eq!(cluster[0].get("/v1/buckets/orders").expect(200).json()["indexes"], expected);
    }
}

/// `helm template` sees no cluster, so a chart with the same helpers gets the StatefulSet as a value.
#[test]
#[cfg_attr(not(has = "helm"), ignore = "needs helm")]
fn the_chart_knows_the_autoscaler_whatever_its_program_is_called() {
    let chart = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(chart.path().join(name), text).unwrap();
    std::fs::create_dir(chart.path().join("templates")).unwrap();
    write("Chart.yaml", "{apiVersion: v2, name: probe, version: 1.0.0}");
    let helpers = "templates/_helpers.tpl";
    write(helpers, &std::fs::read_to_string(workspace().join(CHART).join(helpers)).unwrap());
    write(
        "templates/probe.yaml",
        r#"found: [{{ range .Values.sets }}"{{ include "rondo.isAutoscaled" . }}",{{ end }}]"#,
    );
    let set = |controller: &str, scaler: &str| {
        let managers = serde_json::json!([
            {"manager": "helm"},
            {"manager": scaler, "subresource": "scale"},
            {"manager": controller, "subresource": "status"},
        ]);
        serde_json::json!({"metadata": {"managedFields": managers}})
    };
    let usual = "kube-controller-manager";
    let sets =
        [set(usual, usual), set("k3s", "k3s"), set("k3s", "rondo"), set("k3s", "kubectl"), serde_json::json!({})];
    write("values.yaml", &serde_json::json!({ "sets": sets }).to_string());
    let shown = output("helm", &["template", chart.path().to_str().unwrap()]).unwrap();
    assert!(shown.contains(r#"found: ["true","true","true","","",]"#), "{shown}");
}
