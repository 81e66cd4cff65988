//! Takes, renews and releases a lock.
//!
//! The lock is a key with a TTL. Every write of it is conditional: the first requires that the key has no value, and
//! each later one requires the ETag of the write before. Taking the lock has three steps (`try_acquire`):
//!
//! 1. Write the key. This fails with `ErrorKind::Locked` if another client has it.
//! 2. Increment the counter `fences/<name>`. The result is this holder's *fencing number*.
//! 3. Write the key again, with that number. This proves that the lock was held throughout step 2.
//!
//! The lock is *safe* until the TTL could have expired on any node. With a TTL of 10 s and 2 s of clock skew, a write
//! that begins at 0 s keeps it safe until 8 s. A task renews it at 2 s, which leaves 6 s for retries. If the safe time
//! runs out, the lock is *lost* for good.
//!
//! The option `hold` is a minimum time for which the key stays, even if the holder releases the lock sooner or dies. It
//! makes a job that several machines start at about the same time run only once.

use std::time::{Duration, Instant};

use http::Method;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::queue::Waiter;
use super::{FENCES, Locking, host_name};
use crate::attempts::{JitteredBackoff, RetrySettings, TimeLimit};
use crate::{Client, Error, ErrorKind, Request, Result, Version};

/// The clocks of two nodes can differ by this much, so a lock can seem to expire early.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

/// One client's claim to a lock. Once the lock is taken, this belongs to the task that renews it.
pub(super) struct Lease {
    pub(super) options: Locking,

    /// The fencing number, or zero until the lock has one.
    pub(super) fence: u64,

    /// The version of this client's last write of the lock. It is empty before the first write, and after another
    /// client or the TTL has ended an attempt to take the lock.
    version: Version,

    /// When the lock got its fencing number. The minimum hold time counts from here.
    taken_at: Option<Instant>,

    /// Tells the holder until when the lock is safe.
    pub(super) until: watch::Sender<Instant>,

    /// Tells the holder why the last renewal failed.
    pub(super) renewal_error: watch::Sender<Option<Error>>,
}

impl Lease {
    pub(super) fn new(options: Locking) -> Self {
        Self {
            options,
            fence: 0,
            version: Version::default(),
            taken_at: None,
            until: watch::Sender::new(Instant::now()),
            renewal_error: watch::Sender::new(None),
        }
    }

    /// Tries to take the lock until that succeeds or the caller's waiting time is over. `waiter` is this client's place
    /// in the lock's queue.
    pub(super) async fn acquire(&mut self, waiter: &mut Waiter) -> Result<()> {
        let result = self.acquire_with_retries(waiter).await;

        // A key that is left behind would block every client until it expires.
        if result.is_err() && self.has_written_key() {
            // The minimum hold time does not apply, because the caller never had the lock.
            self.taken_at = None;

            // The caller needs the reason why the lock was not taken, so an error of the release is dropped.
            let _ = self.release().await;
        }
        result
    }

    async fn acquire_with_retries(&mut self, waiter: &mut Waiter) -> Result<()> {
        let began = Instant::now();
        let mut backoff = JitteredBackoff::default();

        while let Err(error) = self.try_acquire(waiter).await {
            // If an earlier attempt has written the key, it has expired or changed since. The next attempt starts over.
            if error.kind() == ErrorKind::Locked {
                self.version = Version::default();
            }

            let time_left = self.options.wait.saturating_sub(began.elapsed());
            if time_left.is_zero() {
                return Err(error);
            }

            // If the lock is taken, wait in its queue (joining twice does nothing). After a temporary failure
            // (`may_pass`), back off.
            let pause = if error.kind() == ErrorKind::Locked {
                waiter.join().await;
                waiter.poll_interval()
            } else if error.may_pass() {
                backoff.next_pause()
            } else {
                return Err(error);
            };
            sleep(pause.min(time_left)).await;
        }

        Ok(())
    }

