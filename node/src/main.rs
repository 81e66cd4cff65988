//! The `rondo` binary: the command line, and `rondo server`, which this crate assembles.

mod log;
mod node;
mod stop;
mod workers;

use std::process::ExitCode;

use rondo_config::memory_bytes;
use rondo_server::memory;

/// A request makes a few dozen small allocations on one thread, and another thread frees some of them. glibc's
/// allocator spends a tenth of a node's time on that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    abort_on_panic();
    rondo_cli::main(env!("VERSION_WITH_COMMIT"), |settings| {
        let watch = || memory::watch(memory_bytes(), give_back_memory);
        std::thread::Builder::new().name("memory".into()).spawn(watch)?;
        node::run(settings)
    })
}

/// A panic would leave locks and data structures in an unknown state. A process that panicked is restarted, not repaired.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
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
