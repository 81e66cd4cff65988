//! The arguments of `rondo server`, and of `rondo config`, which takes the same flags. The doc comments are the text of
//! `--help`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use rondo_client::Endpoint;

use crate::connection::{credentials, tls};
use crate::terminal::output::Output;

/// `rondo server`. Every flag except `--config` and `--exit-with-parent` is a setting (docs/reference/settings.md).
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ServerArgs {
    /// Configuration file
    #[arg(long, value_name = "FILE", env = "RONDO_CONFIG")]
    pub(crate) config: Option<PathBuf>,

    /// Name of the node, unique in the cluster [default: the host name]
    #[arg(long)]
    pub(crate) name: Option<String>,

    /// Directory for all durable data [default: rondo-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,

    /// Address to listen on for clients [default: 127.0.0.1:7700]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) client_addr: Option<String>,

    /// Address to listen on for the other nodes [default: 127.0.0.1:7701]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) peer_addr: Option<String>,

    /// Address at which the other nodes reach this node [default: the peer address]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,

    /// Address at which clients reach this node [default: the client address]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise_client: Option<String>,

    /// Peer addresses (not client addresses) of nodes through which to find the cluster
    #[arg(long, value_name = "HOST:PORT,…")]
    pub(crate) seeds: Option<String>,

    /// Number of nodes that bootstrap a new cluster, including this one. Use 1 for a single node
    #[arg(long, value_name = "K")]
    pub(crate) bootstrap_expect: Option<String>,

    /// The node's data centre, in a cluster that spans several
    #[arg(long)]
    pub(crate) region: Option<String>,

    /// Failure domain of the node [default: default]
    #[arg(long)]
    pub(crate) zone: Option<String>,

    /// Share of the keys relative to the other nodes [default: 1]
    #[arg(long)]
    pub(crate) weight: Option<String>,

    /// File with the secret that all nodes of the cluster share
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_secret_file: Option<String>,

    /// Certificate for clients, in PEM format. Enables TLS on the client port
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert_file: Option<String>,

    /// Private key of the certificate, in PEM format
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key_file: Option<String>,

    /// CA certificates that sign the nodes' certificates, in PEM format. Enables TLS between nodes
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca_file: Option<String>,

    /// Allow listening beyond loopback without TLS and access tokens
    #[arg(long)]
    pub(crate) insecure: bool,

    /// Origins whose web pages may use this node from a browser; * allows all
    #[arg(long, value_name = "ORIGIN,…")]
    pub(crate) cors_origins: Option<String>,

    /// Exit when stdin is closed. `rondo dev` sets this for its nodes
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

/// `rondo config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show each setting with its value and where it was set
    Show {
        #[command(flatten)]
        server: Box<ServerArgs>,

        /// Show the cluster-wide settings that were fixed at bootstrap
        #[arg(long)]
        cluster: bool,

        /// Client addresses of nodes for --cluster, separated by commas. The first reachable one is used
        #[arg(long, value_name = "URL", env = "RONDO_ENDPOINT", default_value = "http://127.0.0.1:7700")]
        #[arg(value_delimiter = ',')]
        endpoint: Vec<Endpoint>,

        /// CA certificates to trust for https:// endpoints [default: the system's]
        #[arg(long, value_name = "FILE", env = "RONDO_CA_FILE", value_parser = tls::trust)]
        ca_file: Option<PathBuf>,

        /// File with an access token, if the cluster requires one. You can set RONDO_TOKEN instead
        #[arg(long, value_name = "FILE", env = "RONDO_TOKEN_FILE", value_parser = credentials::token_file)]
        token_file: Option<PathBuf>,

        /// Output format
        #[arg(long, value_enum, default_value_t)]
        output: Output,
    },

    /// Check the settings; exits with 1 if a node would not start with them
    Check {
        #[command(flatten)]
        server: Box<ServerArgs>,
    },

    /// Create a file with a new cluster secret, unless the file exists
    Secret {
        /// The file, readable by its owner only. An existing file is checked and kept
        file: PathBuf,
    },
}
