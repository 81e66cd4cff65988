//! `rondo token`: creates, lists and revokes access tokens.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use http::Method;
use rondo_api::{AccessToken, AccessTokens, NewAccessToken};
use rondo_client::{Request, encoded};
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::{ATTEMPT_TIMEOUT, call};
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
    // No code reads this field. Its parser, `secret_file`, sets the credential for all requests of this process.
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
            let limits = json!({
                "requests_per_second": requests_per_second,
                "bytes_per_second": bytes_per_second,
                "value_bytes": value_bytes,
            });
            let mut body = json!({
                "name": name,
                "scopes": scope_names(scope),
                "buckets": bucket,
                "expires": expires,
                "limits": limits,
            });

            // Nodes before release 0.5.0 refuse this field, so it is only sent if it is true.
            if *single_keys {
                body["single_keys"] = true.into();
            }

            create(&target.target, &body.to_string()).await
        }
        TokenCommand::Ls(admin) => {
            report(&admin.target, "/v1/tokens", |list: &AccessTokens| tokens_table(&list.tokens)).await
        }
        TokenCommand::Revoke { name, target } => revoke(&target.target, name).await,
    }
}

/// Returns the names of the scopes, which are the same in the API as on the command line.
fn scope_names(scopes: &[Scope]) -> Vec<String> {
    scopes.iter().filter_map(Scope::to_possible_value).map(|value| value.get_name().to_owned()).collect()
}

async fn create(target: &Target, body: &str) -> Result<(), Failure> {
    let request =
        Request::new(Method::POST, "/v1/tokens").header("Content-Type", "application/json").body(body.to_owned());
    let response = call(&target.endpoint, request, ATTEMPT_TIMEOUT).await?.successful()?;
    if target.output == Output::Json {
        return print_json(&response.json()?);
    }

    let NewAccessToken { token, properties } = response.json()?;
    let AccessToken { name, scopes, buckets, expires, single_keys, .. } = properties;

    let scopes = scopes.join(", ");
    let buckets = buckets.join(", ");
    let extent = if single_keys { "single keys of " } else { "" };
    let until = match expires {
        Some(time) => format!("until {time}"),
        None => "with no expiry".into(),
    };

    // Only the token goes to stdout, so that it can be redirected to a file.
    say(&format!("{name}: {scopes} for {extent}the buckets {buckets}, {until}. This token cannot be shown again:"));
    print(&token)
}

async fn revoke(target: &Target, name: &str) -> Result<(), Failure> {
    let request = Request::new(Method::DELETE, format!("/v1/tokens/{}", encoded(name)));
    let response = call(&target.endpoint, request, ATTEMPT_TIMEOUT).await?.successful()?;

    let caveat = match response.header("rondo-unreached") {
        Some(regions) => format!(
            ", but nodes in {regions} have not confirmed this, and will accept the token while they are \
                     cut off"
        ),
        None => String::new(),
    };

    say(&format!("{name}: revoked{}", caveat));
    Ok(())
}

fn tokens_table(tokens: &[AccessToken]) -> String {
    let rows: Vec<_> = tokens.iter().map(token_row).collect();
    table(&["name", "scopes", "buckets", "limits", "created", "expires"], &rows)
}

fn token_row(token: &AccessToken) -> Vec<String> {
    vec![
        token.name.clone(),
        token.scopes.join(","),
        token.buckets.join(","),
        format_limits(token),
        token.created.clone(),
        token.expires.clone().unwrap_or_else(|| "never".into()),
    ]
}

fn format_limits(token: &AccessToken) -> String {
    let mut limits: Vec<String> = Vec::new();
    if token.single_keys {
        limits.push("single keys".into());
    }
    if let Some(rate) = token.requests_per_second {
        limits.push(format!("{rate} requests/s"));
    }
    if let Some(rate) = token.bytes_per_second {
        limits.push(format!("{}/s", bytes(rate)));
    }
    if let Some(size) = token.value_bytes {
        limits.push(format!("{} per value", bytes(size)));
    }

    if limits.is_empty() { "-".into() } else { limits.join(", ") }
}
