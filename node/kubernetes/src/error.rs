//! The errors of requests to the Kubernetes API server.

use std::error::Error;
use std::io;
use std::path::PathBuf;

/// A request to the API server could not be sent, got no response, or was refused.
#[derive(Debug, thiserror::Error)]
pub enum KubernetesError {
    /// A file of the pod's service account cannot be read.
    #[error("cannot read {}: {source}; the pod needs `automountServiceAccountToken: true`", path.display())]
    Account {
        /// The file.
        path: PathBuf,

        /// The system's error.
        source: io::Error,
    },

    /// The service account's files do not make a valid request.
    #[error("the token or the namespace of the service account is invalid: {0}")]
    Request(#[from] hyper::http::Error),

    /// The API server refused the connection, has a certificate of another cluster, or did not answer in time.
    #[error("no response from the API server at {host}, port {port}: {source}")]
    Unreachable {
        /// The IP address or host name.
        host: String,

        /// The port.
        port: u16,

        /// The error of the connection.
        source: Box<dyn Error + Send + Sync>,
    },

    /// The API server does not know the token.
    #[error("the API server does not accept the pod's token; its ServiceAccount may have been deleted")]
    Unauthorized,

    /// The service account lacks a permission.
    #[error(
        "the pod needs a Role with the verb `{verb}` for the {object} in the \
         namespace {namespace}, and a RoleBinding to its ServiceAccount ({message})"
    )]
    Forbidden {
        /// The RBAC verb that it lacks, such as `get`.
        verb: &'static str,

        /// The kind and the name of the object.
        object: String,

        /// The pod's namespace.
        namespace: String,

        /// The explanation of the API server.
        message: String,
    },

    /// The API server responded with another error status.
    #[error("the API server responded with status {status}: {message}")]
    Status {
        /// The HTTP status.
        status: u16,

        /// The explanation of the API server.
        message: String,
    },

    /// Kubernetes refuses to expand a volume.
    #[error(
        "cannot expand the claim {claim} ({message}); to change the size of new volumes only, delete the StatefulSet \
         with --cascade=orphan, and rerun the command"
    )]
    NotExpandable {
        /// The name of the PersistentVolumeClaim.
        claim: String,

        /// The explanation of the API server.
        message: String,
    },

    /// The response is not the requested object.
    #[error("the API server did not return the requested object: {0}")]
    Invalid(#[from] serde_json::Error),
}

impl KubernetesError {
    /// Whether the error may be transient, so that the same request may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            // The API server is overloaded, or has an internal error.
            Self::Status { status, .. } => *status == 429 || *status >= 500,
            _ => false,
        }
    }
}
