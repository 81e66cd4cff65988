//! The rows and the systems that are measured. Both variables are lists with commas.
//!
//! `BENCH_ROWS` names single rows, or groups of them. The default is all rows.
//!
//! | group | rows |
//! |---|---|
//! | `requests` | all of `requests.rs`, such as `get` and `linearizable-library-put` |
//! | `headline` | the four main ones |
//! | `transfers` | `accounts`, `shared-check`, `hot-accounts`, `one-client` |
//! | none | `hot-key`, `sustained` |
//!
//! `BENCH_SYSTEMS` names some of `rondo`, `etcd`, `nats` and `valkey`. The default is all four if the rows include the group
//! `requests`, and otherwise the first two.

use super::{requests, transfers};
use crate::sizes::read;
use crate::{Result, Sizes};

const GROUPS: [&str; 3] = ["requests", "headline", "transfers"];
const HOT_KEY: &str = "hot-key";
const SUSTAINED: &str = "sustained";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum System {
    Rondo,
    Etcd,
    Nats,
    Valkey,
}

impl System {
    const ALL: [Self; 4] = [Self::Rondo, Self::Etcd, Self::Nats, Self::Valkey];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Rondo => "Rondo",
            Self::Etcd => "etcd",
            Self::Nats => "NATS",
            Self::Valkey => "Valkey",
        }
    }

    fn named(name: &str) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|system| system.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| format!("BENCH_SYSTEMS: there is no {name:?}, only rondo,etcd,nats,valkey").into())
    }
}

pub(super) struct Choice {
    pub(super) requests: Vec<requests::Row>,
    pub(super) transfers: Vec<transfers::Row>,
    pub(super) has_hot_key: bool,
    pub(super) has_sustained: bool,
    systems: Vec<System>,
}

impl Choice {
    pub(super) fn from_environment(sizes: &Sizes) -> Result<Self> {
        let names = row_names(&sizes.rows)?;
        let has = |name: &str| names.is_empty() || names.contains(&name);
        let mut systems = list(&read::<String>("BENCH_SYSTEMS", "")?).map(System::named).collect::<Result<Vec<_>>>()?;
        if systems.is_empty() {
            systems = if has("requests") { System::ALL.into() } else { vec![System::Rondo, System::Etcd] };
        }
        let has_request =
            |row: &requests::Row| has(row.id) || has("requests") || (has("headline") && row.is_headline());
        let has_transfer = |row: &transfers::Row| has(row.id()) || has("transfers");
        Ok(Self {
            requests: requests::ALL.into_iter().filter(has_request).collect(),
            transfers: transfers::Row::ALL.into_iter().filter(has_transfer).collect(),
            has_hot_key: has(HOT_KEY) && systems.contains(&System::Rondo),
            has_sustained: has(SUSTAINED),
            systems,
        })
    }

    pub(super) fn has(&self, system: System) -> bool {
        self.systems.contains(&system)
    }
}

fn row_names(text: &str) -> Result<Vec<&str>> {
    let (requests, transfers) = (requests::ALL.map(|row| row.id), transfers::Row::ALL.map(transfers::Row::id));
    let known = [&GROUPS[..], &requests, &transfers, &[HOT_KEY, SUSTAINED]].concat();
    match list(text).find(|name| !known.contains(name)) {
        Some(unknown) => Err(format!("BENCH_ROWS: there is no {unknown:?}, only {}", known.join(",")).into()),
        None => Ok(list(text).collect()),
    }
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|name| !name.is_empty())
}
