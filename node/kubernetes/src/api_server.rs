//! A minimal client of the Kubernetes API server, which authenticates as the pod's service account.
//!
//! Objects are untyped JSON. Each attempt opens its own connection, and a transient failure is retried a few times.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::error::KubernetesError;

/// The folder in which Kubernetes mounts the credentials of a pod's service account.
const ACCOUNT_FOLDER: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The timeout of one attempt. API servers respond to a request for one object within 1 s, even under load.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of attempts if the API server does not respond or is overloaded.
const ATTEMPTS_MAX: usize = 3;

/// The pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Maximum size of a response. The API server stores no larger objects.
const RESPONSE_BYTES_MAX: usize = 2 << 20;

/// The body of an error response.
#[derive(Default, Deserialize)]
struct ErrorBody {
    message: String,
}

/// A kind of Kubernetes object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of Kubernetes")]
pub enum Kind {
    StatefulSet,
    ConfigMap,
    Secret,
    PersistentVolumeClaim,
    HorizontalPodAutoscaler,
    Pod,
    Event,
}

impl Kind {
    /// The URL path of all objects of this kind in the namespace.
    fn collection_path(self, namespace: &str) -> String {
        let (group, plural) = match self {
            Self::StatefulSet => ("apis/apps/v1", "statefulsets"),
            Self::ConfigMap => ("api/v1", "configmaps"),
            Self::Pod => ("api/v1", "pods"),
            Self::Event => ("api/v1", "events"),
            Self::Secret => ("api/v1", "secrets"),
            Self::PersistentVolumeClaim => ("api/v1", "persistentvolumeclaims"),
            Self::HorizontalPodAutoscaler => ("apis/autoscaling/v2", "horizontalpodautoscalers"),
        };
        format!("/{group}/namespaces/{namespace}/{plural}")
    }
}

/// The address of the API server, and the credentials for it.
///
/// All objects are in the pod's namespace. Each call ends within 10 s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiServer {
    /// Its IP address or host name.
    pub host: String,

    /// Its port.
    pub port: u16,

    /// The folder with the files `token`, `namespace` and `ca.crt`. They are read for each request, because the token
    /// changes.
    pub account: PathBuf,

    /// Maximum duration of one attempt.
    pub timeout: Duration,
}

