//! The `rondo` binary.
//!
//! `main` prepares the process and calls `rondo_cli`, which parses the command line and runs every command except
//! `rondo server`. For that command it calls back into this crate, which assembles a node from the other crates.
//!
//! Start reading at `node.rs`, which starts, runs and stops a node. `workers.rs` has the threads that serve
//! connections, `stop.rs` closes the connections at shutdown, and `pod.rs` has what a node does under Kubernetes.

mod allocator;
mod checks;
mod log;
mod migration;
mod node;
mod pod;
mod stop;
mod workers;

use std::error::Error;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rondo_config::Settings;
// `rondo_features` has no code. Without this line, Cargo warns that it is unused.
#[cfg(any(test, feature = "test-libraries"))]
use rondo_features as _;
use rondo_server::{memory, panics};

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

/// Whether this process runs `rondo server`, rather than another command.
static IS_NODE: AtomicBool = AtomicBool::new(false);

fn main() -> ExitCode {
    // Huge pages waste a small node's memory. A node turns them off before it parses the command line, because the
    // parser would already touch several. Other commands leave them on: they run programs, which would inherit that.
    if std::env::args_os().nth(1).is_some_and(|command| command == "server") {
        memory::avoid_huge_pages();
        allocator::allow_giving_back_small_pages();
    }

    limit_panic_reports();
    // A panic ends the process, unless it happens in code that is marked as contained, such as an HTTP handler.
    panics::end_unless_contained(end_after_panic);

    // The command line needs two functions from the server's side: `run_server`, and `fork`, which assigns the data
    // directory of a stopped node to a new cluster.
    rondo_cli::main(env!("VERSION_WITH_COMMIT"), rondo_server::fork, run_server)
}

/// Runs `rondo server` until the node has stopped.
fn run_server(settings: Settings) -> Result<(), Box<dyn Error>> {
    IS_NODE.store(true, Ordering::Relaxed);
    // This thread monitors the process's memory, and has the allocator return freed memory to the operating system.
    std::thread::Builder::new().name("memory".into()).spawn(|| memory::watch(allocator::give_back_memory))?;

    let result = node::run(settings);

    let is_log_flushed = log::STDERR.finish();
    if !is_log_flushed && result.is_err() {
        // The reader of stderr has stalled, so the caller would block when it prints the error.
        std::process::exit(1);
    }
    result
}

/// Makes a panic end the process even if its report blocks, which happens when the reader of stderr has stalled.
fn limit_panic_reports() {
    const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let watchdog = || {
            std::thread::sleep(REPORT_TIMEOUT);
            end_after_panic()
        };
        drop(std::thread::Builder::new().spawn(watchdog));

        report(panic);
    }));
}

/// Ends the process. After a panic a node's state is unknown, so the node aborts in order to be restarted. Any other
/// command has simply failed, and says so with its exit code.
fn end_after_panic() -> ! {
    if IS_NODE.load(Ordering::Relaxed) { std::process::abort() } else { std::process::exit(1) }
}
