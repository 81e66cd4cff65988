//! Copies every partition of a cluster, several at a time. The next run with the same options continues an interrupted
//! backup.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rondo_api::backup::PageRequest;

use crate::pace::Pace;
use crate::source::{Pages, Source};
use crate::{
    BackupName, BackupReader, BackupWriter, Catalogue, Depth, Error, Manifest, Plan, Recipients, State, Target,
    Verifier,
};

/// Maximum number of partitions that are copied at the same time.
const PARTITIONS_MAX: usize = 2;
/// How far another machine's clock may have been ahead when it named the last backup. A new backup waits for so long.
const CLOCK_GAP_MAX: SignedDuration = SignedDuration::from_secs(30);
/// Pause before the next name is tried. Each second has one.
const NAME_PAUSE: Duration = Duration::from_millis(100);

/// What to copy, and how.
#[derive(Debug, Default)]
pub struct CopyOptions {
    /// Id of the cluster, 32 hex digits.
    pub cluster: String,
    /// The number of partitions.
    pub partitions: u16,
    /// The backup to build on, if it is fit for that.
    pub since: Option<Since>,
    /// How closely that backup is checked.
    pub depth: Depth,
    /// `None`: nothing is encrypted.
    pub encrypt_to: Option<Recipients>,
    /// `None`: the copy rests for as long as it works.
    pub mib_per_second: Option<u32>,
}

/// An earlier backup.
#[derive(Clone, Debug)]
pub enum Since {
    /// The last complete one.
    Latest,
    /// The one with this name.
    Named(BackupName),
}

/// A running copy, which its workers share.
struct Copy {
    writer: BackupWriter,
    /// The backup that this one builds on.
    earlier: Option<BackupReader>,
    /// The partitions that no worker has begun.
    waiting: Mutex<Vec<u16>>,
    pace: Mutex<Pace>,
}

/// Makes a backup in the target of the verifier.
pub async fn copy<S: Source>(source: &S, verifier: &mut Verifier, options: CopyOptions) -> Result<Manifest, S::Error> {
    let mut definitions = source.definitions().await?;
    let catalogue = Catalogue::read(verifier.target.clone()).await?;
    catalogue.check_place(&options.cluster)?;
    let earlier = earlier(source, verifier, &catalogue, &options).await?;
    let builds_on = earlier.as_ref().map(|earlier| earlier.manifest().name.clone());
    let CopyOptions { cluster, partitions, encrypt_to: encrypted_to, mib_per_second, .. } = options;
    let writer =
        begin(source, &verifier.target, &catalogue, Plan { cluster, partitions, builds_on, encrypted_to }).await?;
    source.copied(writer.live());
    let copy = Copy { earlier, waiting: writer.missing().into(), pace: Pace::new(mib_per_second).into(), writer };
    try_join_all((0..PARTITIONS_MAX).map(|reader| copy.work(Pages { source, reader }))).await?;
    // The backup can have rows of buckets that were made meanwhile, and of those that were dropped and reset.
    let latest = source.definitions().await?;
    definitions.buckets.extend(latest.buckets);
    definitions.tokens = latest.tokens.or(definitions.tokens);
    if definitions.tokens.is_none() {
        source.notice("this backup has no access tokens, because the node is of an earlier release");
    }
    Ok(copy.writer.finish(definitions, Timestamp::now().strftime("%FT%TZ").to_string()).await?)
}

/// The backup to build on, unless the new one must have all rows itself.
async fn earlier(
    source: &impl Source,
    verifier: &mut Verifier,
    catalogue: &Catalogue,
    options: &CopyOptions,
) -> Result<Option<BackupReader>, Error> {
    let manifest = match &options.since {
        None => return Ok(None),
        Some(Since::Latest) => catalogue.latest(),
        Some(Since::Named(name)) => match catalogue.backups().get(name) {
            Some(State::Complete(manifest)) => Some(&**manifest),
            _ => return Err(Error::NoSuchBackup(name.clone())),
        },
    };
    let why = match manifest {
        None => "there is no earlier backup".to_owned(),
        Some(Manifest { name, encrypted_to, .. }) if *encrypted_to != options.encrypt_to => {
            format!("{name} differs in its encryption")
        }
        Some(Manifest { name, .. }) => match verifier.damage(catalogue, name, options.depth).await?.first() {
            Some(damage) => format!("{name} is not whole ({damage})"),
            None if !catalogue.may_build_on(name) => "many backups build on each other already".to_owned(),
            None => return Ok(Some(BackupReader::new(verifier.target.clone(), catalogue.chain(name)?))),
        },
    };
    source.notice(&format!("{why}, so this backup copies everything"));
    Ok(None)
}

