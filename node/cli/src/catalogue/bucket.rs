//! `rondo bucket ls | get | set | reset | defaults | convert | drop | accept-loss`.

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
use crate::connection::client::{PATIENCE, call, fetch};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_bytes, print_json, say, table};

const INDEXES: &str = r#"indexes='{"status":["/status","/created"],"mail":["/mail"]}'"#;

pub(crate) async fn run(command: &BucketCommand) -> Result<(), Failure> {
    match command {
        BucketCommand::Ls(target) => ls(target).await,
        BucketCommand::Get { bucket, target } => one(target, request(Method::GET, bucket)).await,
        BucketCommand::Set { bucket, properties, space, target } => {
            let body = parse(properties)?.to_string();
            let request = request(Method::PUT, bucket).header("Content-Type", "application/json").body(body);
            one(target, space.applied_to(request)).await
        }
        BucketCommand::Reset { bucket, space, target } => {
            one(target, space.applied_to(request(Method::DELETE, bucket))).await
        }
        BucketCommand::Defaults { properties, options } if properties.is_empty() => {
            show_defaults(&options.target).await
        }
        BucketCommand::Defaults { properties, options } => {
            defaults::change("defaults", &parse(properties)?, options).await
        }
        BucketCommand::Convert(args) => convert::run(args).await,
        BucketCommand::Drop(args) => drop::run(args).await,
        BucketCommand::AcceptLoss(args) => accept_loss::run(args).await,
    }
}

async fn ls(target: &Target) -> Result<(), Failure> {
    let answer = fetch(&target.endpoint, "/v1/buckets").await?;
    if target.output == Output::Json {
        return print_json(&answer.json()?);
    }
    let list: Buckets = answer.json()?;
    if list.incomplete {
        say("incomplete: a member did not respond and its share is estimated, a replica is behind, or there are more \
             than 10,000 buckets. rondo status shows which member");
    }
    if stdout().is_terminal() { print(&list.table()) } else { print_bytes(list.lines().as_bytes()) }
}

async fn show_defaults(target: &Target) -> Result<(), Failure> {
    let listed = Buckets::read(&target.endpoint).await?;
    let mut defaults = listed.defaults.clone();
    defaults.retain(|name, _| ["n", "r", "w", "strict"].contains(&name.as_str()));
    if let Some(release) = &listed.compatibility {
        defaults.insert("compatibility".into(), release.as_str().into());
    }

    match target.output {
        Output::Json => print_json(&Value::Object(defaults)),
        Output::Table => print(&properties(&defaults)),
    }
}

fn request(method: Method, bucket: &str) -> Request {
    Request::new(method, format!("/v1/buckets/{}", encoded(bucket)))
}

async fn one(target: &Target, request: Request) -> Result<(), Failure> {
    let answer = call(&target.endpoint, request, PATIENCE).await?.successful()?;
    let dropped = index::dropped_by(&answer);
    let note = (!dropped.is_empty()).then(|| format!("dropped indexes: {}", dropped.join(", ")));
    match target.output {
        Output::Json => {
            note.inspect(|note| say(note));
            print_json(&answer.json()?)
        }
        Output::Table => {
            print(&properties(&answer.json()?))?;
            note.as_deref().map_or(Ok(()), print)
        }
    }
}

/// Converts `n=3 ttl=null w=all` to a JSON object. The node checks the names and values.
fn parse(properties: &[String]) -> Result<Value, Failure> {
    let mut object = Map::new();
    for property in properties {
        let usage = || Failure::Usage(format!("{property:?} is not PROPERTY=VALUE, such as n=3"));
        let (name, text) = property.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or_else(usage)?;
        let value = serde_json::from_str::<Value>(text).ok().filter(|v| !v.is_array()).unwrap_or_else(|| text.into());
        let Some((name, part)) = name.split_once('.') else {
            object.insert(name.into(), value);
            continue;
        };
        // The node would drop every index that is not named.
        if name == "indexes" {
            return Err(Failure::Usage(format!(
                "{property:?}: use `rondo index add`, or set all indexes together, such as {INDEXES}"
            )));
        }
        // A part of a property, such as limits.value_bytes.
        let whole = object.entry(name).or_insert_with(|| json!({}));
        whole.as_object_mut().ok_or_else(usage)?.insert(part.into(), value);
    }
    Ok(Value::Object(object))
}

fn properties(properties: &Map<String, Value>) -> String {
    let rows: Vec<_> = properties.iter().map(|(name, value)| vec![name.clone(), shown(value)]).collect();
    table(&["property", "value"], &rows)
}

impl Buckets {
    /// A table for people.
    fn table(&self) -> String {
        let has_quotas = self.buckets.iter().any(|bucket| bucket.quota_used.is_some());
        let row = |bucket: &ListedBucket| {
            let mut row = vec![
                bucket.name.clone(),
                bucket.keys.to_string(),
                bytes(bucket.bytes),
                bucket.tombstones.to_string(),
                bucket.siblings.to_string(),
            ];
            row.extend(has_quotas.then(|| quota_used(bucket).unwrap_or_else(|| "-".into())));
            row.extend(regions(bucket).into_iter().chain([self.changed_properties(bucket)]));
            row
        };
        let rows: Vec<_> = self.buckets.iter().map(row).collect();
        let regions = self.buckets.first().and_then(regions).map(|_| "regions");
        let further = [has_quotas.then_some("quota used"), regions, Some("properties")].into_iter().flatten();
        let columns = ["bucket", "keys", "size", "deleted", "siblings"].into_iter().chain(further);
        table(&Vec::from_iter(columns), &rows)
    }

    /// A line for each bucket, for scripts: the columns of the table, separated by tabs, with sizes in bytes. The regions come
    /// last, so that the other columns have the same numbers in every cluster.
    fn lines(&self) -> String {
        let line = |bucket: &ListedBucket| {
            let ListedBucket { name, keys, bytes, tombstones, siblings, .. } = bucket;
            let regions = regions(bucket).map(|regions| format!("\t{regions}")).unwrap_or_default();
            format!("{name}\t{keys}\t{bytes}\t{tombstones}\t{siblings}\t{}{regions}\n", self.changed_properties(bucket))
        };
        self.buckets.iter().map(line).collect()
    }

    fn changed_properties(&self, bucket: &ListedBucket) -> String {
        let changed: Vec<_> = self.changed(bucket).map(|(name, value)| format!("{name}={}", shown(value))).collect();
        if changed.is_empty() { "-".into() } else { changed.join(" ") }
    }
}

/// `None` if the bucket has no quota.
fn quota_used(bucket: &ListedBucket) -> Option<String> {
    let (used, quota) = (bucket.quota_used?, bucket.properties.get("quota")?.as_u64()?);
    Some(format!("{} % of {}", used.saturating_mul(100).checked_div(quota)?, bytes(quota)))
}

/// `None` in a cluster without regions.
fn regions(bucket: &ListedBucket) -> Option<String> {
    (!bucket.regions.is_empty()).then(|| bucket.regions.join(","))
}

fn shown(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_string)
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
        assert_eq!(parse(&given).unwrap(), expected);
        for bad in [&["n"][..], &["=3"], &[""], &["l=1", "l.a=1"], &["indexes.mail=/mail"]] {
            let given: Vec<_> = bad.iter().map(ToString::to_string).collect();
            assert!(matches!(parse(&given), Err(Failure::Usage(_))), "{bad:?}");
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
