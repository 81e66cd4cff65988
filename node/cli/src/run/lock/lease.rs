//! A lock in a linearizable bucket: a key with a lifetime, and a counter under `fences/` for its holders.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use serde_json::Value;
use tokio::time::sleep;

use crate::client::{Request, encoded};
use crate::failure::Failure;
use crate::object::name::ObjectName;
use crate::problem::successful;
use crate::run::keys::{Keys, PATIENCE, backoff};

/// The clocks of two nodes can differ by this much, so a lock can seem to expire early.
const CLOCKS: Duration = Duration::from_secs(2);
const TTL_MIN: Duration = Duration::from_secs(6);
const FENCES: &str = "fences/";

/// A lock that this process has taken.
#[derive(Debug)]
pub(super) struct Lease<'a> {
    keys: Keys<'a>,
    name: ObjectName<'a>,
    ttl: Duration,
    /// Higher than the number of every earlier holder.
    pub(super) fence: u64,
    etag: RefCell<String>,
    until: Cell<Instant>,
}

impl<'a> Lease<'a> {
    pub(super) async fn take(
        keys: Keys<'a>,
        name: ObjectName<'a>,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Self, Failure> {
        if ttl < TTL_MIN || name.key.starts_with(FENCES) {
            return Err(Failure::Usage(format!("a lock needs a --ttl of 6s or more, and a name outside {FENCES}")));
        }
        let mut lease = Self { keys, name, ttl, fence: 0, etag: RefCell::default(), until: Cell::new(Instant::now()) };
        let (began, mut failures) = (Instant::now(), 0);
        loop {
            match lease.attempt().await {
                Ok(()) => return Ok(lease),
                Err(Failure::Conflict(_) | Failure::Unavailable(_) | Failure::Unreachable(_))
                    if began.elapsed() < wait => {}
                Err(failure) => return Err(failure),
            }
            sleep(backoff(failures)).await;
            failures += 1;
        }
    }

    async fn attempt(&mut self) -> Result<(), Failure> {
        let bucket = self.name.bucket;
        let properties = self.keys.send(Request::get(format!("/v1/buckets/{}", encoded(bucket))), PATIENCE).await?;
        let properties: Value = successful(properties)?.json()?;
        // With a ttl, the fencing numbers would expire and begin again.
        if properties["mode"] != "linearizable" || !properties["ttl"].is_null() {
            let command = format!("rondo bucket set {bucket} mode=linearizable");
            return Err(Failure::Failed(format!("a lock needs a linearizable bucket without a ttl: {command}")));
        }
        self.fence = 0;
        self.write("If-None-Match", "*".into()).await?;
        let mut count = Request::object(Method::POST, bucket, &format!("{FENCES}{}", self.name.key));
        count.path += "?add=1";
        self.fence = successful(self.keys.send(count, self.patience()).await?)?.json()?;
        // If the lock has expired meanwhile, a later holder may have a lower number. Then this fails.
        self.renew().await
    }

    /// The time until which no other process can have the lock.
    pub(super) fn until(&self) -> Instant {
        self.until.get()
    }

    /// Renews the lock until `stop` is ready. A renewal that has begun is completed, because the release needs its ETag.
    pub(super) async fn keep(&self, mut stop: impl Future + Unpin) {
        let mut pause = (self.ttl - CLOCKS) / 4;
        while tokio::time::timeout(pause, &mut stop).await.is_err() {
            pause = match self.renew().await {
                Ok(()) => (self.ttl - CLOCKS) / 4,
                Err(Failure::Unavailable(_) | Failure::Unreachable(_)) => backoff(4),
                Err(_) => return self.until.set(Instant::now()),
            };
        }
    }

    /// A lock that cannot be released runs out.
    pub(super) async fn release(&self) {
        let request = Request::object(Method::DELETE, self.name.bucket, self.name.key);
        let _ = self.keys.send(request.header("If-Match", self.etag.take()), self.patience()).await;
    }

    async fn renew(&self) -> Result<(), Failure> {
        let etag = self.etag.borrow().clone();
        self.write("If-Match", etag).await
    }

    /// Short enough that a second node can answer before the command has to end.
    fn patience(&self) -> Duration {
        PATIENCE.min((self.ttl - CLOCKS) * 3 / 4)
    }

    async fn write(&self, condition: &'static str, etag: String) -> Result<(), Failure> {
        let (began, host) = (Instant::now(), rustix::system::uname().nodename().to_string_lossy().into_owned());
        let request = Request::object(Method::PUT, self.name.bucket, self.name.key)
            .header(condition, etag)
            .header("Rondo-Ttl", self.ttl.as_secs().to_string())
            .header("Content-Type", "text/plain; charset=utf-8")
            .body(format!("{host} {}", self.fence));
        let answer = self.keys.send(request, self.patience()).await?;
        if answer.status == StatusCode::PRECONDITION_FAILED {
            return Err(Failure::Conflict(format!("another process has the lock {:?}", self.name.key)));
        }
        self.etag.replace(successful(answer)?.header("ETag").unwrap_or_default().into());
        self.until.set(began + Duration::from_secs(self.ttl.as_secs()) - CLOCKS);
        Ok(())
    }
}
