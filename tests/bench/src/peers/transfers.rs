//! Moves money between two accounts, in Rondo and in etcd.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rondo_client::{BatchLine, Client, ErrorKind, Json};
use tokio::task::JoinSet;

use super::etcd::Etcd;
use super::load::{Servers, block_on, connect};
use super::table::{Cells, table};
use crate::process::Cluster;
use crate::sizes::duration;
use crate::{Result, Sizes};

const BUCKET: &str = "accounts";
const HOT_ACCOUNTS: u64 = 10;
/// No run empties an account.
const FIRST_BALANCE: i64 = 1_000_000_000;
/// A key that would stop all transfers. It is never written.
const FLAG: &str = "frozen";

/// One kind of load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Row {
    Accounts,
    /// Like `Accounts`, but each transfer also checks that [`FLAG`] is absent.
    SharedCheck,
    HotAccounts,
    /// The only row that shows a latency instead of a rate.
    OneClient,
}

impl Row {
    pub(super) const ALL: [Self; 4] = [Self::Accounts, Self::SharedCheck, Self::HotAccounts, Self::OneClient];

    /// Its name in `BENCH_ROWS`.
    pub(super) fn id(self) -> &'static str {
        match self {
            Self::Accounts => "accounts",
            Self::SharedCheck => "shared-check",
            Self::HotAccounts => "hot-accounts",
            Self::OneClient => "one-client",
        }
    }

    fn name(self, accounts: u64) -> String {
        match self {
            Self::Accounts => format!("completed/s, {accounts} accounts"),
            Self::SharedCheck => format!("completed/s, {accounts} accounts and a shared check"),
            Self::HotAccounts => format!("completed/s, {HOT_ACCOUNTS} hot accounts"),
            Self::OneClient => "median ms, one client".into(),
        }
    }

    /// Returns the figure of one run.
    async fn measure(self, banks: &[Bank], accounts: u64, time: Duration) -> Result<f64> {
        let rate = |latencies: Vec<Duration>| latencies.len() as f64 / time.as_secs_f64();
        Ok(match self {
            Self::Accounts => rate(load(banks, accounts, None, time).await?),
            Self::SharedCheck => rate(load(banks, accounts, Some(FLAG), time).await?),
            Self::HotAccounts => rate(load(banks, HOT_ACCOUNTS, None, time).await?),
            Self::OneClient => {
                let latencies = load(&banks[..1], accounts, None, time).await?;
                median(latencies.iter().map(|latency| latency.as_secs_f64() * 1e3).collect())
            }
        })
    }
}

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

    /// Returns false if the client has given up.
    async fn transfer(&mut self, from: &str, to: &str, flag: Option<&str>) -> Result<bool> {
        let lines = |db: &Client, writes: [BatchLine; 2]| {
            writes.into_iter().chain(flag.map(|flag| BatchLine::from(db.check(BUCKET, flag).if_absent())))
        };
        let result = match self {
            Self::Adding(db) => {
                db.transaction(lines(db, [db.add(BUCKET, from, -1).min(0).into(), db.add(BUCKET, to, 1).into()])).await
            }
            Self::Reading(db) => {
                let (db, keys) = (&*db, [(BUCKET, from), (BUCKET, to)]);
                let moved = db.transact(&keys, |read| {
                    let (left, right): (i64, i64) = (read[0].json()?.unwrap_or(0), read[1].json()?.unwrap_or(0));
                    let writes = [db.put(BUCKET, from, Json(left - 1)), db.put(BUCKET, to, Json(right + 1))];
                    Ok(lines(db, writes.map(BatchLine::from)))
                });
                moved.await
            }
            Self::Etcd(etcd) => return etcd.transfer(from, to, flag).await.map(|()| true),
        };
        match result {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(false),
            // A timeout behind a busy key is a result of the measurement, and must not end it.
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                eprintln!("a transfer has failed: {error}");
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// The connections for each column of the table. A system that is left out has none.
type Columns = [Vec<Bank>; 3];
const COLUMNS: [&str; 3] = ["Rondo, two additions", "Rondo, read and commit", "etcd, read and commit"];

/// Returns the table. It fails if the accounts of a system have another sum afterwards.
pub(super) fn run(
    sizes: &Sizes,
    cluster: Option<&Cluster>,
    etcd: Option<&Servers<Etcd>>,
    rows: &[Row],
) -> Result<String> {
    block_on(async {
        let (columns, accounts) = (columns(sizes, cluster, etcd).await?, sizes.keys.max(HOT_ACCOUNTS));
        // The first two columns have the same accounts.
        let systems = || columns[1..].iter().filter(|banks| !banks.is_empty());
        for banks in systems() {
            for_all(banks, accounts, async |bank, account| bank.open_account(account).await.map(|()| 0)).await?;
        }
        let figures = measure(sizes, &columns, accounts, rows).await?;
        for banks in systems() {
            let sum = for_all(banks, accounts, async |bank, account| bank.balance(account).await).await?;
            if sum != FIRST_BALANCE * accounts as i64 {
                return Err(format!("{accounts} accounts of {FIRST_BALANCE} each have {sum} in all").into());
            }
        }
        Ok(report(accounts, rows, &figures))
    })
}

async fn columns(sizes: &Sizes, cluster: Option<&Cluster>, etcd: Option<&Servers<Etcd>>) -> Result<Columns> {
    let (count, mut members) = (usize::from(sizes.connections), Vec::new());
    for address in etcd.into_iter().flat_map(Servers::clients) {
        members.push(Bank::Etcd(connect(*address).await?));
    }
    let of_etcd = Vec::from_iter(members.iter().cycle().take(count).cloned());
    let Some(cluster) = cluster else { return Ok([Vec::new(), Vec::new(), of_etcd]) };
    cluster.rondo(&["bucket", "set", BUCKET, "mode=linearizable"])?;
    let db = Client::new(&cluster.endpoints())?;
    Ok([vec![Bank::Adding(db.clone()); count], vec![Bank::Reading(db); count], of_etcd])
}

/// The medians of one row, in the order of [`COLUMNS`].
type Medians = [Option<f64>; 3];

/// Each round has all rows, so that a slow minute of the machine distorts no comparison between them.
async fn measure(sizes: &Sizes, columns: &Columns, accounts: u64, rows: &[Row]) -> Result<Vec<Medians>> {
    let mut runs = vec![[const { Vec::new() }; 3]; rows.len()];
    for round in 1..=sizes.rounds {
        for (row, runs) in rows.iter().zip(&mut runs) {
            eprintln!("transfers: {}, round {round} of {}", row.name(accounts), sizes.rounds);
            for (banks, runs) in columns.iter().zip(runs).filter(|(banks, _)| !banks.is_empty()) {
                row.measure(banks, accounts, duration(&sizes.warmup)?).await?;
                runs.push(row.measure(banks, accounts, duration(&sizes.duration)?).await?);
            }
        }
    }
    Ok(runs.into_iter().map(|row| row.map(|runs| (!runs.is_empty()).then(|| median(runs)))).collect())
}

fn report(accounts: u64, rows: &[Row], figures: &[Medians]) -> String {
    let line = |(row, [adding, reading, etcd]): (&Row, &Medians)| {
        let cells = Cells::new(row.name(accounts), if *row == Row::OneClient { 2 } else { 0 });
        cells.multiple(*adding, *etcd).multiple(*reading, *etcd).plain(*etcd)
    };
    let mut lines = Vec::from_iter(rows.iter().zip(figures).map(line));
    let of = |wanted| rows.iter().position(|row| *row == wanted).map(|at| figures[at]);
    if let (Some(with), Some(without)) = (of(Row::SharedCheck), of(Row::Accounts)) {
        let ratios = with.into_iter().zip(without).map(|(with, without)| Some(with? / without?));
        lines.push(ratios.fold(Cells::new("with the check, of the rate without it", 2), Cells::plain));
    }
    table("transfers", &COLUMNS, lines)
}

pub(super) fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Returns the latency of each transfer that was completed within the time, with all its attempts.
async fn load(banks: &[Bank], accounts: u64, flag: Option<&'static str>, time: Duration) -> Result<Vec<Duration>> {
    let (end, mut clients) = (Instant::now() + time, JoinSet::new());
    for (number, bank) in (0..).zip(banks) {
        clients.spawn_local(transfer_until(end, bank.clone(), accounts, flag, SmallRng::seed_from_u64(number)));
    }
    Ok(clients.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat())
}

async fn transfer_until(
    end: Instant,
    mut bank: Bank,
    accounts: u64,
    flag: Option<&str>,
    mut random: SmallRng,
) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let from = random.random_range(0..accounts);
        let (to, begin) = ((from + random.random_range(1..accounts)) % accounts, Instant::now());
        if bank.transfer(&account(from), &account(to), flag).await? && Instant::now() <= end {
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
