//! Moves money between two accounts, in Rondo and in etcd.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rondo_client::{Client, ErrorKind, Json};
use tokio::task::JoinSet;

use super::etcd::Etcd;
use super::load::{Servers, block_on, connect};
use crate::process::Cluster;
use crate::{Result, Sizes};

const BUCKET: &str = "accounts";
const HOT_ACCOUNTS: u64 = 10;
/// No run empties an account.
const FIRST_BALANCE: i64 = 1_000_000_000;

/// A connection to a system with accounts.
#[derive(Clone)]
enum Bank {
    /// One transaction with two additions.
    Adding(Client),
    /// Reads both accounts, and writes them if they are unchanged.
    Reading(Client),
    /// The same, which is the only way in etcd.
    Etcd(Etcd),
}

impl Bank {
    async fn open_account(&mut self, account: &str) -> Result<()> {
        match self {
            Self::Adding(db) | Self::Reading(db) => _ = db.put(BUCKET, account, Json(FIRST_BALANCE)).await?,
            Self::Etcd(etcd) => etcd.set_balance(account, FIRST_BALANCE).await?,
        }
        Ok(())
    }

    async fn balance(&mut self, account: &str) -> Result<i64> {
        match self {
            Self::Adding(db) | Self::Reading(db) => Ok(db.get(BUCKET, account).await?.json()?.unwrap_or(0)),
            Self::Etcd(etcd) => etcd.balance(account).await,
        }
    }

    /// Returns false if the client has given up, because the accounts have changed too often.
    async fn transfer(&mut self, from: &str, to: &str) -> Result<bool> {
        let result = match self {
            Self::Adding(db) => db.transaction([db.add(BUCKET, from, -1).min(0), db.add(BUCKET, to, 1)]).await,
            Self::Reading(db) => {
                let (db, keys) = (&*db, [(BUCKET, from), (BUCKET, to)]);
                let moved = db.transact(&keys, |read| {
                    let (left, right): (i64, i64) = (read[0].json()?.unwrap_or(0), read[1].json()?.unwrap_or(0));
                    Ok([db.put(BUCKET, from, Json(left - 1)), db.put(BUCKET, to, Json(right + 1))])
                });
                moved.await
            }
            Self::Etcd(etcd) => return etcd.transfer(from, to).await.map(|()| true),
        };
        match result {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the table. It fails if the accounts of a system have another sum afterwards.
pub(super) fn run(sizes: &Sizes, cluster: &Cluster, etcd: &Servers<Etcd>) -> Result<String> {
    cluster.rondo(&["bucket", "set", BUCKET, "mode=linearizable"])?;
    block_on(async {
        let (db, count) = (Client::new(&cluster.endpoints())?, usize::from(sizes.connections));
        let mut members = Vec::new();
        for address in etcd.clients() {
            members.push(Bank::Etcd(connect(*address).await?));
        }
        let of_etcd = Vec::from_iter(members.iter().cycle().take(count).cloned());
        let systems = [vec![Bank::Adding(db.clone()); count], vec![Bank::Reading(db); count], of_etcd];
        let accounts = sizes.keys.max(HOT_ACCOUNTS);
        for banks in &systems[1..] {
            for_all(banks, accounts, async |bank, account| bank.open_account(account).await.map(|()| 0)).await?;
        }
        let table = table(sizes, &systems, accounts).await?;
        for banks in &systems[1..] {
            let sum = for_all(banks, accounts, async |bank, account| bank.balance(account).await).await?;
            if sum != FIRST_BALANCE * accounts as i64 {
                return Err(format!("{accounts} accounts of {FIRST_BALANCE} each have {sum} in all").into());
            }
        }
        Ok(table)
    })
}

async fn table(sizes: &Sizes, systems: &[Vec<Bank>; 3], accounts: u64) -> Result<String> {
    let duration = |text: &str| rondo_text::duration(text).ok_or("a duration is not valid");
    let (warmup, duration, all) = (duration(&sizes.warmup)?, duration(&sizes.duration)?, systems[0].len());
    let rows = [
        (format!("completed/s, {accounts} accounts"), accounts, all, Figure::Rate),
        (format!("completed/s, {HOT_ACCOUNTS} hot accounts"), HOT_ACCOUNTS, all, Figure::Rate),
        ("median ms, one client".to_owned(), accounts, 1, Figure::Latency),
    ];
    let mut table = "| transfers | Rondo, two additions | Rondo, read and commit | etcd, read and commit |".to_owned();
    table.push_str("\n|---|---|---|---|");
    for (name, accounts, clients, figure) in rows {
        let mut runs = [const { Vec::new() }; 3];
        for round in 1..=sizes.rounds {
            eprintln!("transfers: {name}, round {round} of {}", sizes.rounds);
            for (banks, runs) in systems.iter().zip(&mut runs) {
                load(&banks[..clients], accounts, warmup).await?;
                runs.push(figure.of(load(&banks[..clients], accounts, duration).await?, duration));
            }
        }
        let ([adding, reading, etcd], decimals) = (runs.map(median), if figure == Figure::Rate { 0 } else { 2 });
        let cell = |ours: f64| format!("{ours:.decimals$} ({:.2}×)", ours / etcd);
        table.push_str(&format!("\n| {name} | {} | {} | {etcd:.decimals$} |", cell(adding), cell(reading)));
    }
    Ok(table)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Figure {
    Rate,
    Latency,
}

impl Figure {
    fn of(self, latencies: Vec<Duration>, duration: Duration) -> f64 {
        match self {
            Self::Rate => latencies.len() as f64 / duration.as_secs_f64(),
            Self::Latency => median(latencies.iter().map(|latency| latency.as_secs_f64() * 1e3).collect()),
        }
    }
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Returns the latency of each transfer that was completed within the time, with all its attempts.
async fn load(banks: &[Bank], accounts: u64, duration: Duration) -> Result<Vec<Duration>> {
    let (end, mut clients) = (Instant::now() + duration, JoinSet::new());
    for (number, bank) in (0..).zip(banks) {
        clients.spawn_local(transfer_until(end, bank.clone(), accounts, SmallRng::seed_from_u64(number)));
    }
    Ok(clients.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat())
}

async fn transfer_until(end: Instant, mut bank: Bank, accounts: u64, mut random: SmallRng) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let from = random.random_range(0..accounts);
        let (to, begin) = ((from + random.random_range(1..accounts)) % accounts, Instant::now());
        if bank.transfer(&account(from), &account(to)).await? && Instant::now() <= end {
            latencies.push(begin.elapsed());
        }
    }
    Ok(latencies)
}

/// Divides the accounts among the connections. Returns the sum of the results.
async fn for_all(
    banks: &[Bank],
    accounts: u64,
    each: impl AsyncFn(&mut Bank, &str) -> Result<i64> + Copy + 'static,
) -> Result<i64> {
    let mut clients = JoinSet::<Result<i64>>::new();
    for (first, bank) in (0..).zip(banks) {
        let (mut bank, numbers) = (bank.clone(), (first..accounts).step_by(banks.len()));
        clients.spawn_local(async move {
            let mut sum = 0;
            for number in numbers {
                sum += each(&mut bank, &account(number)).await?;
            }
            Ok(sum)
        });
    }
    clients.join_all().await.into_iter().sum()
}

fn account(number: u64) -> String {
    format!("account-{number:08}")
}
