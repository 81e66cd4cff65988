//! How long transfers take during a backup of many accounts, and whether its restore has the right total.

use std::cell::Cell;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rondo_client::{BatchLine, Client};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::peers::load::{Tally, block_on};
use crate::process::{Cluster, Running, program};
use crate::{Result, Sizes};

const BUCKET: &str = "accounts";
const FIRST_BALANCE: i64 = 1_000;
/// How long the transfers run without a backup.
const BASELINE: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn run(sizes: &Sizes) -> Result<String> {
    let (accounts, folder) = (sizes.backup_keys, tempfile::tempdir_in(&sizes.directory)?);
    let (cluster, backups) = (Cluster::start(sizes, sizes.backup_nodes)?, folder.path().join("backups"));
    open_accounts(&cluster, accounts, folder.path())?;
    let mut table =
        "| transfers | s | per second | failed | p99 ms | longest ms |\n|---|---|---|---|---|---|".to_owned();

    let began = Instant::now();
    table += &row("without a backup", &cluster, sizes, || Ok(began.elapsed() > BASELINE))?;
    for name in ["during a full backup", "during an increment"] {
        let mut command = Command::new(program("rondo")?);
        command.arg("backup").arg(&backups).args(["--since", "latest", "--endpoint", &cluster.endpoints()]);
        let mut backup = Running::start(command, &folder.path().join("log"))?;
        table += &row(name, &cluster, sizes, || backup.has_succeeded())?;
    }
    drop(cluster);

    let (total, expected) = (restored_total(sizes, &backups, folder.path())?, FIRST_BALANCE * accounts as i64);
    if total != expected {
        return Err(format!("the restored accounts have {total} in all, instead of {expected}").into());
    }
    Ok(format!("{table}\n\nThe {accounts} restored accounts have the right total."))
}

fn open_accounts(cluster: &Cluster, accounts: u64, folder: &Path) -> Result<()> {
    eprintln!("opening {accounts} accounts");
    let path = folder.join("accounts.jsonl");
    let mut file = BufWriter::new(File::create(&path)?);
    (0..accounts).try_for_each(|number| writeln!(file, r#"{{"key":"{number}","value":{FIRST_BALANCE}}}"#))?;
    file.flush()?;
    cluster.rondo(&["bucket", "set", BUCKET, "mode=linearizable"])?;
    cluster.rondo(&["load", &path.to_string_lossy(), "--bucket", BUCKET])
}

/// Makes transfers until the work is done.
fn row(name: &str, cluster: &Cluster, sizes: &Sizes, mut is_done: impl FnMut() -> Result<bool>) -> Result<String> {
    eprintln!("transfers {name}");
    let (began, is_over) = (Instant::now(), Rc::new(Cell::new(false)));
    let tally = block_on(async {
        // Without retries, each refusal and each timeout counts as a failure.
        let (db, mut clients) = (Client::new(&cluster.endpoints())?.retrying_for(Duration::ZERO), JoinSet::new());
        for seed in 0..sizes.connections.into() {
            let random = SmallRng::seed_from_u64(seed);
            clients.spawn_local(transfer(db.clone(), sizes.backup_keys, random, is_over.clone()));
        }
        while !is_done()? {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        is_over.set(true);
        Ok(Tally::sum(clients.join_all().await))
    })?;
    let seconds = began.elapsed().as_secs_f64();
    let (rate, failed, p99) = (tally.latencies.len() as f64 / seconds, tally.failures, tally.quantile_ms(0.99));
    let longest = tally.latencies.last().copied().unwrap_or_default().as_millis();
    Ok(format!("\n| {name} | {seconds:.0} | {rate:.0} | {failed} | {p99:.0} | {longest} |"))
}

async fn transfer(db: Client, accounts: u64, mut random: SmallRng, is_over: Rc<Cell<bool>>) -> Tally {
    let mut tally = Tally::default();
    while !is_over.get() {
        let (from, amount) = (random.random_range(0..accounts), random.random_range(1..FIRST_BALANCE));
        let to = (from + random.random_range(1..accounts)) % accounts;
        let add = |account: u64, amount: i64| BatchLine::from(db.add(BUCKET, &account.to_string(), amount));
        let began = Instant::now();
        match db.transaction([add(from, -amount), add(to, amount)]).await {
            Ok(_) => tally.latencies.push(began.elapsed()),
            Err(_) => tally.failures += 1,
        }
    }
    tally
}

/// Restores the last backup into a single new node, and adds its accounts up.
fn restored_total(sizes: &Sizes, backups: &Path, folder: &Path) -> Result<i64> {
    eprintln!("restoring");
    let (cluster, dump) = (Cluster::start(sizes, 1)?, folder.join("dump.jsonl"));
    cluster.rondo(&["restore", &backups.to_string_lossy()])?;
    let mut command = Command::new(program("rondo")?);
    command.args(["dump", BUCKET, "--endpoint", &cluster.endpoints()]).stdout(File::create(&dump)?);
    if !command.status()?.success() {
        return Err("the dump has failed".into());
    }
    BufReader::new(File::open(dump)?).lines().map(|line| balance(&line?)).sum()
}

/// The line at the end of a dump has no balance.
fn balance(line: &str) -> Result<i64> {
    let line: Value = serde_json::from_str(line)?;
    Ok(line["value"].as_i64().or_else(|| line["text"].as_str()?.parse().ok()).unwrap_or_default())
}
