//! The `rondo` binary: the command line, and `rondo server`, which this crate assembles.

mod allocator;
mod checks;
mod log;
mod migration;
mod node;
mod pod;
mod stop;
mod workers;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

// The crate has no code. Without this line, Cargo warns that it is unused.
#[cfg(any(test, feature = "test-libraries"))]
use rondo_features as _;
use rondo_server::{memory, panics};

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

static IS_NODE: AtomicBool = AtomicBool::new(false);

fn main() -> ExitCode {
    // The parser of the command line would touch several huge pages. Other commands run programs, which would inherit the choice.
    if std::env::args_os().nth(1).is_some_and(|command| command == "server") {
        memory::avoid_huge_pages();
        allocator::allow_giving_back_small_pages();
    }
    limit_panic_reports();
    panics::end_unless_contained(end_after_panic);
    rondo_cli::main(env!("VERSION_WITH_COMMIT"), rondo_server::fork, |settings| {
        IS_NODE.store(true, Ordering::Relaxed);
        std::thread::Builder::new().name("memory".into()).spawn(|| memory::watch(allocator::give_back_memory))?;
        let ended = node::run(settings);
        if !log::STDERR.finish() && ended.is_err() {
            // The message of the error would wait for the reader too.
            std::process::exit(1);
        }
        ended
    })
}

/// Ends the process even if the report of a panic waits for a reader of stderr that has stalled.
fn limit_panic_reports() {
    const REPORT_MAX: Duration = Duration::from_secs(10);
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        drop(std::thread::Builder::new().spawn(|| {
            std::thread::sleep(REPORT_MAX);
            end_after_panic()
        }));
        report(panic);
    }));
}

/// A node whose state is unknown is restarted, not repaired. Any other command has failed, and says so with its exit code.
fn end_after_panic() -> ! {
    if IS_NODE.load(Ordering::Relaxed) { std::process::abort() } else { std::process::exit(1) }
}
