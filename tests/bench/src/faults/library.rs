//! The workload through the Rust client, with its default settings.

use rondo_client::{BatchLine, Version};
use serde_json::json;

use super::schedule::{Client, Schedule};
use super::workload::{KEYS, Keys, Kind, PAGE_KEYS, found, value};
use crate::Result;

pub(super) struct Library {
    db: rondo_client::Client,
    keys: Keys,
    /// For the conditional write of each tick.
    versions: Vec<Version>,
}

impl Library {
    /// These writes also let the client learn the replicas of keys, as in an application that has run for a while.
    pub(super) async fn prepare(endpoints: &str, schedule: Schedule) -> Result<Self> {
        let db = rondo_client::Client::new(endpoints)?;
        let keys = Keys::new(schedule)?;
        let mut versions = Vec::new();
        for tick in 0..schedule.ticks() {
            versions.push(db.put("matched", &keys.of(tick), "x").await?);
        }
        Ok(Self { db, keys, versions })
    }
}

impl Client for Library {
    const NAME: &str = "Rust";
    type Node = Option<usize>;

    fn choose(&self, _: u32) -> Self::Node {
        None
    }

    async fn send(&self, _: Self::Node, kind: Kind, tick: u32) -> Result<()> {
        let db = &self.db;
        let key = self.keys.of(tick);
        let stored = (tick % KEYS).to_string();
        let put = |bucket| db.put(bucket, &key, value());
        let add = |amount| db.add("registers", &format!("{key}.{amount}"), amount);
        let list = |bucket| db.list(bucket, "").limit(PAGE_KEYS);
        match kind {
            Kind::Get => found(db.get("read", &stored).await?.value()?)?,
            Kind::LinearizableGet => found(db.get("registers", &stored).await?.value()?)?,
            Kind::Group => {
                let mut lines = db.list("rooms~grouped", &format!("{stored}/")).limit(PAGE_KEYS).dump();
                found(lines.next().await?)?;
                while lines.next().await?.is_some() {}
            }
            Kind::List => found(list("read").keys().next().await?)?,
            Kind::Query => found(list("orders").index("customer").eq(stored.as_str()).keys().next().await?)?,
            Kind::Put => _ = put("plain").await?,
            Kind::KeyedPut => _ = put("keyed").idempotency_key(key.as_str()).await?,
            Kind::LinearizablePut => _ = put("registers").await?,
            Kind::Create => _ = put("created").if_absent().await?,
            Kind::IfMatch => _ = put("matched").if_unchanged(&self.versions[tick as usize]).await?,
            Kind::Patch => _ = db.patch("docs", &key, json!({"tick": tick})).await?,
            Kind::Add => _ = db.add("docs", &format!("{key}.sum"), 1).await?,
            Kind::Delete => _ = db.delete("plain", &self.keys.earlier(tick)).await?,
            Kind::Transaction => _ = db.transaction([add(-1), add(1)]).await?,
            Kind::Batch => {
                let lines: [BatchLine; 2] = [db.put("batched", &key, "x").into(), db.get("orders", &stored).into()];
                db.batch(lines).await?.into_iter().try_for_each(|line| line.map(drop))?;
            }
        }
        Ok(())
    }
}
