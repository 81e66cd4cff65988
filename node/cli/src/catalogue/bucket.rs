//! `rondo bucket`: lists buckets, and shows and changes their properties.
//!
//! The subcommands `convert`, `drop` and `accept-loss` have their own modules. A change of the cluster's defaults is in
//! `defaults.rs`.

pub(crate) mod accept_loss;
pub(crate) mod convert;
pub(crate) mod drop;

use std::io::{IsTerminal, stdout};

use http::Method;
use rondo_api::buckets::ListedBucket;
use rondo_client::{Request, encoded};
use serde_json::{Map, Value, json};

use crate::arguments::{BucketCommand, Target};
use crate::catalogue::buckets::Buckets;
use crate::catalogue::{defaults, index};
use crate::connection::client::{ATTEMPT_TIMEOUT, call, fetch};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_bytes, print_json, say, table};

/// An example of the property `indexes`, for an error message.
const INDEXES: &str = r#"indexes='{"status":["/status","/created"],"mail":["/mail"]}'"#;

pub(crate) async fn run(command: &BucketCommand) -> Result<(), Failure> {
    match command {
        BucketCommand::Ls(target) => ls(target).await,
        BucketCommand::Get { bucket, target } => send_and_print(target, request(Method::GET, bucket)).await,
        // `space` is the flag `--ignore-space`, which `applied_to` passes on to the node.
        BucketCommand::Set { bucket, properties, space, target } => {
            let body = parse_properties(properties)?.to_string();
            let request = request(Method::PUT, bucket).header("Content-Type", "application/json").body(body);
            send_and_print(target, space.applied_to(request)).await
        }
        BucketCommand::Reset { bucket, space, target } => {
            let request = request(Method::DELETE, bucket);
            send_and_print(target, space.applied_to(request)).await
        }
        BucketCommand::Defaults { properties, options } if properties.is_empty() => {
            print_defaults(&options.target).await
        }
        BucketCommand::Defaults { properties, options } => {
            let body = parse_properties(properties)?;
            defaults::change("defaults", &body, options).await
        }
        BucketCommand::Convert(args) => convert::run(args).await,
        BucketCommand::Drop(args) => drop::run(args).await,
        BucketCommand::AcceptLoss(args) => accept_loss::run(args).await,
    }
}

async fn ls(target: &Target) -> Result<(), Failure> {
    let response = fetch(&target.endpoint, "/v1/buckets").await?;
    if target.output == Output::Json {
        return print_json(&response.json()?);
    }

    let list: Buckets = response.json()?;
    if list.incomplete {
        say("incomplete: a member did not respond and its share is estimated, a replica is behind, or there are more \
             than 10,000 buckets. rondo status shows which member");
    }

    if stdout().is_terminal() { print(&list.table()) } else { print_bytes(list.lines().as_bytes()) }
}

/// Prints the defaults that `rondo bucket defaults` can change.
async fn print_defaults(target: &Target) -> Result<(), Failure> {
    let list = Buckets::read(&target.endpoint).await?;

    let mut defaults = list.defaults.clone();
    defaults.retain(|name, _| ["n", "r", "w", "strict"].contains(&name.as_str()));
    if let Some(release) = &list.compatibility {
        defaults.insert("compatibility".into(), release.as_str().into());
    }

    match target.output {
        Output::Json => print_json(&Value::Object(defaults)),
        Output::Table => print(&properties_table(&defaults)),
    }
}

fn request(method: Method, bucket: &str) -> Request {
    Request::new(method, format!("/v1/buckets/{}", encoded(bucket)))
}

/// Sends a request on one bucket. Prints the bucket's properties, and any indexes that the request has dropped.
async fn send_and_print(target: &Target, request: Request) -> Result<(), Failure> {
    let response = call(&target.endpoint, request, ATTEMPT_TIMEOUT).await?.successful()?;

    let dropped = index::dropped_by(&response);
    let note = if dropped.is_empty() { None } else { Some(format!("dropped indexes: {}", dropped.join(", "))) };

    match target.output {
        Output::Json => {
            // The note goes to stderr, so that stdout is valid JSON.
            if let Some(note) = &note {
                say(note);
            }
            print_json(&response.json()?)
        }
        Output::Table => {
            print(&properties_table(&response.json()?))?;
            if let Some(note) = &note {
                print(note)?;
            }
            Ok(())
        }
    }
}

/// Converts `n=3 ttl=null w=all` to a JSON object. The node checks the names and values.
fn parse_properties(properties: &[String]) -> Result<Value, Failure> {
    let mut object = Map::new();

    for property in properties {
        let usage = || Failure::Usage(format!("{property:?} is not PROPERTY=VALUE, such as n=3"));
        let (name, text) = property.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or_else(usage)?;

        // A word such as `all` needs no quotes. An array is taken as text too.
        let value = match serde_json::from_str::<Value>(text) {
            Ok(value) if !value.is_array() => value,
            _ => text.into(),
        };

        // A name with a dot sets one member of a property, such as `limits.value_bytes`.
        let Some((name, member)) = name.split_once('.') else {
            object.insert(name.into(), value);
            continue;
        };

        // The node replaces `indexes` as a whole, so setting one member would drop all other indexes.
        if name == "indexes" {
            return Err(Failure::Usage(format!(
                "{property:?}: use `rondo index add`, or set all indexes together, such as {INDEXES}"
            )));
        }

        let Value::Object(members) = object.entry(name).or_insert_with(|| json!({})) else {
            return Err(usage());
        };
        members.insert(member.into(), value);
    }

    Ok(Value::Object(object))
}

fn properties_table(properties: &Map<String, Value>) -> String {
    let rows: Vec<_> = properties.iter().map(|(name, value)| vec![name.clone(), unquoted(value)]).collect();
    table(&["property", "value"], &rows)
}