/// Continues an interrupted backup, or begins one that has the name of the present second.
async fn begin(
    source: &impl Source,
    target: &Arc<Target>,
    catalogue: &Catalogue,
    plan: Plan,
) -> Result<BackupWriter, Error> {
    let refused = |why| Error::Target { target: target.to_string(), why };
    let run = getrandom::u64().map_err(|error| refused(format!("cannot get random numbers: {error}")))?;
    if let Some(name) = catalogue.to_continue(&plan, Timestamp::now()) {
        source.notice(&format!("continuing the backup {name}"));
        return BackupWriter::resume(target.clone(), name.clone(), plan, run).await;
    }
    loop {
        if let Some(name) = new_name(catalogue, Timestamp::now()).map_err(refused)?
            && let Some(writer) = BackupWriter::begin(target.clone(), name, plan.clone(), run).await?
        {
            return Ok(writer);
        }
        tokio::time::sleep(NAME_PAUSE).await;
    }
}

/// The name of a backup that begins now. It must follow all others, because no backup can build on a later one. `None`
/// if it will soon.
fn new_name(catalogue: &Catalogue, now: Timestamp) -> Result<Option<BackupName>, String> {
    let name = BackupName::of(now);
    let Some(last) = catalogue.backups().keys().next_back().filter(|last| **last >= name) else {
        return Ok(Some(name));
    };
    if last.started().duration_since(now) <= CLOCK_GAP_MAX {
        return Ok(None);
    }
    let why = format!("the clock of this machine is wrong: it is {name}, but there is a backup {last} already");
    Err(format!("{why}; correct the clock, or remove that backup if its name is wrong"))
}

impl Copy {
    async fn work<S: Source>(&self, pages: Pages<'_, S>) -> Result<(), S::Error> {
        loop {
            let Some(partition) = self.waiting.lock().pop() else { return Ok(()) };
            self.partition(partition, &pages).await?;
        }
    }

    async fn partition<S: Source>(&self, partition: u16, pages: &Pages<'_, S>) -> Result<(), S::Error> {
        let known = match &self.earlier {
            Some(earlier) => earlier.ids(partition).await?,
            None => Vec::new(),
        };
        let mut writer = self.writer.partition(partition).await?;
        let (mut wanted, mut began) = (Some(PageRequest::default()), Instant::now());
        while let Some(request) = wanted {
            let (page, size) = pages.get(partition, request, &known).await?;
            let next = |after| PageRequest { source: Some(page.source), after, ..PageRequest::default() };
            wanted = page.next.clone().map(next);
            page.buckets.values().for_each(|live| pages.source.copied(*live));
            writer.add(page).await?;
            began = self.rest(size, began).await;
        }
        self.writer.complete(writer).await?;
        self.rest(0, began).await;
        Ok(())
    }

    /// Waits after work that began at this time and has brought so many bytes. Returns when the next work begins.
    async fn rest(&self, bytes: u64, began: Instant) -> Instant {
        let pause = self.pace.lock().pause(bytes, began, Instant::now());
        tokio::time::sleep(pause).await;
        Instant::now()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_new_name_follows_all_others_whatever_the_clock_says() {
        let folder = tempfile::tempdir().unwrap();
        let earlier = folder.path().join("2026-12-22T17-05-00Z");
        std::fs::create_dir(&earlier).unwrap();
        std::fs::write(earlier.join("begun.json"), "").unwrap();
        let target = Arc::new(Target::open(folder.path().to_str().unwrap()).unwrap());
        let catalogue = Catalogue::read(target).await.unwrap();
        let named = |time: &str| new_name(&catalogue, time.parse().unwrap());
        assert_eq!(named("2026-12-22T17:05:01Z").unwrap().unwrap().to_string(), "2026-12-22T17-05-01Z");
        assert_eq!(named("2026-12-22T17:05:00.9Z").unwrap(), None);
        assert_eq!(named("2026-12-22T17:04:30Z").unwrap(), None);
        assert!(named("2026-12-22T17:04:29Z").unwrap_err().contains("the clock of this machine is wrong"));
    }
}
