//! `rondo backup DIR`: makes a backup, removes old ones, and tells the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rondo_api::Cluster;
use rondo_api::backup::SURVEYS_SINCE;
use rondo_backup::{CopyOptions, Depth, Error, Manifest, Pruned, Target, Verifier, copy};
use rondo_text::counted;
use serde_json::json;

use super::arguments::BackupArgs;
use super::source::Nodes;
use super::{last, verifier};
use crate::catalogue::buckets::Buckets;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say};

const INCONSISTENT: &str =
    "the backup is stored, but is not consistent. Check `rondo status`, then run the command again";

pub(super) async fn run(args: &BackupArgs, folder: &str) -> Result<(), Failure> {
    let (began, endpoints) = (Instant::now(), &args.target.endpoint);
    // The parser of arguments would repeat a private key that was given by mistake.
    let encrypt_to = (!args.encrypt_to.is_empty()).then(|| args.encrypt_to.join(",").parse()).transpose();
    let encrypt_to = encrypt_to.map_err(|why| Failure::Usage(format!("--encrypt-to: {why}")))?;
    let cluster: Cluster = fetch(endpoints, "/v1/cluster").await?.json()?;
    let buckets = Buckets::read(endpoints).await?;
    let options = CopyOptions {
        cluster: cluster.cluster_id,
        partitions: u16::try_from(cluster.partitions.total).unwrap_or(u16::MAX),
        has_surveys: cluster.upgrade.is_some_and(|upgrade| upgrade.cluster_version >= SURVEYS_SINCE),
        size: (!buckets.incomplete).then(|| buckets.live()),
        takes_over: args.take_over,
        since: args.since.clone(),
        depth: args.check.depth().min(Depth::Recent),
        encrypt_to,
        mib_per_second: args.rate,
    };
    let mut verifier = verifier(Arc::new(Target::create(folder)?));
    let nodes = Nodes::new(endpoints, buckets.live().keys)?;
    let copied = copy(&nodes, &mut verifier, options).await;
    let (finding, place) = (nodes.into_finding(), place(folder));
    let concluded = async { conclude(args, verifier, copied?, &place).await }.await;
    // This follows the note of the backup, which ends earlier findings.
    if let Some(finding) = finding {
        last::report(endpoints, finding).await;
    }
    let (manifest, removed) = concluded?;
    show(args, &manifest, &place, removed, began.elapsed())?;
    manifest.of_transactions().iter().for_each(|sentence| say(sentence));
    match manifest.warning() {
        // A schedule must not take this for a backup of all buckets.
        Some(warning) if manifest.gaps.lacks_buckets() => {
            return Err(Failure::Unavailable(format!(
                "{warning}\nthe backup is stored, and `rondo restore` can restore everything else"
            )));
        }
        Some(warning) => say(&format!("warning: {warning}")),
        None => {}
    }
    if args.hold_transactions && manifest.may_split_transactions() {
        return Err(Failure::Unavailable(INCONSISTENT.into()));
    }
    Ok(())
}

/// Tells the cluster of the new backup, unless that proves damaged or lacks buckets. Returns it, and the number of removed ones.
async fn conclude(
    args: &BackupArgs,
    verifier: Verifier,
    manifest: Manifest,
    place: &str,
) -> Result<(Manifest, usize), Failure> {
    let removed = match check_and_prune(args, verifier, &manifest).await {
        Err(error) if !error.is_damage() => {
            say(&format!(
                "some backups were not checked, and some old backups were not removed; the next backup will retry: \
                 {error}"
            ));
            0
        }
        removed => removed?,
    };
    // The backup is complete, whatever the cluster knows of it.
    if !manifest.gaps.lacks_buckets()
        && let Err(failure) = last::note(&args.target.endpoint, &manifest, place.into()).await
    {
        say(&format!(
            "the cluster did not record the backup, so `rondo status` shows an earlier one: {}",
            failure.message()
        ));
    }
    Ok((manifest, removed))
}

/// Reads the new files back, which spares the next increment that. Returns the number of backups that `--keep` has removed.
async fn check_and_prune(args: &BackupArgs, mut verifier: Verifier, new: &Manifest) -> Result<usize, Error> {
    let reads_back = args.since.is_some() && args.check.depth() > Depth::Sizes;
    if !reads_back && args.keep.is_none() {
        return Ok(0);
    }
    let mut catalogue = verifier.catalogue().await?;
    if args.drop_before_recovery {
        catalogue.ignore_recoveries();
    }
    if reads_back && let Some(what) = verifier.damage(&catalogue, &new.name, Depth::Recent).await?.pop() {
        return Err(Error::Damaged { file: format!("the backup {}", new.name), what });
    }
    let pruned = match args.keep {
        Some(keep) => verifier.prune(&catalogue, keep.into()).await,
        None => Ok(Pruned::default()),
    };
    if let Err(error) = verifier.remember().await {
        say(&format!("the next backup will have to repeat the checks that this backup made: {error}"));
    }
    let Pruned { removed, warnings } = pruned?;
    warnings.iter().for_each(|warning| say(warning));
    Ok(removed)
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
            let removed = if removed > 0 {
                format!("; {removed} removed", removed = counted(removed, "old backup", "old backups"))
            } else {
                String::new()
            };
            print(&format!(
                "backup {}{on} in {place}: {} ({}), {} written after {:.1} s{removed}",
                manifest.name,
                counted(live.keys, "key", "keys"),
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
            "lacks": manifest.gaps.in_words(),
            "transactions": manifest.transactions,
            "seconds": took.as_secs_f64(),
        })),
    }
}
