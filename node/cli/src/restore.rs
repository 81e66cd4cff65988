//! `rondo restore`: writes the values of a backup into a cluster, as `rondo load` writes those of a dump.

mod lines;

use std::collections::BTreeMap;

use http::Method;
use rondo_api::backup::LiveCount;
use rondo_backup::{BackupBucket, Manifest};
use rondo_storage::store::BlindPut;
use rondo_storage::versions::Conflict;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::lines::{BucketRules, Selection};
use super::backup::arguments::RestoreArgs;
use super::backup::{check, open_one};
use super::buckets::Buckets;
use super::client::{Request, call, encoded};
use super::cluster::PATIENCE;
use super::failure::Failure;
use super::load::lines::Totals;
use super::load::record::DEFAULT_BUCKET;
use super::load::send::{LoadPlan, OnRefusal, Refused, Summary, send};
use super::output::{Output, bytes, print, print_json};
use super::problem::successful;

/// The properties that a restore needs.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Properties {
    conflict: Conflict,
    blind_put: BlindPut,
}

impl Properties {
    /// A bucket of a later release may have others. They count as the defaults.
    fn of(properties: &Map<String, Value>) -> Self {
        Self::deserialize(Value::Object(properties.clone())).unwrap_or_default()
    }
}

pub(super) async fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let backup = open_one(&args.folder, args.name.as_ref()).await?;
    let chosen = chosen(args, backup.manifest())?;
    // Fails before the backup is read if no node is reachable.
    let present = Buckets::read(&args.target.endpoint).await?;
    check(&backup).await?;
    let mut rules = BTreeMap::new();
    for (name, bucket) in &chosen {
        let target = args.other.as_deref().unwrap_or(name);
        let blind_put = set_properties(args, target, bucket, &present).await?;
        rules.insert(name.clone(), BucketRules { conflict: Properties::of(&bucket.properties).conflict, blind_put });
    }
    let expected = args.prefix.is_empty().then(|| expected(&chosen));
    let name = backup.manifest().name.clone();
    let selection = Selection { rules, prefix: args.prefix.clone() };
    let lines = lines::open(backup, selection, args.other.clone()).await?;
    let plan = LoadPlan {
        endpoints: args.target.endpoint.clone(),
        bucket: DEFAULT_BUCKET.into(),
        w: args.write.w.clone(),
        concurrency: args.write.concurrency,
        retry_for: args.write.retry_for,
        on_refusal: OnRefusal::Continue,
    };
    let Summary { totals, duration, retries, incomplete: cut, refused, .. } = send(lines, expected, plan).await?;
    if cut.is_some() {
        return Err(Failure::Failed(format!("the backup {name} could not be read to its end; run the restore again")));
    }
    let seconds = duration.as_secs_f64();
    match args.target.output {
        Output::Table => {
            let size = bytes(totals.bytes);
            print(&format!("{} keys ({size}) of the backup {name} are restored after {seconds:.1} s", totals.records))
        }
        Output::Json => print_json(&json!({
            "name": name,
            "keys": totals.records,
            "bytes": totals.bytes,
            "seconds": seconds,
            "retries": retries,
            "refused": refused.count,
        })),
    }?;
    if refused.count > 0 { Err(incomplete(refused)) } else { Ok(()) }
}

/// The error for keys that the nodes have refused.
fn incomplete(Refused { count, mut named }: Refused) -> Failure {
    let others = count - named.len() as u64;
    if others > 0 {
        named.push(format!("… and {others} more"));
    }
    named.push(format!("{count} keys are not restored, because the nodes refuse them; all others are"));
    Failure::Failed(named.join("\n"))
}

/// The buckets to restore.
fn chosen(args: &RestoreArgs, manifest: &Manifest) -> Result<BTreeMap<String, BackupBucket>, Failure> {
    let Some(wanted) = &args.bucket else { return Ok(manifest.buckets.clone()) };
    match manifest.buckets.get(wanted) {
        Some(bucket) => Ok(BTreeMap::from([(wanted.clone(), bucket.clone())])),
        None => {
            let all: Vec<&str> = manifest.buckets.keys().map(String::as_str).collect();
            let why = format!("the backup {} has no bucket {wanted}; it has: {}", manifest.name, all.join(", "));
            Err(Failure::NotFound(why))
        }
    }
}

fn expected(chosen: &BTreeMap<String, BackupBucket>) -> Totals {
    let mut all = LiveCount::default();
    chosen.values().for_each(|bucket| all.add(bucket.live));
    Totals { records: all.keys, bytes: all.bytes }
}

/// Sets the properties that the bucket had, unless it has properties of its own in this cluster. Returns what the
/// bucket does with blind writes.
async fn set_properties(
    args: &RestoreArgs,
    name: &str,
    bucket: &BackupBucket,
    present: &Buckets,
) -> Result<BlindPut, Failure> {
    if bucket.properties.is_empty() || present.has_own_properties(name) {
        return Ok(Properties::of(present.properties(name)).blind_put);
    }
    let mut properties = bucket.properties.clone();
    // Release 0.1.0 shows this field, which no client can set.
    properties.remove("register_n");
    let body = serde_json::to_vec(&properties).expect("a map of JSON is always JSON");
    let request = Request::new(Method::PUT, format!("/v1/buckets/{}", encoded(name)));
    let request = request.header("Content-Type", "application/json").body(body);
    let set = call(&args.target.endpoint, request, PATIENCE).await.and_then(successful)?;
    Ok(Properties::of(&set.json()?).blind_put)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_keys_are_named_and_counted() {
        let refused = |count| incomplete(Refused { count, named: vec!["key \"a\"".into()] });
        assert!(refused(1).message().starts_with("key \"a\"\n1 keys are not restored"));
        assert!(refused(3).message().contains("\n… and 2 more\n3 keys"));
    }

    #[test]
    fn unknown_properties_do_no_harm() {
        let properties = |text: &str| Properties::of(&serde_json::from_str(text).unwrap());
        assert_eq!(properties(r#"{"conflict":"lww","n":2,"colour":1}"#).conflict, Conflict::Lww);
        assert_eq!(properties(r#"{"conflict":"newest"}"#).conflict, Conflict::Siblings);
        assert_eq!(properties(r#"{"blind_put":"sibling"}"#).blind_put, BlindPut::Sibling);
    }
}
