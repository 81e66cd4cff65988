//! Chooses the backup that a new one builds on.

use rondo_api::backup::Gaps;

use crate::survey::Survey;
use crate::{BackupReader, Catalogue, CopyOptions, Error, Manifest, Since, Source, State, Verifier};

/// Number of backups with changes that build on each other. The next one has all rows itself.
const CHAIN_MAX: usize = 31;
/// An increment has the partitions of its base. A new chain begins once the data needs so many times more.
const GROWTH_MAX: u16 = 4;

/// The backup to build on, unless the new one must have all rows itself.
pub(crate) async fn choose<S: Source>(
    source: &S,
    verifier: &mut Verifier,
    catalogue: &Catalogue,
    options: &CopyOptions,
    gaps: &Gaps,
) -> Result<Option<BackupReader>, S::Error> {
    let manifest = match &options.since {
        None => return Ok(None),
        Some(Since::Latest) => catalogue.latest(),
        Some(Since::Named(name)) => match catalogue.backups().get(name) {
            Some(State::Complete(manifest)) => Some(&**manifest),
            _ => return Err(Error::NoSuchBackup(name.clone()).into()),
        },
    };
    let none = |why: &str| {
        source.notice(&format!("{why}, so this backup copies everything"));
        Ok(None)
    };
    let Some(manifest) = manifest else { return none("there is no earlier backup") };
    // The counts of a bucket are carried along a chain, so all its backups must have the same buckets.
    if gaps.lacks_buckets() || manifest.gaps.lacks_buckets() {
        return none("buckets are missing from this backup or from the earlier one");
    }
    if let Some(why) = unfit(manifest, verifier, catalogue, options).await? {
        return none(&format!("{} {why}", manifest.name));
    }
    // A backup without changes adds nothing, so it does not lengthen the chain.
    let mut chain = catalogue.chain(&manifest.name)?;
    chain.retain(|link| !(0..manifest.partitions).all(|partition| link.shares(partition)));
    let (length, base) = (chain.len(), BackupReader::new(verifier.target.clone(), chain));
    let why = match options.fitting_partitions() {
        _ if length >= CHAIN_MAX => "the chain of incremental backups has reached its maximum length",
        Some(fitting) if fitting / manifest.partitions >= GROWTH_MAX => "the data has grown considerably",
        _ => return Ok(Some(base)),
    };
    let survey = Survey::take(source, options, gaps).await?;
    let is_idle = (0..manifest.partitions).all(|partition| survey.is_unchanged(&base, partition));
    if is_idle && length <= CHAIN_MAX { Ok(Some(base)) } else { none(why) }
}

/// Why nothing may build on a backup, as the rest of a sentence.
async fn unfit(
    manifest: &Manifest,
    verifier: &mut Verifier,
    catalogue: &Catalogue,
    options: &CopyOptions,
) -> Result<Option<String>, Error> {
    if manifest.cluster != options.cluster || !options.allows_partitions(manifest.partitions) {
        return Ok(Some("is from another cluster".into()));
    }
    if manifest.encrypted_to != options.encrypt_to {
        return Ok(Some("has different encryption settings".into()));
    }
    verifier.ledger.expire_share(&catalogue.chain(&manifest.name).unwrap_or_default());
    let damage = verifier.damage(catalogue, &manifest.name, options.depth).await?;
    Ok(damage.first().map(|damage| format!("is damaged ({damage})")))
}
