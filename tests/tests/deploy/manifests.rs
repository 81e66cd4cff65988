//! Checks `config/k8s`, `compose.yaml` and the `Dockerfile`: what a cluster needs to form, to survive and to be found,
//! and that a node accepts the settings. `make k8s-validate` checks the files against schemas, and `make containers`
//! runs them.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rondo_tests::manifest::{Pod, kubernetes, object, yaml};
use rondo_tests::{rondo, workspace};
use serde_yaml_ng::Value;

const ZONE: &str = "topology.kubernetes.io/zone";

fn set() -> Value {
    object("StatefulSet", "rondo")["spec"].clone()
}

fn container() -> Value {
    set()["template"]["spec"]["containers"][0].clone()
}

fn texts(list: &Value) -> Vec<&str> {
    list.as_sequence().into_iter().flatten().map(|value| value.as_str().unwrap()).collect()
}

/// Checks that a node with these variables would start. The test's secret replaces the one of the pods.
#[track_caller]
fn would_start(environment: &[(String, String)], secret: &Path) -> serde_json::Value {
    let with = |arguments: &[&str]| {
        let secrets = ["RONDO_CLUSTER_SECRET_FILE", "RONDO_ADMIN_TOKEN_FILE"];
        let run = secrets.into_iter().fold(rondo(arguments), |run, name| run.env(name, secret.as_os_str()));
        let others = environment.iter().filter(|(name, _)| !secrets.contains(&name.as_str()));
        let image = [("RONDO_CLIENT_ADDR", "0.0.0.0:7700"), ("RONDO_PEER_ADDR", "0.0.0.0:7701")];
        let run = image.into_iter().fold(run, |run, (name, value)| run.env(name, value));
        others.fold(run, |run, (name, value)| run.env(name, value)).run().expect(0)
    };
    with(&["config", "check"]);
    serde_json::from_str(&with(&["config", "show", "--output", "json"]).text()).unwrap()
}

#[track_caller]
fn setting<'a>(shown: &'a serde_json::Value, key: &str) -> &'a serde_json::Value {
    let rows = shown.as_array().unwrap();
    &rows.iter().find(|row| row["key"] == key).unwrap_or_else(|| panic!("no {key} in {shown}"))["value"]
}

fn secret(directory: &Path) -> std::path::PathBuf {
    let file = directory.join("secret");
    rondo(["config", "secret", file.to_str().unwrap()]).run().expect(0);
    file
}

#[test]
fn a_node_takes_the_settings_of_every_pod() {
    let directory = tempfile::tempdir().unwrap();
    let secret = secret(directory.path());
    let replicas = set()["replicas"].as_u64().unwrap() as usize;
    let mut advertised = BTreeSet::new();
    for number in 0..replicas {
        let pod = Pod::of_stateful_set(number, "shop", &[(ZONE, "west-1")]);
        assert_eq!(pod.arguments, ["server"]);
        let shown = would_start(&pod.environment, &secret);
        assert_eq!(setting(&shown, "name"), &pod.name);
        assert_eq!(setting(&shown, "zone"), "west-1");
        assert_eq!(setting(&shown, "bootstrap_expect"), replicas, "every replica is a founder");
        let host = pod.hosts.last().unwrap();
        assert_eq!(setting(&shown, "advertise"), &format!("{host}:7701"));
        assert_eq!(setting(&shown, "advertise_client"), &format!("{host}:7700"));
        advertised.insert(format!("{host}:7701"));
        let seeds = setting(&shown, "seeds").as_array().unwrap().clone();
        assert_eq!(seeds.len(), replicas);
        assert!(seeds.contains(setting(&shown, "advertise")), "{seeds:?}");
    }
    assert_eq!(advertised.len(), replicas);
    // Before Kubernetes 1.35 the label is not set.
    let unlabelled = Pod::of_stateful_set(0, "shop", &[]);
    assert_eq!(setting(&would_start(&unlabelled.environment, &secret), "zone"), "default");
}

#[test]
fn probes_ask_what_they_may_act_upon() {
    let container = container();
    let path = |probe: &str| container[probe]["httpGet"]["path"].as_str().unwrap().to_string();
    assert_eq!(path("livenessProbe"), "/livez", "problems of other nodes must not restart a pod");
    assert_eq!(path("startupProbe"), "/livez");
    assert_eq!(path("readinessProbe"), "/readyz");
    for probe in ["livenessProbe", "startupProbe", "readinessProbe"] {
        assert_eq!(container[probe]["httpGet"]["port"], "client");
    }
    let within = |probe: &str| {
        container[probe]["periodSeconds"].as_u64().unwrap() * container[probe]["failureThreshold"].as_u64().unwrap()
    };
    assert!(within("startupProbe") >= 600, "the log is replayed before /livez answers");
    assert!(within("livenessProbe") >= 60);
    for probe in ["livenessProbe", "startupProbe"] {
        let killed_after = container[probe]["terminationGracePeriodSeconds"].as_u64();
        assert!(killed_after.is_some_and(|seconds| seconds <= 60), "a process that hangs must not stay for an hour");
    }
    let ports: Vec<_> = container["ports"].as_sequence().unwrap().iter().map(|p| &p["containerPort"]).collect();
    assert_eq!(ports, [7700, 7701]);
}