    /// Makes one attempt to take the lock. If an earlier attempt has written the key, this one carries on with it.
    async fn try_acquire(&mut self, waiter: &mut Waiter) -> Result<()> {
        // A client that has the key skips the queue, because the waiters there are waiting for that key.
        if !self.has_written_key() {
            self.check_turn(waiter).await?;
        }

        // With an empty version, the write requires that the key has no value. Otherwise it renews this client's key.
        self.fence = 0;
        self.taken_at = None;
        self.write_lock().await?;

        self.fence = self.next_fencing_number().await?;
        self.taken_at = Some(Instant::now());

        // The second write guards against this race:
        //
        // 1. This client pauses before it increments the counter, and its key expires.
        // 2. Another client takes the lock, and gets the number 7.
        // 3. This client gets 8, although it does not hold the lock.
        //
        // The write then fails, so the 8 is never used.
        let until = self.write_lock().await?;
        self.until.send_replace(until);
        Ok(())
    }

    /// Whether this client has written the lock's key, and has not found it expired or changed since.
    fn has_written_key(&self) -> bool {
        self.version.etag.is_some()
    }

    /// Fails unless the bucket is suitable for locks and no waiter stands before this client.
    async fn check_turn(&self, waiter: &mut Waiter) -> Result<()> {
        // `is_behind` is true if the last poll of the queue has found a waiter ahead. The bucket is not checked again
        // during such a wait. `is_first` polls the queue anew.
        if !waiter.is_behind() {
            self.check_bucket().await?;
        }

        if !waiter.is_first().await? {
            let why = format!("another process holds the lock {:?}, or is waiting for it", self.options.name);
            return Err(Error::new(ErrorKind::Locked, why));
        }
        Ok(())
    }

    async fn check_bucket(&self) -> Result<()> {
        let bucket = &self.options.bucket;
        let properties = self.options.client.bucket_properties(bucket).await?;

        // If the bucket had a TTL, the counters would expire, and the fencing numbers would begin again.
        if properties["mode"] != "linearizable" || !properties["ttl"].is_null() {
            let why = format!(
                "a lock needs a linearizable bucket without a ttl: rondo bucket set {bucket} mode=linearizable"
            );
            return Err(Error::new(ErrorKind::Refused, why));
        }
        Ok(())
    }

    async fn next_fencing_number(&self) -> Result<u64> {
        let counter = format!("{FENCES}{}", self.options.name);

        // A skipped number does no harm, so this addition can be retried and hedged even if it may count twice.
        let request = Request::object(Method::POST, &self.options.bucket, &counter).query("add", Some("1"));
        let request = request.allowing_hedge();

        self.client().send(&request).await?.successful()?.json()
    }

    /// Renews the lock until its holder drops or abandons it. Fails as soon as the lock is lost.
    ///
    /// A renewal that has begun is always completed, because the release needs its ETag.
    pub(super) async fn renew_until_stopped(mut self, mut stopped: oneshot::Receiver<()>) -> Result<()> {
        let mut pause = self.time_to_renewal();

        let is_abandoned = loop {
            match timeout(pause, &mut stopped).await {
                // The holder has called `Lock::abandon`, so the key is left to expire.
                Ok(Ok(())) => break true,
                // The holder has released or dropped its `Lock`.
                Ok(Err(_sender_dropped)) => break false,
                Err(_elapsed) => self.renew().await?,
            }

            // After a failed renewal, the next one is due already. The minimum keeps the loop from spinning.
            pause = self.time_to_renewal().max(self.renewal_interval() / 4);
            self.ensure_held()?;
        };

        self.ensure_held()?;
        if is_abandoned {
            return Ok(());
        }

        self.release().await
    }

    /// Makes one renewal, and publishes its result to the holder. Fails only if the lock's safe time is over.
    async fn renew(&mut self) -> Result<()> {
        self.ensure_held()?;

        let renewed = match self.write_lock().await {
            Err(error) if error.kind() == ErrorKind::Locked => {
                Err(Error::new(ErrorKind::LockLost, "its key was changed or deleted"))
            }
            result => result,
        };
        self.renewal_error.send_replace(renewed.as_ref().err().cloned());

        // Even a successful renewal can come too late. The holder may have seen the lock lost, so it must stay lost.
        self.ensure_held()?;

        match renewed {
            Ok(until) => {
                self.until.send_replace(until);
            }
            // The lock is still safe, and the next renewal may succeed.
            Err(error) if error.may_pass() => {}
            // A permanent failure, such as a changed key. Ending the safe time makes the caller's next `ensure_held`
            // fail.
            Err(_) => {
                self.until.send_replace(Instant::now());
            }
        }
        Ok(())
    }