impl ApiServer {
    /// Returns the server that the variables `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT` name, or `None`
    /// outside of a pod. For tests, `KUBERNETES_SERVICE_ACCOUNT` names another folder of credentials.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?.parse().ok()?;
        let account = variable("KUBERNETES_SERVICE_ACCOUNT").unwrap_or_else(|| ACCOUNT_FOLDER.into());
        Some(Self { host, port, account: account.into(), timeout: ATTEMPT_TIMEOUT })
    }

    /// Reads an object. Returns `None` if it does not exist.
    pub async fn get(&self, kind: Kind, name: &str) -> Result<Option<Value>, KubernetesError> {
        match self.send_with_retries(Method::GET, kind, name, Bytes::new()).await {
            Ok(object) => Ok(Some(object)),
            Err(KubernetesError::Status { status: 404, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates an object. Returns false, and changes nothing, if an object of this name exists.
    pub async fn create(&self, kind: Kind, name: &str, mut object: Value) -> Result<bool, KubernetesError> {
        object["metadata"]["name"] = name.into();

        match self.send_with_retries(Method::POST, kind, name, object.to_string().into()).await {
            Ok(_) => Ok(true),
            Err(KubernetesError::Status { status: 409, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Applies `fields` to an object as a merge patch. Does nothing if the object already has these fields, or does not
    /// exist.
    pub async fn ensure(&self, kind: Kind, name: &str, fields: &Value) -> Result<(), KubernetesError> {
        let Some(object) = self.get(kind, name).await? else { return Ok(()) };
        if has_fields(&object, fields) {
            return Ok(());
        }

        self.send_with_retries(Method::PATCH, kind, name, fields.to_string().into()).await?;
        Ok(())
    }

    /// Deletes an object, but keeps its dependents, such as the pods of a StatefulSet.
    pub(crate) async fn delete_keeping_dependents(&self, kind: Kind, name: &str) -> Result<(), KubernetesError> {
        let options = r#"{"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Orphan"}"#;

        match self.send_with_retries(Method::DELETE, kind, name, options.into()).await {
            Ok(_) | Err(KubernetesError::Status { status: 404, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The pod's namespace.
    pub async fn namespace(&self) -> Result<String, KubernetesError> {
        self.read_account_file("namespace").await
    }

    async fn read_account_file(&self, file: &str) -> Result<String, KubernetesError> {
        let path = self.account.join(file);
        match tokio::fs::read_to_string(&path).await {
            Ok(text) => Ok(text.trim().into()),
            Err(source) => Err(KubernetesError::Account { path, source }),
        }
    }

    /// Sends a request about one object, and retries it after a transient error.
    async fn send_with_retries(
        &self,
        method: Method,
        kind: Kind,
        name: &str,
        body: Bytes,
    ) -> Result<Value, KubernetesError> {
        for _ in 1..ATTEMPTS_MAX {
            match self.send_once(&method, kind, name, body.clone()).await {
                Err(error) if error.is_transient() => tokio::time::sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }

        // The result of the last attempt is returned in any case.
        self.send_once(&method, kind, name, body).await
    }

    async fn send_once(&self, method: &Method, kind: Kind, name: &str, body: Bytes) -> Result<Value, KubernetesError> {
        let token = self.read_account_file("token").await?;
        let namespace = self.namespace().await?;
        let authorities = self.read_account_file("ca.crt").await?;

        let request = build_request(method, kind.collection_path(&namespace), name, &token, body)?;
        let result = match timeout(self.timeout, self.exchange(&authorities, request)).await {
            Ok(result) => result,
            Err(elapsed) => Err(elapsed.into()),
        };
        let (status, body) = result.map_err(|source| KubernetesError::Unreachable {
            host: self.host.clone(),
            port: self.port,
            source,
        })?;

        if status.is_success() {
            return Ok(serde_json::from_slice(&body)?);
        }

        let error = match status {
            StatusCode::UNAUTHORIZED => KubernetesError::Unauthorized,
            StatusCode::FORBIDDEN => KubernetesError::Forbidden {
                verb: rbac_verb(method),
                object: format!("{kind:?} {name}"),
                namespace,
                message: error_message(&body),
            },
            _ => KubernetesError::Status { status: status.as_u16(), message: error_message(&body) },
        };
        Err(error)
    }

    /// Opens a connection, sends the request, and returns the status and the body of the response. The server must have
    /// a certificate of one of these authorities.
    async fn exchange(
        &self,
        authorities: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<(StatusCode, Bytes), Box<dyn Error + Send + Sync>> {
        let server_name = ServerName::try_from(self.host.clone())?;
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        let stream = tls_connector(authorities).connect(server_name, stream).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;

        // Dropping a `JoinSet` aborts its tasks, so the connection also closes if the caller's timeout cancels this
        // future.
        let mut connection_task = JoinSet::new();
        connection_task.spawn(connection);

        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await?;
        Ok((status, body.to_bytes()))
    }
}

/// Builds the request for the object `name`. `collection` is the URL path of all objects of its kind.
fn build_request(
    method: &Method,
    collection: String,
    name: &str,
    token: &str,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
    let path = match *method {
        // The name of a new object is in the body.
        Method::POST => collection,
        Method::PATCH => format!("{collection}/{name}?fieldManager=rondo"),
        _ => format!("{collection}/{name}"),
    };
    let media_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };

    Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, "kubernetes.default.svc")
        .header(ACCEPT, "application/json")
        .header(CONTENT_TYPE, media_type)
        .header(AUTHORIZATION, format!("Bearer {token}"))
        .body(Full::new(body))
}

/// The verb that a Role must grant for a request with this method.
fn rbac_verb(method: &Method) -> &'static str {
    match *method {
        Method::POST => "create",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "get",
    }
}

/// The explanation in the body of an error response. Empty if there is none.
fn error_message(body: &[u8]) -> String {
    serde_json::from_slice::<ErrorBody>(body).unwrap_or_default().message
}

/// Whether the object already has these fields, so that a merge patch with them would change nothing.
fn has_fields(object: &Value, fields: &Value) -> bool {
    match fields.as_object() {
        Some(fields) => fields.iter().all(|(name, value)| has_fields(&object[name], value)),
        // A merge patch replaces any other value as a whole.
        None => object == fields,
    }
}

/// Returns a connector that trusts only the authorities in this PEM text.
#[allow(deprecated, reason = "the key exchange is no protection against quantum computers, but the token expires")]
fn tls_connector(authorities: &str) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten());

    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("invariant: this provider has the cipher suites of TLS 1.2 and 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth();
    Arc::new(config).into()
}