#[test]
fn the_component_for_tls_fits_the_pods_and_their_backup() {
    let patch = |file: &str| yaml(&format!("config/k8s/tls/{file}.yaml")).remove(0);
    let patches = yaml("config/k8s/tls/kustomization.yaml").remove(0)["patches"].clone();
    let paths: Vec<_> = patches.as_sequence().unwrap().iter().map(|patch| patch["path"].as_str().unwrap()).collect();
    assert_eq!(paths, ["statefulset.yaml", "backup.yaml"]);
    let (nodes, backup) = (patch("statefulset"), patch("backup"));
    let pods = [
        (&nodes, &nodes["spec"]["template"]["spec"], set()["template"]["spec"].clone()),
        (
            &backup,
            &backup["spec"]["jobTemplate"]["spec"]["template"]["spec"],
            object("CronJob", "rondo-backup")["spec"]["jobTemplate"]["spec"]["template"]["spec"].clone(),
        ),
    ];
    for (patch, pod, patched) in &pods {
        // Otherwise kustomize would find nothing to change.
        object(patch["kind"].as_str().unwrap(), patch["metadata"]["name"].as_str().unwrap());
        let container = &pod["containers"][0];
        assert_eq!(container["name"], patched["containers"][0]["name"]);
        assert_eq!(container["volumeMounts"][0]["name"], pod["volumes"][0]["name"]);
        let mounted = container["volumeMounts"][0]["mountPath"].as_str().unwrap();
        for variable in container["env"].as_sequence().unwrap() {
            let (name, value) = (variable["name"].as_str().unwrap(), variable["value"].as_str().unwrap());
            assert_eq!(value.starts_with(mounted), name.ends_with("_FILE"), "{name}");
            assert_eq!(value.starts_with("https://"), name == "RONDO_ENDPOINT", "{name}");
        }
    }
    let container = &pods[0].1["containers"][0];
    for probe in ["livenessProbe", "startupProbe", "readinessProbe"] {
        assert_eq!(container[probe]["httpGet"]["scheme"], "HTTPS");
    }
    let directory = tempfile::tempdir().unwrap();
    let mut pod = Pod::of_stateful_set(0, "shop", &[]);
    // `config show` would read the file of RONDO_CA_FILE, which only the pod has.
    for variable in container["env"].as_sequence().unwrap().iter().filter(|one| one["name"] != "RONDO_CA_FILE") {
        pod.set(variable["name"].as_str().unwrap(), variable["value"].as_str().unwrap());
    }
    let shown = would_start(&pod.environment, &secret(directory.path()));
    assert_eq!(setting(&shown, "tls_ca_file"), "/etc/rondo-tls/ca.crt");
    assert_eq!(setting(&shown, "insecure"), false);
}

#[test]
fn pods_start_together_stop_in_order_and_keep_their_volumes() {
    let set = set();
    assert_eq!(set["podManagementPolicy"], "Parallel", "nodes become ready by finding each other");
    assert!(set["minReadySeconds"].as_u64().unwrap() >= 5, "services need a moment to find a pod that is ready");
    for when in ["whenDeleted", "whenScaled"] {
        assert_eq!(set["persistentVolumeClaimRetentionPolicy"][when], "Retain");
    }
    assert_eq!(set["volumeClaimTemplates"][0]["metadata"]["name"], "data");
    let pod = &set["template"]["spec"];
    assert!(container()["lifecycle"]["preStop"]["sleep"]["seconds"].as_u64().unwrap() >= 5);
    assert!(pod["terminationGracePeriodSeconds"].as_u64().unwrap() >= 3600, "a node that leaves moves its data first");
    assert_eq!(pod["enableServiceLinks"], false);
    assert_eq!(object("PodDisruptionBudget", "rondo")["spec"]["maxUnavailable"], 1);
    let spread = pod["topologySpreadConstraints"].as_sequence().unwrap();
    let keys: Vec<_> = spread.iter().map(|constraint| constraint["topologyKey"].as_str().unwrap()).collect();
    assert_eq!(keys, ["kubernetes.io/hostname", ZONE]);
}