    /// Deletes the lock, or lets it expire at the end of its minimum hold time.
    async fn release(&self) -> Result<()> {
        let hold_left = self.hold_time_left();
        let released = if hold_left.is_zero() {
            self.client().delete(&self.options.bucket, &self.options.name).if_unchanged(&self.version).await
        } else {
            self.put(hold_left).await
        };

        match released {
            // The key has changed, so the lock was lost before the release. With `maybe_applied`, an earlier attempt of
            // this release may have changed it instead.
            Err(error) if error.kind() == ErrorKind::ConditionFailed && !error.maybe_applied() => {
                Err(self.lost_error())
            }
            // After any other failure, the lock expires by itself.
            _ => Ok(()),
        }
    }

    fn ensure_held(&self) -> Result<()> {
        if Instant::now() < *self.until.borrow() { Ok(()) } else { Err(self.lost_error()) }
    }

    fn lost_error(&self) -> Error {
        let cause = match &*self.renewal_error.borrow() {
            Some(error) => format!(": {error}"),
            None => String::new(),
        };

        Error::new(ErrorKind::LockLost, format!("the lock {:?} was lost{cause}", self.options.name))
    }

    /// The time between two renewals: a quarter of the time for which a write keeps the lock safe.
    fn renewal_interval(&self) -> Duration {
        (self.options.ttl - CLOCK_SKEW_MAX) / 4
    }

    /// How long the lock is still safe when a renewal begins: the other three quarters.
    fn renewal_margin(&self) -> Duration {
        self.renewal_interval().saturating_mul(3)
    }

    fn time_to_renewal(&self) -> Duration {
        let safe_for = self.until.borrow().saturating_duration_since(Instant::now());
        safe_for.saturating_sub(self.renewal_margin())
    }

    /// Returns a client whose timeout is so short that a request can fail over to another node while the lock is safe.
    pub(super) fn client(&self) -> Client {
        let client = &self.options.client;
        let timeout = client.settings.time_limit.duration().min(self.renewal_margin());

        // The client keeps trying even if no endpoint accepts connections (`fails_fast`). It also waits for both
        // attempts of a hedged write, to learn whether the write was applied (`needs_certainty`).
        client.with_settings(RetrySettings {
            time_limit: TimeLimit::Within(timeout),
            fails_fast: false,
            needs_certainty: true,
            ..client.settings
        })
    }

    /// What is left of the minimum time from [`Locking::hold`].
    fn hold_time_left(&self) -> Duration {
        match self.taken_at {
            Some(taken_at) => self.options.hold.saturating_sub(taken_at.elapsed()),
            None => Duration::ZERO,
        }
    }

    /// Writes the lock's key, unless it has changed since this client's last write.
    async fn put(&self, ttl: Duration) -> Result<Version> {
        let holder = format!("{} {}", host_name(), self.fence);
        let put = self.client().put(&self.options.bucket, &self.options.name, holder);

        put.ttl(ttl).if_unchanged(&self.version).await
    }

    /// Takes or renews the lock, and returns the time until which it is safe.
    async fn write_lock(&mut self) -> Result<Instant> {
        let began = Instant::now();
        let ttl = self.options.ttl;

        // The key outlasts the minimum hold time even if its holder dies.
        let key_ttl = ttl.max(self.hold_time_left());

        self.version = match self.put(key_ttl).await {
            Ok(version) => version,
            Err(error) if error.kind() == ErrorKind::ConditionFailed => {
                let name = &self.options.name;
                return Err(Error::new(ErrorKind::Locked, format!("another process holds the lock {name:?}")));
            }
            Err(error) => return Err(error),
        };

        Ok(began + ttl - CLOCK_SKEW_MAX)
    }
}
