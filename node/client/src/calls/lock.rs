//! A lock in a linearizable bucket: a key with a TTL, and a counter under `fences/` for its holders.

mod queue;
mod tickets;

use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join};
use http::Method;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout, timeout_at};

use self::queue::QueueEntry;
use crate::attempts::{Limit, Patience, Pauses};
use crate::{Client, Error, ErrorKind, Request, Result, Version};

/// The clocks of two nodes can differ by this much, so a lock can seem to expire early.
const CLOCKS: Duration = Duration::from_secs(2);
const TTL_MIN: Duration = Duration::from_secs(6);
const HOLD_MAX: Duration = Duration::from_secs(86_400);
const FENCES: &str = "fences/";

/// A lock that is not taken yet. Its methods set options. Await it to take the lock.
#[derive(Debug)]
#[must_use = "a lock is not taken until it is awaited"]
pub struct Locking {
    client: Client,
    bucket: String,
    name: String,
    ttl: Duration,
    wait: Duration,
    hold: Duration,
}

/// A lock that this client has taken. A task renews it. When it is dropped, the task releases it.
#[derive(Debug)]
#[must_use = "a lock is released when it is dropped"]
pub struct Lock {
    fence: u64,
    until: watch::Receiver<Instant>,
    renewal_error: watch::Receiver<Option<Error>>,
    /// Gets a message if the lock is to run out instead.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

impl Client {
    /// Takes a lock that `rondo lock` and the Python client know too. Fails with [`ErrorKind::Locked`] if it is not free.
    pub fn lock(&self, name: &str) -> Locking {
        let (ttl, wait) = (Duration::from_secs(30), Duration::ZERO);
        Locking { client: self.clone(), bucket: "locks".into(), name: name.into(), ttl, wait, hold: Duration::ZERO }
    }
}

impl Locking {
    /// Sets the linearizable bucket that has the locks. The default is `locks`.
    pub fn bucket(self, bucket: &str) -> Self {
        Self { bucket: bucket.into(), ..self }
    }

    /// Sets the time after which the lock of a dead holder is free: whole seconds, 6 at least. The default is 30 s.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Duration::from_secs(ttl.as_secs()), ..self }
    }

    /// Sets how long to wait for the lock, also through an outage. Waiters get it in the order in which they came.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Keeps the lock taken for this time from its beginning, even if it is released sooner or its holder dies. So a job
    /// that several machines start at about the same time runs once. A day at most.
    pub fn hold(self, hold: Duration) -> Self {
        Self { hold, ..self }
    }

    async fn take(self) -> Result<Lock> {
        if self.ttl < TTL_MIN || self.name.starts_with(FENCES) {
            return Err(Error::invalid(format!("a lock needs a ttl of 6s or more, and a name outside {FENCES}")));
        }
        if self.hold > HOLD_MAX {
            return Err(Error::invalid("the minimum hold time of a lock is limited to one day"));
        }
        let (until, renewal_error) = (watch::Sender::new(Instant::now()), watch::Sender::new(None));
        let mut lease = Lease { of: self, fence: 0, version: Version::default(), taken: None, until, renewal_error };
        let mut place = QueueEntry::new(lease.client(), &lease.of.bucket, &lease.of.name)?;
        if let Err(error) = lease.wait(&mut place).await {
            place.leave().await;
            return Err(error);
        }
        let (fence, until, (stop, stopped)) = (lease.fence, lease.until.subscribe(), oneshot::channel());
        let renewal_error = lease.renewal_error.subscribe();
        // A slow queue must not delay the renewals.
        let task = tokio::spawn(async move { join(lease.keep(stopped), place.leave()).await.0 });
        Ok(Lock { fence, until, renewal_error, stop, task })
    }
}

impl IntoFuture for Locking {
    type Output = Result<Lock>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.take())
    }
}

impl Lock {
    /// A number that is higher than that of every earlier holder. Send it with every write that the lock protects.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// The time until which no other client can have the lock. Each renewal moves it.
    pub fn until(&self) -> Instant {
        *self.until.borrow()
    }

    /// False once another client can have the lock.
    pub fn is_held(&self) -> bool {
        Instant::now() < self.until()
    }

    /// Why the last renewal failed, if it did. A renewal that is still waiting for its answer does not count.
    pub fn renewal_error(&self) -> Option<Error> {
        self.renewal_error.borrow().clone()
    }

    /// Waits until the lock is not held any more.
    pub async fn lost(&self) {
        let mut until = self.until.clone();
        while self.is_held() {
            let time = (*until.borrow_and_update()).into();
            if let Ok(Err(_)) = timeout_at(time, until.changed()).await {
                tokio::time::sleep_until(time).await;
            }
        }
    }

    /// Frees the lock. If no node answers, it runs out. Fails with [`ErrorKind::LockLost`] if it was not held to the end.
    pub async fn release(self) -> Result<()> {
        drop(self.stop);
        self.task.await.map_err(|error| Error::new(ErrorKind::LockLost, error))?
    }

    /// Stops the renewals, and lets the lock run out.
    pub fn abandon(self) {
        // The task may have ended.
        let _ = self.stop.send(());
    }
}

struct Lease {
    of: Locking,
    fence: u64,
    version: Version,
    /// When the lock got its fencing number.
    taken: Option<Instant>,
    until: watch::Sender<Instant>,
    renewal_error: watch::Sender<Option<Error>>,
}

