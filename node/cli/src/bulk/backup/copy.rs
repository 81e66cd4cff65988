//! `rondo backup DIR`: makes a backup, removes old ones, and tells the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rondo_api::Cluster;
use rondo_backup::{CopyOptions, Manifest, Pruned, Target, Verifier, copy};
use serde_json::json;

use super::arguments::BackupArgs;
use super::source::Nodes;
use super::{last, verifier};
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say};

pub(super) async fn run(args: &BackupArgs, folder: &str) -> Result<(), Failure> {
    let (began, endpoints) = (Instant::now(), &args.target.endpoint);
    // The parser of arguments would repeat a private key that was given by mistake.
    let encrypt_to = (!args.encrypt_to.is_empty()).then(|| args.encrypt_to.join(",").parse()).transpose();
    let encrypt_to = encrypt_to.map_err(|why| Failure::Usage(format!("--encrypt-to: {why}")))?;
    let cluster: Cluster = fetch(endpoints, "/v1/cluster").await?.json()?;
    let options = CopyOptions {
        cluster: cluster.cluster_id,
        partitions: u16::try_from(cluster.partitions.total).unwrap_or(u16::MAX),
        since: args.since.clone(),
        depth: args.check.depth(),
        encrypt_to,
        mib_per_second: args.rate,
    };
    let mut verifier = verifier(Arc::new(Target::create(folder)?));
    let manifest = copy(&Nodes::new(endpoints).await?, &mut verifier, options).await?;
    let removed = remove_old(verifier, args.keep).await?;
    let place = place(folder);
    // The backup is complete, whatever the cluster knows of it.
    if let Err(failure) = last::note(endpoints, &manifest, place.clone()).await {
        say(&format!(
            "the cluster did not note the backup, so `rondo status` shows an earlier one: {}",
            failure.message()
        ));
    }
    show(args, &manifest, &place, removed, began.elapsed())
}

/// Removes the backups that `--keep` does not keep, and returns their number. Fails if the new backup proves damaged.
async fn remove_old(mut verifier: Verifier, keep: Option<u16>) -> Result<usize, Failure> {
    let Some(keep) = keep else { return Ok(0) };
    match verifier.prune(keep.into()).await {
        Ok(Pruned { removed, warnings }) => {
            warnings.iter().for_each(|warning| say(warning));
            Ok(removed)
        }
        Err(error) if error.is_damage() => Err(error.into()),
        Err(error) => {
            say(&format!("not all old backups are removed; the next backup tries it again: {error}"));
            Ok(0)
        }
    }
}

/// The folder as other machines and later shells know it.
fn place(folder: &str) -> String {
    let absolute = std::path::absolute(folder).ok().filter(|_| !folder.contains("://"));
    absolute.map_or_else(|| folder.to_owned(), |path| path.display().to_string())
}

fn show(args: &BackupArgs, manifest: &Manifest, place: &str, removed: usize, took: Duration) -> Result<(), Failure> {
    let (live, stored, builds_on) = (manifest.live(), manifest.stored_bytes(), manifest.builds_on.as_ref());
    match args.target.output {
        Output::Table => {
            let on = builds_on.map(|name| format!(" (builds on {name})")).unwrap_or_default();
            let removed = if removed > 0 { format!("; {removed} old ones removed") } else { String::new() };
            print(&format!(
                "backup {}{on} in {place}: {} keys ({}), {} written after {:.1} s{removed}",
                manifest.name,
                live.keys,
                bytes(live.bytes),
                bytes(stored),
                took.as_secs_f64(),
            ))
        }
        Output::Json => print_json(&json!({
            "name": manifest.name,
            "target": place,
            "builds_on": builds_on,
            "keys": live.keys,
            "bytes": live.bytes,
            "stored_bytes": stored,
            "removed": removed,
            "seconds": took.as_secs_f64(),
        })),
    }
}
