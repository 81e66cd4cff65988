//! A distributed lock: its options ([`Locking`]) and the handle of its holder ([`Lock`]).
//!
//! A lock is a key with a TTL in a linearizable bucket. A counter under `fences/` gives each holder a higher *fencing
//! number* than the one before. A `Lease` (`lease.rs`) takes, renews and releases the lock. A `Waiter` (`queue.rs`) is
//! this client's place in the queue of those who wait for it.

mod lease;
mod queue;
mod tickets;

use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep_until, timeout_at};

use crate::{Client, Error, ErrorKind, Result};
use lease::Lease;
use queue::Waiter;

const DEFAULT_TTL: Duration = Duration::from_secs(30);
const TTL_MIN: Duration = Duration::from_secs(6);
const HOLD_MAX: Duration = Duration::from_secs(86_400);

/// The prefix of the keys that count fencing numbers.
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

/// A lock that this client has taken. A background task renews it, and releases it when this handle is dropped.
#[derive(Debug)]
#[must_use = "a lock is released when it is dropped"]
pub struct Lock {
    fence: u64,
    /// The time until which no other client can hold the lock. The task advances it with each renewal.
    until: watch::Receiver<Instant>,
    renewal_error: watch::Receiver<Option<Error>>,

    /// Ends the task. Dropping it releases the lock, and a message leaves the lock to expire.
    stop: oneshot::Sender<()>,

    task: JoinHandle<Result<()>>,
}

impl Client {
    /// Takes a lock. Fails with [`ErrorKind::Locked`] if it is not free. `rondo lock` and the Python client use the
    /// same locks.
    pub fn lock(&self, name: &str) -> Locking {
        Locking {
            client: self.clone(),
            bucket: "locks".into(),
            name: name.into(),
            ttl: DEFAULT_TTL,
            wait: Duration::ZERO,
            hold: Duration::ZERO,
        }
    }
}

impl Locking {
    /// Sets the bucket that stores the lock, which must be linearizable. The default is `locks`.
    pub fn bucket(self, bucket: &str) -> Self {
        Self { bucket: bucket.into(), ..self }
    }

    /// Sets the time after which the lock of a dead holder is free. It is rounded down to whole seconds, and must be at
    /// least 6 s. The default is 30 s.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Duration::from_secs(ttl.as_secs()), ..self }
    }

    /// Sets how long to wait for the lock, even through an outage. Waiters get it in the order of their arrival.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Keeps the lock taken for at least this time, even if it is released sooner or its holder dies. A job that
    /// several machines start at about the same time then runs only once. The maximum is one day.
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

        let mut lease = Lease::new(self);
        let mut waiter = Waiter::new(lease.client(), &lease.options.bucket, &lease.options.name)?;

        if let Err(error) = lease.acquire(&mut waiter).await {
            waiter.leave().await;
            return Err(error);
        }

        let fence = lease.fence;
        let until = lease.until.subscribe();
        let renewal_error = lease.renewal_error.subscribe();
        let (stop, stopped) = oneshot::channel();

        // The client leaves the queue while it already renews the lock, so that a slow queue cannot delay a renewal.
        let task = tokio::spawn(async move {
            let (result, ()) = join(lease.renew_until_stopped(stopped), waiter.leave()).await;
            result
        });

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
    /// Returns the fencing number, which is higher than that of every earlier holder. Send it with every write that the
    /// lock protects.
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Returns the time until which no other client can hold the lock. Each renewal extends it.
    pub fn until(&self) -> Instant {
        *self.until.borrow()
    }

    /// Returns false once another client could hold the lock.
    pub fn is_held(&self) -> bool {
        Instant::now() < self.until()
    }

    /// Returns the error of the last renewal, if that failed. A renewal that is still waiting for its response does not
    /// count.
    pub fn renewal_error(&self) -> Option<Error> {
        self.renewal_error.borrow().clone()
    }

    /// Waits until the lock is not held any more.
    pub async fn lost(&self) {
        let mut until = self.until.clone();

        while self.is_held() {
            let deadline = (*until.borrow_and_update()).into();

            // If the task has ended, no renewal will move the deadline.
            if let Ok(Err(_task_ended)) = timeout_at(deadline, until.changed()).await {
                sleep_until(deadline).await;
            }
        }
    }

    /// Releases the lock. If no node responds, the lock expires by itself. Fails with [`ErrorKind::LockLost`] if it was
    /// not held to the end.
    pub async fn release(self) -> Result<()> {
        drop(self.stop);

        match self.task.await {
            Ok(result) => result,
            Err(error) => Err(Error::new(ErrorKind::LockLost, error)),
        }
    }

    /// Stops the renewals, and lets the lock expire.
    pub fn abandon(self) {
        // The task may have ended.
        let _ = self.stop.send(());
    }
}

/// The name of this machine, so that an operator can see who holds a lock.
fn host_name() -> String {
    #[cfg(unix)]
    return rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    return std::env::var("COMPUTERNAME").unwrap_or_default();
}
