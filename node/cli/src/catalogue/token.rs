//! `rondo token create | ls | revoke`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use http::Method;
use rondo_api::{AccessToken, AccessTokens, NewAccessToken};
use rondo_client::{Request, encoded};
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::{PATIENCE, call};
use crate::connection::credentials;
use crate::operate::cluster::report;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say, table};

/// `rondo token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create an access token and print it to stdout. It cannot be shown again
    Create {
        /// Token name, unique within the cluster
        name: String,
        /// What the token allows. The admin scope on all buckets also covers cluster membership and tokens
        #[arg(long, value_name = "SCOPE,…", value_delimiter = ',', default_value = "read,write")]
        scope: Vec<Scope>,
        /// Bucket names. A trailing * matches any suffix
        #[arg(long, value_name = "BUCKET,…", value_delimiter = ',', default_value = "*")]
        bucket: Vec<String>,
        /// Allow only requests for specific keys: no listings, queries, watches or bulk deletes
        #[arg(long)]
        single_keys: bool,
        /// Time until the token expires, such as 90d [default: never]
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
        /// Maximum requests per second for this token, on each node [default: unlimited]
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
        requests_per_second: Option<u64>,
        /// Maximum bytes of values read and written per second for this token, on each node [default: unlimited]
        #[arg(long, value_name = "BYTES", value_parser = crate::terminal::typed::size)]
        bytes_per_second: Option<u64>,
        /// Maximum size of a value stored with this token [default: the node and bucket limits]
        #[arg(long, value_name = "BYTES", value_parser = crate::terminal::typed::size)]
        value_bytes: Option<u64>,
        #[command(flatten)]
        target: AdminTarget,
    },
    /// List the access tokens
    Ls(AdminTarget),
    /// Revoke an access token on every node
    Revoke {
        /// Token name
        name: String,
        #[command(flatten)]
        target: AdminTarget,
    },
}

/// The cluster, and another way to prove to be its operator.
#[derive(Clone, Debug, Args)]
pub(crate) struct AdminTarget {
    /// Authenticate with the cluster secret instead of an access token, for example to create the first token
    #[arg(long, value_name = "FILE", value_parser = credentials::secret_file)]
    cluster_secret_file: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// What a token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scope {
    /// Read and list values
    Read,
    /// Store and delete values
    Write,
    /// Change buckets
    Admin,
    /// Back up all buckets
    Backup,
}

pub(crate) async fn run(command: &TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Create {
            name,
            scope,
            bucket,
            single_keys,
            expires,
            requests_per_second,
            bytes_per_second,
            value_bytes,
            target,
        } => {
            let scopes: Vec<_> =
                scope.iter().filter_map(|scope| Some(scope.to_possible_value()?.get_name().to_owned())).collect();
            let limits = json!({
                "requests_per_second": requests_per_second,
                "bytes_per_second": bytes_per_second,
                "value_bytes": value_bytes,
            });
            let mut body =
                json!({"name": name, "scopes": scopes, "buckets": bucket, "expires": expires, "limits": limits});
            // Nodes before release 0.5.0 refuse the field.
            if *single_keys {
                body["single_keys"] = true.into();
            }
            create(&target.target, &body.to_string()).await
        }
        TokenCommand::Ls(of) => report(&of.target, "/v1/tokens", |list: &AccessTokens| listed(&list.tokens)).await,
        TokenCommand::Revoke { name, target } => {
            let request = Request::new(Method::DELETE, format!("/v1/tokens/{}", encoded(name)));
            let answer = call(&target.target.endpoint, request, PATIENCE).await?.successful()?;
            let but = |regions| {
                format!(
                    ", but nodes in {regions} have not confirmed this, and will accept the token while they are \
                     cut off"
                )
            };
            say(&format!("{name}: revoked{}", answer.header("rondo-unreached").map(but).unwrap_or_default()));
            Ok(())
        }
    }
}

async fn create(target: &Target, body: &str) -> Result<(), Failure> {
    let request = Request::new(Method::POST, "/v1/tokens").header("Content-Type", "application/json");
    let answer = call(&target.endpoint, request.body(body.to_owned()), PATIENCE).await?.successful()?;
    if target.output == Output::Json {
        return print_json(&answer.json()?);
    }
    let NewAccessToken { token, properties } = answer.json()?;
    let AccessToken { name, scopes, buckets, expires, single_keys, .. } = properties;
    let (scopes, buckets) = (scopes.join(", "), buckets.join(", "));
    let until = expires.map_or_else(|| "with no expiry".into(), |time| format!("until {time}"));
    let extent = if single_keys { "single keys of " } else { "" };
    say(&format!("{name}: {scopes} for {extent}the buckets {buckets}, {until}. This token cannot be shown again:"));
    print(&token)
}

fn listed(tokens: &[AccessToken]) -> String {
    let row = |token: &AccessToken| {
        let limits = [
            token.single_keys.then(|| "single keys".into()),
            token.requests_per_second.map(|rate| format!("{rate} requests/s")),
            token.bytes_per_second.map(|rate| format!("{}/s", bytes(rate))),
            token.value_bytes.map(|size| format!("{} per value", bytes(size))),
        ];
        let limits =
            limits.into_iter().flatten().reduce(|all, limit| all + ", " + &limit).unwrap_or_else(|| "-".into());
        let expires = token.expires.clone().unwrap_or_else(|| "never".into());
        vec![
            token.name.clone(),
            token.scopes.join(","),
            token.buckets.join(","),
            limits,
            token.created.clone(),
            expires,
        ]
    };
    table(&["name", "scopes", "buckets", "limits", "created", "expires"], &tokens.iter().map(row).collect::<Vec<_>>())
}
