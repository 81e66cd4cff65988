//! `rondo backup DIR`: makes a backup, removes old ones, and reports the new one to the cluster.
//!
//! The copying itself is done by `rondo_backup::copy`, which returns the *manifest* that describes the new backup. A
//! backup can be stored and still have *gaps*: data that the cluster could not provide.
//!
//! Two things are called a target here: `args.target` has the cluster's endpoints, and a `Target` is the folder or S3
//! prefix with the backups. A `Verifier` checks the backups there, at one of three `Depth`s, in ascending order:
//!
//! - `Sizes`: the files must exist and have the right sizes (`--quick`).
//! - `Recent`: the files are read, unless an earlier run has recently found them intact.
//! - `Content`: all files are read. This command never goes that far.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rondo_api::Cluster;
use rondo_api::backup::SURVEYS_SINCE;
use rondo_backup::{CopyOptions, Depth, Error, Manifest, Pruned, Recipients, Target, Verifier, copy};
use rondo_text::counted;
use serde_json::json;

use super::arguments::BackupArgs;
use super::source::ClusterSource;
use super::{last, verifier_with_progress};
use crate::catalogue::buckets::Buckets;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say};

const INCONSISTENT: &str =
    "the backup is stored, but is not consistent. Check `rondo status`, then run the command again";

/// A backup that has been stored.
struct NewBackup {
    manifest: Manifest,

    /// The number of old backups that `--keep` has removed.
    removed: usize,
}

pub(super) async fn run(args: &BackupArgs, folder: &str) -> Result<(), Failure> {
    let began = Instant::now();
    let endpoints = &args.target.endpoint;
    let encrypt_to = parse_recipients(args)?;

    let cluster: Cluster = fetch(endpoints, "/v1/cluster").await?.json()?;
    let buckets = Buckets::read(endpoints).await?;
    let options = CopyOptions {
        cluster: cluster.cluster_id,
        partitions: u16::try_from(cluster.partitions.total).unwrap_or(u16::MAX),
        // With *surveys*, the cluster can tell which partitions are unchanged, so a backup can leave them out.
        supports_surveys: cluster.upgrade.is_some_and(|upgrade| upgrade.cluster_version >= SURVEYS_SINCE),
        // `live` counts the keys and bytes that are neither deleted nor expired.
        size: if buckets.incomplete { None } else { Some(buckets.live()) },
        takes_over: args.take_over,
        since: args.since.clone(),
        // Files that an earlier run has recently found intact are not read again.
        depth: args.check.depth().min(Depth::Recent),
        encrypt_to,
        mib_per_second: args.rate,
    };

    let target = Arc::new(Target::create(folder)?);
    let mut verifier = verifier_with_progress(target);
    let source = ClusterSource::new(endpoints, buckets.live().keys)?;
    let copied = copy(&source, &mut verifier, options).await;
    let finding = source.into_finding();

    let location = absolute_location(folder);
    let finished = match copied {
        Ok(manifest) => finish(args, verifier, manifest, &location).await,
        Err(failure) => {
            // This removes the verifier's progress bar.
            drop(verifier);
            Err(failure)
        }
    };

    // A *finding* is a problem that the copy has noticed, such as a folder that belongs to another cluster. The cluster
    // shows it in `rondo status`, also if the backup has failed. It is reported after the backup, because reporting a
    // backup clears earlier findings.
    if let Some(finding) = finding {
        last::report_finding(endpoints, finding).await;
    }

    let backup = finished?;
    print_summary(args, &backup, &location, began.elapsed())?;
    check_gaps_and_consistency(args, &backup.manifest)
}

/// Parses `--encrypt-to`. Clap does not do that, because its error would print a private key that was given by mistake.
fn parse_recipients(args: &BackupArgs) -> Result<Option<Recipients>, Failure> {
    if args.encrypt_to.is_empty() {
        return Ok(None);
    }

    match args.encrypt_to.join(",").parse() {
        Ok(recipients) => Ok(Some(recipients)),
        Err(why) => Err(Failure::Usage(format!("--encrypt-to: {why}"))),
    }
}