#[test]
fn everything_selects_the_pods() {
    let set = set();
    let labels = &set["template"]["metadata"]["labels"];
    let pods = set["template"]["spec"]["topologySpreadConstraints"].as_sequence().unwrap();
    let budget = object("PodDisruptionBudget", "rondo");
    let policy = object("NetworkPolicy", "rondo");
    let mut selectors = vec![&set["selector"], &budget["spec"]["selector"], &policy["spec"]["podSelector"]];
    selectors.extend(pods.iter().map(|constraint| &constraint["labelSelector"]));
    selectors.push(&policy["spec"]["ingress"][0]["from"][0]["podSelector"]);
    assert!(selectors.iter().all(|selector| selector["matchLabels"] == *labels), "{selectors:?}");
    assert_eq!(policy["spec"]["ingress"][0]["ports"][0]["port"], "peer", "only pods may reach the peer port");
    let others =
        serde_yaml_ng::from_str::<serde_yaml_ng::Value>("{from: [{namespaceSelector: {}}], ports: [{port: client}]}");
    assert_eq!(policy["spec"]["ingress"][2], others.unwrap(), "Prometheus and an ingress may be in any namespace");

    let (clients, headless) = (object("Service", "rondo"), object("Service", "rondo-headless"));
    assert_eq!(set["serviceName"], headless["metadata"]["name"]);
    for service in [&clients, &headless] {
        assert_eq!(&service["spec"]["selector"], labels);
    }
    assert_eq!(headless["spec"]["clusterIP"], "None");
    assert_eq!(headless["spec"]["publishNotReadyAddresses"], true, "unready nodes have to find each other");
    assert!(clients["spec"]["publishNotReadyAddresses"].is_null(), "clients go to ready nodes only");
    assert_eq!(kubernetes().len(), 12);
}

/// `node/kubernetes` reads the StatefulSet when a pod is stopped.
#[test]
fn a_pod_may_read_its_stateful_set_and_nothing_else() {
    let pod = &set()["template"]["spec"];
    assert_eq!(pod["automountServiceAccountToken"], true);
    let account = object("ServiceAccount", pod["serviceAccountName"].as_str().unwrap())["metadata"]["name"].clone();
    let binding = object("RoleBinding", "rondo");
    let subjects = binding["subjects"].as_sequence().unwrap();
    assert!(subjects.iter().all(|subject| subject["kind"] == "ServiceAccount" && subject["name"] == account));
    assert_eq!((subjects.len(), binding["roleRef"]["kind"].as_str()), (1, Some("Role")));
    let role = object("Role", binding["roleRef"]["name"].as_str().unwrap());
    let [set, maps, events, pods] = &role["rules"].as_sequence().unwrap()[..] else { panic!("four rules: {role:?}") };
    let others = [events, pods].map(|rule| ["resources", "verbs"].map(|list| texts(&rule[list]).join(" ")));
    assert_eq!(others, [["events", "create"], ["pods", "get"]]);
    assert_eq!(texts(&pods["resourceNames"]), Vec::from_iter((0..9).map(|pod| format!("rondo-{pod}"))));
    let allowed = [set, maps]
        .map(|rule| ["apiGroups", "resources", "resourceNames", "verbs"].map(|list| texts(&rule[list]).join(" ")));
    assert_eq!(
        allowed,
        [["apps", "statefulsets", "rondo", "get"], ["", "configmaps", "rondo-state rondo-ca", "get patch"]]
    );
}

#[test]
fn a_pod_has_no_more_rights_than_it_needs_and_can_read_its_secret() {
    let set = set();
    let (pod, container) = (&set["template"]["spec"], container());
    let user = pod["securityContext"]["runAsUser"].as_u64().unwrap();
    assert!(user > 0 && pod["securityContext"]["runAsNonRoot"] == true);
    assert_eq!(pod["securityContext"]["fsGroup"].as_u64(), Some(user));
    assert_eq!(pod["securityContext"]["seccompProfile"]["type"], "RuntimeDefault");
    assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], true);
    assert_eq!(container["securityContext"]["allowPrivilegeEscalation"], false);
    assert_eq!(texts(&container["securityContext"]["capabilities"]["drop"]), ["ALL"]);

    let volume = &pod["volumes"][0];
    assert_eq!(volume["secret"]["defaultMode"].as_u64(), Some(0o440), "others must not read it, the group has to");
    let mounts = container["volumeMounts"].as_sequence().unwrap();
    let path = |name: &str| mounts.iter().find(|mount| mount["name"] == name).unwrap()["mountPath"].as_str().unwrap();
    let file = Pod::of_stateful_set(0, "shop", &[]).variable("RONDO_CLUSTER_SECRET_FILE").unwrap().to_string();
    assert_eq!(Path::new(&file).parent().unwrap(), Path::new(path("secret")));

    let image = fs::read_to_string(workspace().join("Dockerfile")).unwrap();
    assert!(image.contains(&format!("\nUSER {user}:{user}\n")), "the image and the pods have the same user");
    assert!(image.contains(&format!("RONDO_DATA_DIR={} ", path("data"))));
    assert!(image.contains(&format!("VOLUME {}\n", path("data"))));
}

