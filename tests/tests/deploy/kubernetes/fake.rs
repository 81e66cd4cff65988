//! An API server that knows one StatefulSet. It is the one in `config/k8s`, and so are the rights of its pods.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::AUTHORIZATION;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rondo_kubernetes::{KubernetesError, Pod, ScaleDown};
use rondo_tests::workspace;
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::certificates::Authority;

/// Returns the objects of a file in `config/k8s`.
fn manifests(file: &str) -> Vec<Value> {
    let path = workspace().join("config/k8s").join(file);
    let text = fs::read_to_string(path).unwrap();
    serde_yaml_ng::Deserializer::from_str(&text).map(|object| Value::deserialize(object).unwrap()).collect()
}

/// What the API server knows. Tests change it while the server runs.
pub(crate) struct Cluster {
    /// The StatefulSet, until it is deleted.
    pub(crate) set: Option<Value>,
    /// The other objects, by kind and name, as in `configmaps/rondo-ca`.
    pub(crate) objects: BTreeMap<String, Value>,
    /// The rules of the Role that is bound to the pods' service account.
    pub(crate) rules: Vec<Value>,
    /// The only valid token.
    pub(crate) token: String,
    /// Status and body of the next answers, whatever the request is.
    pub(crate) faults: VecDeque<(u16, &'static str)>,
}

impl Cluster {
    /// Answers as the API server does: first authentication, then rights, then the object.
    fn answer(&mut self, request: &Request<Value>) -> (u16, String) {
        let refusal = |status, message: &str| (status, json!({"kind": "Status", "message": message}).to_string());
        if let Some((status, body)) = self.faults.pop_front() {
            return (status, body.into());
        }
        if request.headers().get(AUTHORIZATION).is_none_or(|sent| *sent != format!("Bearer {}", self.token)) {
            return refusal(401, "Unauthorized");
        }
        let Some((api, path)) = request.uri().path().split_once("/namespaces/shop/") else {
            return refusal(403, "forbidden: another namespace");
        };
        let group = api.strip_prefix("/apis/").and_then(|api| api.split('/').next()).unwrap_or_default();
        let (kind, name) =
            path.split_once('/').unwrap_or_else(|| (path, request.body()["metadata"]["name"].as_str().unwrap()));
        let verb = request.method().as_str().to_lowercase().replace("post", "create");
        if !self.rules.iter().any(|rule| allows(rule, [group, kind, name, &verb])) {
            return refusal(403, &format!("{kind}.{group} \"{name}\" is forbidden"));
        }
        let key = format!("{kind}/{name}");
        if key == "statefulsets/rondo" {
            if verb == "create" && self.set.is_none() {
                return (201, self.set.insert(request.body().clone()).to_string());
            }
            if let Some(deleted) = self.set.take_if(|_| verb == "delete") {
                return (200, deleted.to_string());
            }
        }
        match (&*verb, if key == "statefulsets/rondo" { self.set.as_mut() } else { self.objects.get_mut(&key) }) {
            ("create", Some(_)) => refusal(409, "already exists"),
            ("create", None) => (201, self.objects.entry(key).or_insert(request.body().clone()).to_string()),
            (_, None) => refusal(404, "not found"),
            (_, Some(object)) => {
                if verb == "patch" {
                    merge(object, request.body());
                }
                (200, object.to_string())
            }
        }
    }
}

/// Applies a merge patch that removes no field.
fn merge(object: &mut Value, patch: &Value) {
    match patch.as_object() {
        Some(fields) => fields.iter().for_each(|(name, value)| merge(&mut object[name], value)),
        None => *object = patch.clone(),
    }
}

fn allows(rule: &Value, [group, kind, name, verb]: [&str; 4]) -> bool {
    let needed = [("apiGroups", group), ("resources", kind), ("resourceNames", name), ("verbs", verb)];
    needed.iter().all(|(list, value)| rule[*list].as_array().is_none_or(|list| list.iter().any(|one| one == value)))
}

/// A running API server, and the folder of its pods' service account.
pub(crate) struct ApiServer {
    cluster: Arc<Mutex<Cluster>>,
    account: TempDir,
    port: u16,
}

impl ApiServer {
    /// Starts a server for a set that was scaled to this many replicas.
    pub(crate) async fn with_replicas(replicas: u32) -> Self {
        let role = manifests("account.yaml").into_iter().find(|object| object["kind"] == "Role").unwrap();
        let mut set = manifests("statefulset.yaml").remove(0);
        set["spec"]["replicas"] = replicas.into();
        let cluster = Cluster {
            set: Some(set),
            objects: BTreeMap::new(),
            rules: role["rules"].as_array().unwrap().clone(),
            token: "first".into(),
            faults: VecDeque::new(),
        };
        let (listener, authority) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Authority::new());
        let port = listener.local_addr().unwrap().port();
        let server = Self { cluster: Arc::new(Mutex::new(cluster)), account: tempfile::tempdir().unwrap(), port };
        server.write("token", "first\n");
        server.write("namespace", "shop");
        server.write("ca.crt", &authority.pem());
        tokio::spawn(accept(listener, authority.server(), server.cluster.clone()));
        server
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Cluster)) {
        change(&mut self.cluster.lock().unwrap());
    }

    pub(crate) fn object(&self, key: &str) -> Value {
        self.cluster.lock().unwrap().objects[key].clone()
    }

    /// Replaces a file of the service account.
    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.account.path().join(file), text).unwrap();
    }

    /// Returns what the variables of a pod say about it and this server.
    pub(crate) fn variables(&self, ordinal: u32) -> [(&'static str, String); 4] {
        [
            ("HOSTNAME", format!("rondo-{ordinal}")),
            ("KUBERNETES_SERVICE_HOST", "127.0.0.1".into()),
            ("KUBERNETES_SERVICE_PORT", self.port.to_string()),
            ("KUBERNETES_SERVICE_ACCOUNT", self.account.path().to_str().unwrap().into()),
        ]
    }

    pub(crate) fn pod(&self, ordinal: u32) -> Pod {
        let variables = self.variables(ordinal);
        let value = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone());
        Pod::from_variables(value).unwrap()
    }

    pub(crate) async fn ask(&self, ordinal: u32) -> Result<ScaleDown, KubernetesError> {
        Ok(self.pod(ordinal).stateful_set().await?.scale_down(ordinal))
    }
}

async fn accept(listener: TcpListener, tls: TlsAcceptor, cluster: Arc<Mutex<Cluster>>) {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        tokio::spawn(serve(stream, tls.clone(), cluster.clone()));
    }
}

async fn serve(stream: TcpStream, tls: TlsAcceptor, cluster: Arc<Mutex<Cluster>>) {
    // A client that does not trust the certificate ends the handshake.
    let Ok(stream) = tls.accept(stream).await else { return };
    let service = service_fn(|request: Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let request =
            Request::from_parts(head, serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default());
        let (status, body) = cluster.lock().unwrap().answer(&request);
        let response = Response::builder().status(status).body(Full::new(Bytes::from(body))).unwrap();
        Ok::<_, hyper::Error>(response)
    });
    // The client closes the connection as soon as it has its answer.
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}