/// Checks the new backup, and removes old ones. Reports the new one to the cluster unless it is damaged or lacks
/// buckets.
async fn finish(
    args: &BackupArgs,
    verifier: Verifier,
    manifest: Manifest,
    location: &str,
) -> Result<NewBackup, Failure> {
    let removed = match check_and_prune(args, verifier, &manifest).await {
        Ok(removed) => removed,
        Err(error) if error.is_damage() => return Err(error.into()),
        Err(error) => {
            say(&format!(
                "some backups were not checked, and some old backups were not removed; the next backup will retry: \
                 {error}"
            ));
            0
        }
    };

    if !manifest.gaps.lacks_buckets() {
        let reported = last::report_backup(&args.target.endpoint, &manifest, location.into()).await;

        // The backup is complete even if the cluster does not know of it.
        if let Err(failure) = reported {
            say(&format!(
                "the cluster did not record the backup, so `rondo status` shows an earlier one: {}",
                failure.message()
            ));
        }
    }

    Ok(NewBackup { manifest, removed })
}

/// Reads an incremental backup back, and applies `--keep`. Returns the number of backups that were removed.
async fn check_and_prune(args: &BackupArgs, mut verifier: Verifier, new: &Manifest) -> Result<usize, Error> {
    // Reading the new files back now saves the next incremental backup from checking them: the verifier stores its
    // results beside the backups.
    let reads_back = args.since.is_some() && args.check.depth() > Depth::Sizes;
    if !reads_back && args.keep.is_none() {
        return Ok(0);
    }

    // This catalogue is the list of the backups in the folder.
    let mut catalogue = verifier.catalogue().await?;
    // Pruning normally keeps the backups from before a `rondo recover`, because they may have keys that it lost.
    if args.drop_before_recovery {
        catalogue.ignore_recoveries();
    }

    if reads_back {
        let mut damage = verifier.damage(&catalogue, &new.name, Depth::Recent).await?;
        if let Some(what) = damage.pop() {
            return Err(Error::Damaged { file: format!("the backup {}", new.name), what });
        }
    }

    let pruned = match args.keep {
        Some(keep) => verifier.prune(&catalogue, keep.into()).await,
        None => Ok(Pruned::default()),
    };

    // The results of the checks are saved even if pruning has failed.
    if let Err(error) = verifier.save_ledger().await {
        say(&format!("the next backup will have to repeat the checks that this backup made: {error}"));
    }

    let Pruned { removed, warnings } = pruned?;
    for warning in &warnings {
        say(warning);
    }
    Ok(removed)
}

/// Prints what the stored backup lacks and whether it is *consistent*, that is, has no half of a transaction. Also
/// chooses the exit code.
fn check_gaps_and_consistency(args: &BackupArgs, manifest: &Manifest) -> Result<(), Failure> {
    if let Some(sentence) = manifest.transactions_sentence() {
        say(&sentence);
    }

    if let Some(warning) = manifest.warning() {
        // Only a gap of whole buckets is an error: a scheduled job must not take this for a backup of all of them.
        if manifest.gaps.lacks_buckets() {
            return Err(Failure::Unavailable(format!(
                "{warning}\nthe backup is stored, and `rondo restore` can restore everything else"
            )));
        }
        say(&format!("warning: {warning}"));
    }

    if args.hold_transactions && manifest.may_split_transactions() {
        return Err(Failure::Unavailable(INCONSISTENT.into()));
    }

    Ok(())
}

/// Returns the folder in a form that does not depend on the working directory.
fn absolute_location(folder: &str) -> String {
    let is_url = folder.contains("://");
    if is_url {
        return folder.to_owned();
    }

    match std::path::absolute(folder) {
        Ok(path) => path.display().to_string(),
        Err(_) => folder.to_owned(),
    }
}

fn print_summary(args: &BackupArgs, backup: &NewBackup, location: &str, took: Duration) -> Result<(), Failure> {
    let manifest = &backup.manifest;
    let live = manifest.live();
    let stored_bytes = manifest.stored_bytes();
    let builds_on = manifest.builds_on.as_ref();

    match args.target.output {
        Output::Table => {
            let on = builds_on.map(|name| format!(" (builds on {name})")).unwrap_or_default();
            let removed = match backup.removed {
                0 => String::new(),
                count => format!("; {} removed", counted(count, "old backup", "old backups")),
            };

            print(&format!(
                "backup {}{on} in {location}: {} ({}), {} written after {:.1} s{removed}",
                manifest.name,
                counted(live.keys, "key", "keys"),
                bytes(live.bytes),
                bytes(stored_bytes),
                took.as_secs_f64(),
            ))
        }
        Output::Json => print_json(&json!({
            "name": manifest.name,
            "target": location,
            "builds_on": builds_on,
            "keys": live.keys,
            "bytes": live.bytes,
            "stored_bytes": stored_bytes,
            "removed": backup.removed,
            "lacks": manifest.gaps.in_words(),
            "transactions": manifest.transactions,
            "seconds": took.as_secs_f64(),
        })),
    }
}
