//! Chooses the *base* of a new backup: the earlier backup whose rows it does not copy again.
//!
//! A restore needs the whole *chain*: the backup, its base, that one's base and so on. The new backup is a full one,
//! and starts a new chain, if the requested base is unusable or if its chain should not grow further.
//!
//! A backup divides the keys into partitions of its own, each of which covers one or more of the cluster's. It stores
//! no files for a partition that has not changed, and is then said to *share* it with its base. For example:
//!
//! ```text
//! backup      changes   base      length of its chain
//! Monday      all       none      1
//! Tuesday     some      Monday    2
//! Wednesday   none      Tuesday   2   shares all partitions, so it does not count
//! Thursday    some      Tuesday   3   even if Wednesday's was requested
//! ```
//!
//! Each stored backup is described by its `Manifest`, and `catalogue` lists the backups that are stored so far.
//! `catalogue.chain(name)` returns the manifests of a chain, the newest first.

use rondo_api::backup::Gaps;

use crate::survey::Survey;
use crate::{BackupReader, CopyOptions, Error, Manifest, Since, Source, State, StoredBackups, Verifier};

/// Maximum length of a chain. Backups without changes do not count.
const CHAIN_MAX: usize = 31;

/// The number of partitions suits the size of the data when a chain begins, and cannot change within the chain. A new
/// chain begins once the data calls for this many times as many partitions.
const GROWTH_MAX: u16 = 4;

/// Returns the base, or `None` if the new backup must copy everything.
///
/// `source` is the cluster, and `gaps` is what the new backup will lack because regions are unreachable.
/// `options.since` is the base that the user has requested, or `None` for a full backup.
pub(crate) async fn choose<S: Source>(
    source: &S,
    verifier: &mut Verifier,
    catalogue: &StoredBackups,
    options: &CopyOptions,
    gaps: &Gaps,
) -> Result<Option<BackupReader>, S::Error> {
    let announce_full_backup = |why: &str| source.notice(&format!("{why}, so this backup copies everything"));

    let Some(since) = &options.since else { return Ok(None) };
    let Some(manifest) = requested_base(catalogue, since)? else {
        announce_full_backup("there is no earlier backup");
        return Ok(None);
    };

    // A backup derives its counts of keys from those of its base, so both must have the same buckets.
    if gaps.lacks_buckets() || manifest.gaps.lacks_buckets() {
        announce_full_backup("buckets are missing from this backup or from the earlier one");
        return Ok(None);
    }

    if let Some(why) = why_unusable(manifest, verifier, catalogue, options).await? {
        announce_full_backup(&format!("{} {why}", manifest.name));
        return Ok(None);
    }

    // Leave out the backups that store no partition of their own, like Wednesday's. They add nothing to a restore. The
    // newest one that remains is the actual base, which `base` reads together with the rest of the chain.
    let partitions = 0..manifest.partitions;
    let mut chain = catalogue.chain(&manifest.name)?;
    chain.retain(|backup| partitions.clone().any(|partition| !backup.shares_partition_with_base(partition)));
    let chain_length = chain.len();
    let base = BackupReader::new(verifier.target.clone(), chain);

    let Some(why) = why_chain_ends(manifest, chain_length, options) else { return Ok(Some(base)) };

    // Rare: the chain should end. But if nothing has changed, the new backup does not lengthen it, so the full backup
    // can wait, even for a chain of exactly `CHAIN_MAX`. To find that out, the *survey* fetches a digest of each
    // partition from the cluster, which `is_unchanged` compares with the digest in the base.
    let survey = Survey::take(source, options, gaps).await?;
    let is_unchanged = partitions.clone().all(|partition| survey.is_unchanged(&base, partition));
    if is_unchanged && chain_length <= CHAIN_MAX {
        return Ok(Some(base));
    }

    announce_full_backup(why);
    Ok(None)
}

/// Returns the backup that the user asked for, or `None` if that is the latest one and there is none.
fn requested_base<'a>(catalogue: &'a StoredBackups, since: &Since) -> Result<Option<&'a Manifest>, Error> {
    match since {
        Since::Latest => Ok(catalogue.latest()),
        Since::Named(name) => match catalogue.backups().get(name) {
            Some(State::Complete(manifest)) => Ok(Some(manifest)),
            _ => Err(Error::NoSuchBackup(name.clone())),
        },
    }
}

/// Returns why a backup cannot be the base, as the rest of a sentence that begins with its name.
async fn why_unusable(
    manifest: &Manifest,
    verifier: &mut Verifier,
    catalogue: &StoredBackups,
    options: &CopyOptions,
) -> Result<Option<String>, Error> {
    // A backup of this cluster has the cluster's number of partitions, or a divisor of it.
    if manifest.cluster != options.cluster || !options.allows_partitions(manifest.partitions) {
        return Ok(Some("is from another cluster".into()));
    }
    if manifest.encrypted_to != options.encrypt_to {
        return Ok(Some("has different encryption settings".into()));
    }

    // The verifier keeps a *ledger* of the data that it has found intact, and normally does not read that again.
    // `expire_share` makes it forget the 1/40 of the chain's data that has gone unchecked for longest (this has nothing
    // to do with shared partitions). So each run rereads a little, and later damage is found in the end.
    verifier.ledger.expire_share(&catalogue.chain(&manifest.name).unwrap_or_default());

    let damage = verifier.damage(catalogue, &manifest.name, options.depth).await?;
    Ok(damage.first().map(|damage| format!("is damaged ({damage})")))
}

/// Returns why the next backup with changes should start a new chain.
fn why_chain_ends(base: &Manifest, chain_length: usize, options: &CopyOptions) -> Option<&'static str> {
    if chain_length >= CHAIN_MAX {
        return Some("the chain of incremental backups has reached its maximum length");
    }
    // `fitting` is the number of partitions that a full backup of the present data would get.
    if options.fitting_partitions().is_some_and(|fitting| fitting / base.partitions >= GROWTH_MAX) {
        return Some("the data has grown considerably");
    }
    None
}