impl Buckets {
    /// Formats the buckets for a terminal. Quotas and regions have a column only if the cluster has any.
    fn table(&self) -> String {
        let has_quotas = self.buckets.iter().any(|bucket| bucket.quota_used.is_some());
        let has_regions = self.buckets.first().is_some_and(|bucket| !bucket.regions.is_empty());

        let mut header = vec!["bucket", "keys", "size", "deleted", "siblings"];
        if has_quotas {
            header.push("quota used");
        }
        if has_regions {
            header.push("regions");
        }
        header.push("properties");

        let mut rows = Vec::new();
        for bucket in &self.buckets {
            let mut row = vec![
                bucket.name.clone(),
                bucket.keys.to_string(),
                bytes(bucket.bytes),
                bucket.tombstones.to_string(),
                bucket.siblings.to_string(),
            ];
            if has_quotas {
                row.push(quota_used(bucket).unwrap_or_else(|| "-".into()));
            }
            if let Some(regions) = regions(bucket) {
                row.push(regions);
            }
            row.push(self.changed_properties(bucket));

            rows.push(row);
        }

        table(&header, &rows)
    }

    /// Formats the buckets for scripts: a line for each, with tabs between the columns, and with sizes in bytes.
    fn lines(&self) -> String {
        let mut lines = String::new();

        for bucket in &self.buckets {
            let ListedBucket { name, keys, bytes, tombstones, siblings, .. } = bucket;
            let properties = self.changed_properties(bucket);

            // The regions come last, so that the other columns have the same positions in every cluster.
            let regions = regions(bucket).map(|regions| format!("\t{regions}")).unwrap_or_default();
            lines += &format!("{name}\t{keys}\t{bytes}\t{tombstones}\t{siblings}\t{}{regions}\n", properties);
        }

        lines
    }

    /// Formats the properties of a bucket that differ from the cluster's defaults.
    fn changed_properties(&self, bucket: &ListedBucket) -> String {
        let changed: Vec<_> = self.changed(bucket).map(|(name, value)| format!("{name}={}", unquoted(value))).collect();
        if changed.is_empty() { "-".into() } else { changed.join(" ") }
    }
}

/// Formats how much of its quota a bucket uses. Returns `None` if it has no quota.
fn quota_used(bucket: &ListedBucket) -> Option<String> {
    let used = bucket.quota_used?;
    let quota = bucket.properties.get("quota")?.as_u64()?;
    let percent = used.saturating_mul(100).checked_div(quota)?;

    Some(format!("{} % of {}", percent, bytes(quota)))
}

/// Formats the regions of a bucket. Returns `None` in a cluster without regions.
fn regions(bucket: &ListedBucket) -> Option<String> {
    if bucket.regions.is_empty() { None } else { Some(bucket.regions.join(",")) }
}

/// Formats a property's value as JSON, but a string without its quotes.
fn unquoted(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_numbers_words_or_null() {
        let given =
            ["n=3", "w=all", "ttl=null", "blind_put=sibling", "x=a=b", "y=[1]", "l.a=1", "l.b=null"].map(String::from);
        let expected = json!({"n": 3, "w": "all", "ttl": null, "blind_put": "sibling", "x": "a=b", "y": "[1]",
            "l": {"a": 1, "b": null}});
        assert_eq!(parse_properties(&given).unwrap(), expected);
        for bad in [&["n"][..], &["=3"], &[""], &["l=1", "l.a=1"], &["indexes.mail=/mail"]] {
            let given: Vec<_> = bad.iter().map(ToString::to_string).collect();
            assert!(matches!(parse_properties(&given), Err(Failure::Usage(_))), "{bad:?}");
        }
    }

    #[test]
    fn buckets_are_rows() {
        let list = json!({"defaults": {"n": 3, "ttl": null, "w": "quorum"}, "buckets": [
            {"name": "a", "properties": {"n": 3, "ttl": null, "w": "quorum"}, "keys": 12, "bytes": 1536, "tombstones": 3,
             "siblings": 0, "as_of": "2026-01-01T00:00:00Z"},
            {"name": "fruit", "properties": {"n": 2, "ttl": 60, "w": "quorum"}, "keys": 0, "bytes": 0, "tombstones": 0,
             "siblings": 0, "as_of": "2026-01-01T00:00:00Z"}]});
        let list: Buckets = serde_json::from_value(list).unwrap();
        let expected = [
            "BUCKET  KEYS  SIZE      DELETED  SIBLINGS  PROPERTIES",
            "a       12    1.50 KiB  3        0         -",
            "fruit   0     0 B       0        0         n=2 ttl=60",
        ];
        assert_eq!(list.table(), expected.join("\n"));
        assert_eq!(list.lines(), "a\t12\t1536\t3\t0\t-\nfruit\t0\t0\t0\t0\tn=2 ttl=60\n");
    }

    #[test]
    fn a_cluster_with_regions_has_a_column_for_them() {
        let list = json!({"buckets": [{"name": "a", "properties": {}, "regions": ["eu", "us"]}]});
        let list: Buckets = serde_json::from_value(list).unwrap();
        assert!(list.table().ends_with("REGIONS  PROPERTIES\na       0     0 B   0        0         eu,us    -"));
        assert_eq!(list.lines(), "a\t0\t0\t0\t0\t-\teu,us\n");
    }

    /// A node of an older release sends neither counts nor defaults.
    #[test]
    fn names_and_properties_suffice() {
        let list = json!({"buckets": [{"name": "fruit", "properties": {"n": 2}}]});
        let list: Buckets = serde_json::from_value(list).unwrap();
        assert!(list.table().ends_with("n=2"), "{}", list.table());
    }
}
