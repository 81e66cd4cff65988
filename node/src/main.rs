//! The `rondo` binary: the command line, and `rondo server`, which this crate assembles.

mod log;
mod migration;
mod node;
mod stop;
mod workers;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use rondo_config::memory_bytes;
use rondo_server::{memory, panics};

/// A request makes a few dozen small allocations on one thread, and another thread frees some of them. glibc's
/// allocator spends a tenth of a node's time on that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

static IS_NODE: AtomicBool = AtomicBool::new(false);

fn main() -> ExitCode {
    panics::end_unless_contained(end_after_panic);
    rondo_cli::main(env!("VERSION_WITH_COMMIT"), |settings| {
        IS_NODE.store(true, Ordering::Relaxed);
        let watch = || memory::watch(memory_bytes(), give_back_memory);
        std::thread::Builder::new().name("memory".into()).spawn(watch)?;
        node::run(settings)
    })
}

/// A node whose state is unknown is restarted, not repaired. Any other command has failed, and says so with its exit code.
fn end_after_panic() -> ! {
    if IS_NODE.load(Ordering::Relaxed) { std::process::abort() } else { std::process::exit(1) }
}

/// Returns freed memory to the operating system. mimalloc does so only during later large allocations. An idle node
/// makes none and would keep half of its memory. Returning each page at once would cost a tenth of a PUT.
fn give_back_memory() {
    // SAFETY: `mi_collect` takes no pointer, and may be called from any thread at any time.
    #[allow(unsafe_code, reason = "mimalloc has no safe function for this")]
    unsafe {
        libmimalloc_sys::mi_collect(true);
    }
}