#[test]
fn a_node_takes_the_settings_of_every_service_of_compose() {
    let directory = tempfile::tempdir().unwrap();
    let secret = secret(directory.path());
    let compose = yaml("compose.yaml").remove(0);
    let folder = directory.path().to_str().unwrap();
    let certificates = texts(&compose["services"]["certificates"]["command"]);
    rondo(certificates.iter().map(|word| word.replace("/etc/rondo", folder))).run().expect(0);
    let volumes: BTreeSet<_> = compose["volumes"].as_mapping().unwrap().keys().map(|v| v.as_str().unwrap()).collect();
    for name in ["n1", "n2", "n3"] {
        let service = &compose["services"][name];
        let pair =
            |(key, value): (&Value, &Value)| (key.as_str().unwrap().to_string(), value.as_str().unwrap().to_string());
        let mounted = |(name, value): (String, String)| (name, value.replace("/etc/rondo", folder));
        let environment: Vec<_> = service["environment"].as_mapping().unwrap().iter().map(pair).map(mounted).collect();
        let shown = would_start(&environment, &secret);
        assert_eq!(setting(&shown, "name"), name);
        assert_eq!(setting(&shown, "bootstrap_expect"), 3);
        assert_eq!(setting(&shown, "advertise"), &format!("{name}:7701"));
        assert!(setting(&shown, "seeds").as_array().unwrap().contains(setting(&shown, "advertise")));
        let mounts = texts(&service["volumes"]);
        assert_eq!(mounts, [format!("{name}:/var/lib/rondo"), "secret:/etc/rondo:ro".to_string()]);
        assert!(mounts.iter().all(|mount| volumes.contains(mount.split(':').next().unwrap())));
        assert!(
            texts(&service["ports"]).iter().all(|port| port.starts_with("127.0.0.1:")),
            "a port is open to other machines"
        );
        assert_eq!(service["read_only"], true);
        assert_eq!(service["depends_on"]["certificates"]["condition"], "service_completed_successfully");
        assert_eq!(setting(&shown, "insecure"), false);
    }
    assert_eq!(texts(&compose["services"]["secret"]["command"]), ["config", "secret", "/etc/rondo/secret"]);
}

#[test]
fn one_service_of_compose_builds_the_image_and_all_others_wait_for_it() {
    let compose = yaml("compose.yaml").remove(0);
    let services = compose["services"].as_mapping().unwrap();
    let builders = Vec::from_iter(services.keys().filter(|name| !services[*name]["build"].is_null()));
    let [builder] = builders[..] else { panic!("{builders:?} build the image") };
    let first_of = |name: &Value| Some(services[name]["depends_on"].as_mapping()?.keys().next()?.clone());
    for (name, service) in services.iter().filter(|(name, _)| *name != builder) {
        assert_eq!(service["image"], services[builder]["image"], "{name:?}");
        assert_eq!(service["pull_policy"], "never", "{name:?}");
        assert_eq!(std::iter::successors(first_of(name), first_of).last().as_ref(), Some(builder), "{name:?}");
    }
}

#[test]
fn a_secret_is_made_once_and_for_its_replica_only() {
    let directory = tempfile::tempdir().unwrap();
    let file = secret(directory.path());
    let made = fs::read_to_string(&file).unwrap();
    assert_eq!((made.trim().len(), fs::metadata(&file).unwrap().permissions().mode() & 0o777), (64, 0o600));
    rondo(["config", "secret", file.to_str().unwrap()]).run().expect(0);
    assert_eq!(fs::read_to_string(&file).unwrap(), made);
    fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).unwrap();
    rondo(["config", "secret", file.to_str().unwrap()]).run().expect(1).says(&["mode 0644", "chmod 600"]);
    let inside = directory.path().join("etc/rondo/secret");
    rondo(["config", "secret", inside.to_str().unwrap()]).run().expect(0);
    // A file cannot be a folder.
    let nowhere = inside.join("secret");
    rondo(["config", "secret", nowhere.to_str().unwrap()]).run().expect(1).says(&["cannot be created"]);
}
