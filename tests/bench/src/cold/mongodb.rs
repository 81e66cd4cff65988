//! Starts a replica set of three, and loads its data set. The first member is always the primary.

mod bson;
mod wire;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::data::{DataSet, Shape, key};
use super::disk::{Speed, copy_image};
use super::load::{connect, value};
use super::options::{Options, System};
use super::servers::{SERVERS, Server, Servers, address};
use crate::Result;
use crate::peers::load::block_on;
use bson::Document;

pub(super) use wire::Wire;

const DATABASE: &str = "bench";
const COLLECTION: &str = "data";
/// The field of the TTL index.
const EXPIRES: &str = "expires";
const REPLICA_SET: &str = "bench";
const BATCH_BYTES: usize = 1 << 20;
const OPLOG_MIB: &str = "990";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Standalone,
    Member,
}

/// Returns once all three members have taken a write.
pub(super) fn start(options: &Options, program: &Path, set: &DataSet, speed: Speed) -> Result<Servers> {
    // The program is large. Once it is in the page cache, its pages count towards no server's limit.
    io::copy(&mut File::open(program)?, &mut io::sink())?;

    let mut servers = Servers::mount(options, set, speed, SERVERS)?;
    for server in &mut servers.0 {
        start_server(options, program, server, Role::Member)?;
    }

    let primary = address(options, 0);
    // Otherwise the election would begin only after a timeout.
    servers.until(|| call(primary, "admin", Document::new().integer("replSetStepUp", 1)))?;
    servers.until(|| write_to(primary, SERVERS))?;
    Ok(servers)
}

fn start_server(options: &Options, program: &Path, server: &mut Server, role: Role) -> Result<()> {
    let directory = server.disk.directory.join("data");
    fs::create_dir_all(&directory)?;

    let mut command = server.command(program);
    command.arg("--dbpath").arg(directory);
    command.args(["--bind_ip", "127.0.0.1", "--port", &server.address.port().to_string(), "--nounixsocket"]);
    // `--wiredTigerCacheSizeGB` allows no less than 256 MiB.
    command.arg(format!("--wiredTigerEngineConfigString=cache_size={}M", options.mongod_cache_mib));
    // The values cannot be compressed, so trying would only cost time. The same goes for logging slow requests.
    command.args(["--wiredTigerCollectionBlockCompressor=none", "--wiredTigerJournalCompressor=none"]);
    command.args(["--networkMessageCompressors=disabled", "--quiet", "--slowms=60000"]);
    command.args(["--setParameter", "diagnosticDataCollectionEnabled=false"]);
    // The history for snapshot reads is not used here, and would take cache and disk.
    command.args(["--setParameter", "minSnapshotHistoryWindowInSeconds=0"]);
    command.args(["--setParameter", "shutdownTimeoutMillisForSignaledShutdown=0"]);
    if role == Role::Member {
        command.args(["--replSet", REPLICA_SET, "--oplogSize", OPLOG_MIB]);
    }
    server.start(command)
}

fn call(server: SocketAddr, database: &str, command: Document) -> Result<()> {
    block_on(async { connect::<Wire>(server).await?.command(database, command).await.map(drop) })
}

/// Makes a write that this many members must sync.
fn write_to(primary: SocketAddr, members: u16) -> Result<()> {
    let concern = Document::new().integer("w", members.into()).flag("j").integer("wtimeout", 1_000);
    let insert = Document::new().text("insert", "starts").array("documents", [Document::new()]);
    call(primary, DATABASE, insert.document("writeConcern", concern))
}

/// Returns the kept data set, and loads it if necessary.
pub(super) fn data_set(options: &Options, program: &Path, shape: Shape) -> Result<DataSet> {
    DataSet::kept(options, System::MongoDb, shape, |set| load(options, program, set, shape))
}

/// Fills one server without an oplog, makes it a member, and seeds the other members with copies of its disk.
fn load(options: &Options, program: &Path, set: &DataSet, shape: Shape) -> Result<()> {
    let first = address(options, 0);
    let mut servers = Servers::mount(options, set, Speed::Loading, 1)?;

    start_server(options, program, &mut servers.0[0], Role::Standalone)?;
    servers.until(|| call(first, "admin", Document::new().integer("ping", 1)))?;
    create_collection(first)?;
    block_on(fill(first, shape))?;
    servers.stop();

    start_server(options, program, &mut servers.0[0], Role::Member)?;
    servers.until(|| call(first, "admin", Document::new().document("replSetInitiate", configuration(options, 1))))?;
    servers.until(|| write_to(first, 1))?;
    let add_members = || Document::new().document("replSetReconfig", configuration(options, SERVERS)).flag("force");
    servers.until(|| call(first, "admin", add_members()))?;
    drop(servers);

    for number in 1..SERVERS {
        copy_image(&set.image(0), &set.image(number))?;
    }
    Ok(())
}

/// A clustered collection is stored in the order of `_id`. A read then needs one lookup instead of two, and a scan is sequential.
fn create_collection(server: SocketAddr) -> Result<()> {
    let clustered = Document::new().document("key", Document::new().integer("_id", 1)).flag("unique");
    call(server, DATABASE, Document::new().text("create", COLLECTION).document("clusteredIndex", clustered))?;

    // Being sparse, the index has no entries for values without a TTL.
    let index = Document::new().document("key", Document::new().integer(EXPIRES, 1)).text("name", EXPIRES);
    let index = index.integer("expireAfterSeconds", 0).flag("sparse");
    call(server, DATABASE, Document::new().text("createIndexes", COLLECTION).array("indexes", [index]))
}

async fn fill(server: SocketAddr, shape: Shape) -> Result<()> {
    let mut connection: Wire = connect(server).await?;
    let mut random = SmallRng::seed_from_u64(1);
    let batch_keys = BATCH_BYTES / shape.value_bytes;

    for first in (0..shape.keys()).step_by(batch_keys) {
        let numbers = (first..shape.keys()).take(batch_keys);
        let records = numbers.map(|number| wire::record(&key(number), &value(shape, &mut random)));
        connection.command(DATABASE, wire::insert(records)).await?;
    }
    Ok(())
}

fn configuration(options: &Options, members: u16) -> Document {
    let member = |number: u16| {
        let named = Document::new().integer("_id", number.into()).text("host", &address(options, number).to_string());
        named.integer("priority", i32::from(number == 0))
    };
    Document::new().text("_id", REPLICA_SET).integer("version", 1).array("members", (0..members).map(member))
}