impl Lease {
    async fn wait(&mut self, place: &mut QueueEntry) -> Result<()> {
        let (began, mut pauses) = (Instant::now(), Pauses::default());
        while let Err(error) = self.attempt(place).await {
            let (left, is_locked) = (self.of.wait.saturating_sub(began.elapsed()), error.kind() == ErrorKind::Locked);
            if left.is_zero() || !error.may_pass() && !is_locked {
                return Err(error);
            }
            if is_locked {
                place.join().await;
            }
            sleep(left.min(if is_locked { place.pause() } else { pauses.next() })).await;
        }
        Ok(())
    }

    async fn check_bucket(&self) -> Result<()> {
        let bucket = &self.of.bucket;
        let properties = self.of.client.properties(bucket).await?;
        // With a ttl, the fencing numbers would expire and begin again.
        if properties["mode"] != "linearizable" || !properties["ttl"].is_null() {
            let why = format!(
                "a lock needs a linearizable bucket without a ttl: rondo bucket set {bucket} mode=linearizable"
            );
            return Err(Error::new(ErrorKind::Refused, why));
        }
        Ok(())
    }

    async fn attempt(&mut self, place: &mut QueueEntry) -> Result<()> {
        if !place.is_behind() {
            self.check_bucket().await?;
        }
        if !place.is_first().await? {
            let why = format!("another process holds the lock {:?}, or is waiting for it", self.of.name);
            return Err(Error::new(ErrorKind::Locked, why));
        }
        (self.fence, self.version, self.taken) = Default::default();
        self.write().await?;
        // A number that is skipped does no harm, so this addition can be repeated blindly.
        let count = Request::object(Method::POST, &self.of.bucket, &format!("{FENCES}{}", self.of.name))
            .query("add", Some("1"))
            .overlapping();
        self.fence = self.client().send(&count).await?.successful()?.json()?;
        self.taken = Some(Instant::now());
        // If the lock has expired meanwhile, a later holder may have a lower number. Then this fails.
        let until = self.write().await?;
        self.until.send_replace(until);
        Ok(())
    }

    /// Renews the lock until it is dropped. A renewal that has begun is completed, because the release needs its ETag.
    async fn keep(mut self, mut stopped: oneshot::Receiver<()>) -> Result<()> {
        let mut pause = self.until_renewal();
        let stop = loop {
            if let Ok(stop) = timeout(pause, &mut stopped).await {
                break stop;
            }
            self.check()?;
            let renewed = self.write().await.map_err(|error| match error.kind() {
                ErrorKind::Locked => Error::new(ErrorKind::LockLost, "its key was changed or deleted"),
                _ => error,
            });
            self.renewal_error.send_replace(renewed.as_ref().err().cloned());
            // A lock that its holder has seen lost stays lost.
            self.check()?;
            match renewed {
                Ok(until) => drop(self.until.send_replace(until)),
                Err(error) if error.may_pass() => {}
                Err(_) => drop(self.until.send_replace(Instant::now())),
            }
            pause = self.until_renewal().max(self.interval() / 4);
            self.check()?;
        };
        self.check()?;
        if stop.is_ok() {
            return Ok(());
        }
        let released = match self.left_to_hold() {
            Duration::ZERO => self.client().delete(&self.of.bucket, &self.of.name).if_unchanged(&self.version).await,
            left => self.put(left).await,
        };
        match released {
            Err(error) if error.kind() == ErrorKind::ConditionFailed && !error.maybe_applied() => Err(self.lost()),
            _ => Ok(()),
        }
    }

    fn check(&self) -> Result<()> {
        if Instant::now() < *self.until.borrow() { Ok(()) } else { Err(self.lost()) }
    }

    fn lost(&self) -> Error {
        let cause = self.renewal_error.borrow().as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        Error::new(ErrorKind::LockLost, format!("the lock {:?} was lost{cause}", self.of.name))
    }

    fn interval(&self) -> Duration {
        (self.of.ttl - CLOCKS) / 4
    }

    /// The time until a quarter of the lock's time is over.
    fn until_renewal(&self) -> Duration {
        self.until.borrow().saturating_duration_since(Instant::now()).saturating_sub(self.interval().saturating_mul(3))
    }

    /// Its requests leave time for another node before the lock runs out.
    fn client(&self) -> Client {
        let (Limit::Within(own) | Limit::RetryFor(own)) = self.of.client.patience.limit;
        let limit = Limit::Within(own.min(self.interval().saturating_mul(3)));
        self.of.client.with(Patience { limit, fails_fast: false, needs_certainty: true, ..self.of.client.patience })
    }

    fn left_to_hold(&self) -> Duration {
        self.taken.map_or(Duration::ZERO, |taken| self.of.hold.saturating_sub(taken.elapsed()))
    }

    async fn put(&self, ttl: Duration) -> Result<Version> {
        let put = self.client().put(&self.of.bucket, &self.of.name, format!("{} {}", host(), self.fence));
        put.ttl(ttl).if_unchanged(&self.version).await
    }

    /// Returns the time until which no other client can have the lock.
    async fn write(&mut self) -> Result<Instant> {
        let (began, Locking { name, ttl, .. }) = (Instant::now(), &self.of);
        self.version = self.put(self.left_to_hold().max(*ttl)).await.map_err(|error| match error.kind() {
            ErrorKind::ConditionFailed => {
                Error::new(ErrorKind::Locked, format!("another process holds the lock {name:?}"))
            }
            _ => error,
        })?;
        Ok(began + *ttl - CLOCKS)
    }
}

/// The name of this machine, so that an operator can see who has a lock.
fn host() -> String {
    #[cfg(unix)]
    return rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    return std::env::var("COMPUTERNAME").unwrap_or_default();
}
