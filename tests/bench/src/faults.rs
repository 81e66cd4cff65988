//! Measures what clients see while one node is sick, and does the same to the leader of etcd.

mod chart;
mod fault;
mod http;
mod library;
mod options;
mod python;
mod report;
mod schedule;
mod servers;
mod workload;

use std::sync::Arc;
use std::time::Instant;

use tokio::runtime::{Builder, Runtime};

use crate::{Result, Sizes};
use fault::Fault;
use http::Balancer;
use options::Options;
use python::Python;
use schedule::{Sample, Schedule, Series};
use servers::{Servers, System};
use workload::Kind;

/// What one fault did to the clients of one system.
struct Trial {
    system: System,
    fault: Fault,
    clients: Vec<Series>,
    /// Further findings, as a sentence.
    note: Option<String>,
}

impl Trial {
    fn samples(&self) -> impl Iterator<Item = &Sample> {
        self.clients.iter().flat_map(|series| &series.samples)
    }
}

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let options = Options::from_environment(sizes)?;
    // One thread sends all requests, so that the main thread is free to inject the fault on time.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let versions = options.systems.iter().map(|system| system.version()).collect::<Result<Vec<_>>>()?;
    let mut sections = vec![versions.join(", ")];
    for &nodes in &options.nodes {
        let mut trials = Vec::new();
        for &system in &options.systems {
            trials.extend(measure(&runtime, &options, || Servers::start(sizes, system, nodes))?);
        }
        let path = options.charts.join(format!("faults-{nodes}.svg"));
        std::fs::write(&path, chart::draw(nodes, &options, &trials))?;
        sections.push(format!("## {nodes} nodes\n\n{}\n\nChart: {}", report::write(&options, &trials), path.display()));
    }
    Ok(sections.join("\n\n"))
}

/// Injects one fault after the other.
fn measure(runtime: &Runtime, options: &Options, start: impl Fn() -> Result<Servers>) -> Result<Vec<Trial>> {
    let mut trials = Vec::new();
    let mut reusable = None;
    for &fault in &options.faults {
        let mut servers = reusable.take().map_or_else(&start, Ok)?;
        servers.settle()?;
        let trial = match (fault.obstacle(&servers), servers.system) {
            (Some(reason), system) => {
                Trial { system, fault, clients: Vec::new(), note: Some(format!("not injected, because {reason}.")) }
            }
            (None, System::Rondo) => try_rondo(runtime, options, &mut servers, fault)?,
            (None, System::Etcd) => try_etcd(runtime, &mut servers, fault, options.schedule)?,
        };
        eprintln!("{} nodes, {}", servers.clients.len(), report::progress(&trial));
        trials.push(trial);
        // Rondo needs a new cluster: the next fault would hurt less on a node that the others have learnt to do without.
        // In etcd, it hits whichever member leads by then.
        reusable = (servers.system == System::Etcd).then_some(servers);
    }
    Ok(trials)
}

fn try_rondo(runtime: &Runtime, options: &Options, servers: &mut Servers, fault: Fault) -> Result<Trial> {
    let schedule = options.schedule;
    let endpoints = servers.endpoints();
    let balancer = Balancer::new(&servers.clients);
    runtime.block_on(workload::preload(&endpoints))?;
    let mut python = Python::start(options, &endpoints, schedule)?;
    let (plain, library) = runtime.block_on(async {
        tokio::try_join!(
            workload::Plain::prepare(balancer.clone(), schedule),
            library::Library::prepare(&endpoints, schedule)
        )
    })?;
    python.until_prepared()?;
    let messages_before = servers.messages()?;

    let start = Instant::now();
    python.begin()?;
    let plain = runtime.spawn(schedule.run(start, Arc::new(plain)));
    let library = runtime.spawn(schedule.run(start, Arc::new(library)));
    fault.inject(servers, &balancer, schedule.fault)?;
    let clients = vec![runtime.block_on(plain)??, runtime.block_on(library)??, python.finish()?];

    let mut note = servers.revive()?;
    if fault == Fault::None {
        let requests = f64::from(schedule.ticks()) * (clients.len() * Kind::ALL.len()) as f64;
        let messages = servers.messages()?;
        let operations = (messages.operations - messages_before.operations) / requests;
        let batches = (messages.batches - messages_before.batches) / requests;
        note.get_or_insert(format!("{operations:.3} messages between nodes per request, in {batches:.3} batches."));
    }
    Ok(Trial { system: System::Rondo, fault, clients, note })
}

fn try_etcd(runtime: &Runtime, servers: &mut Servers, fault: Fault, schedule: Schedule) -> Result<Trial> {
    let balancer = Balancer::new(&servers.clients);
    let client = runtime.spawn(schedule.run(Instant::now(), Arc::new(workload::Etcd(balancer.clone()))));
    fault.inject(servers, &balancer, schedule.fault)?;
    let clients = vec![runtime.block_on(client)??];
    Ok(Trial { system: System::Etcd, fault, clients, note: servers.revive()? })
}
