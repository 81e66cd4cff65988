//! Decides whether a panic ends the process, or only the work that has panicked.
//!
//! A panic can leave shared state half changed, so by default it ends the process before anything unwinds. Work that only
//! reads a request, renders a response or writes a backup runs [`contained`]: its panic is logged and becomes an error.
//! When such work calls a state machine or the store, it marks that call as `vital`, and a panic there ends the process
//! again.
//!
//! The panic hook reads a thread-local flag. Many tasks share a thread, so the flag is set and restored around each
//! poll of a future. A new task or thread does not inherit the flag.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use pin_project_lite::pin_project;

/// Longest message that is logged, in characters. It may quote the input.
const MESSAGE_CHARS_MAX: usize = 500;

static CONTAINED_TOTAL: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
    /// The location and message of the panic that is unwinding. The hook does not log them, because the thread may hold
    /// the log's lock.
    static MESSAGE: Cell<String> = const { Cell::new(String::new()) };
}

/// The work has ended with a panic, which was logged and counted. A part of the work may be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an internal error occurred; see this node's log for the cause")]
pub struct Panicked;

/// Installs the panic hook. From now on, a panic that is not contained is reported, and `end` ends the process.
pub fn end_unless_contained(end: fn() -> !) {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !IS_CONTAINED.get() {
            report(panic);
            end();
        }
        MESSAGE.set(panic.to_string().chars().take(MESSAGE_CHARS_MAX).collect());
    }));
}

/// The number of contained panics in this process.
pub fn contained_total() -> u64 {
    CONTAINED_TOTAL.load(Ordering::Relaxed)
}

/// Turns a panic of the work into an error. `name` stands for the work in the log, such as the id of a request.
pub fn contained<F: Future>(name: &str, work: F) -> impl Future<Output = Result<F::Output, Panicked>> {
    Contained { name, work }
}

/// [`contained`] for work that does not wait.
pub(crate) fn contained_call<T>(name: &str, work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let was_contained = IS_CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(was_contained);

    let Ok(value) = result else {
        CONTAINED_TOTAL.fetch_add(1, Ordering::Relaxed);
        tracing::error!(
            work = name,
            cause = MESSAGE.take(),
            "an internal error ended this task; the node keeps running"
        );
        return Err(Panicked);
    };
    Ok(value)
}

/// Lets a panic of the work end the process, even if its caller is contained.
pub(crate) fn vital<F: Future>(work: F) -> impl Future<Output = F::Output> {
    Vital { work }
}

/// [`vital`] for work that does not wait.
pub(crate) fn vital_call<T>(work: impl FnOnce() -> T) -> T {
    let was_contained = IS_CONTAINED.replace(false);
    let result = work();
    IS_CONTAINED.set(was_contained);
    result
}

/// A panic on its way from one thread to another.
pub(crate) struct Unwinding {
    payload: Box<dyn Any + Send>,
    message: String,
}

impl Unwinding {
    /// Continues the panic on the current thread.
    pub(crate) fn resume(self) -> ! {
        MESSAGE.set(self.message);
        resume_unwind(self.payload)
    }
}

/// Wraps work that will run on another thread, so that it is contained there if the caller is contained here. The
/// caller must [resume](Unwinding::resume) a panic that the wrapper returns.
pub(crate) fn for_another_thread<T, W: FnOnce() -> T>(work: W) -> impl FnOnce() -> Result<T, Unwinding> + use<T, W> {
    let is_contained = IS_CONTAINED.get();

    move || {
        let was_contained = IS_CONTAINED.replace(is_contained);
        let result = catch_unwind(AssertUnwindSafe(work));
        IS_CONTAINED.set(was_contained);

        result.map_err(|payload| Unwinding { payload, message: MESSAGE.take() })
    }
}

// These futures are written by hand, because an `async fn` would take twice the memory of the work that it wraps.
pin_project! {
    struct Contained<'a, F> { name: &'a str, #[pin] work: F }
}
pin_project! {
    struct Vital<F> { #[pin] work: F }
}

impl<F: Future> Future for Contained<'_, F> {
    type Output = Result<F::Output, Panicked>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let polled = contained_call(self.name, || self.project().work.poll(cx));
        match polled {
            Ok(Poll::Ready(output)) => Poll::Ready(Ok(output)),
            Ok(Poll::Pending) => Poll::Pending,
            Err(panicked) => Poll::Ready(Err(panicked)),
        }
    }
}

impl<F: Future> Future for Vital<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        vital_call(|| self.project().work.poll(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, exit};

    const CASE: &str = "PANICS_TEST_CASE";

    async fn fail() {
        tokio::task::yield_now().await;
        panic!("on purpose");
    }

    async fn run(case: &str) {
        end_unless_contained(|| exit(42));
        let work = async {
            vital(tokio::task::yield_now()).await;
            match case {
                "vital" => vital(fail()).await,
                "spawned" => drop(rondo_host::spawn(fail()).await),
                "aside" => crate::base::aside::aside(usize::MAX, || panic!("on purpose")).await,
                "vital aside" => vital(crate::base::aside::aside(usize::MAX, || panic!("on purpose"))).await,
                _ => fail().await,
            }
        };
        assert_eq!((contained(case, work).await, contained_total()), (Err(Panicked), 1));
        if case == "afterwards" {
            fail().await;
        }
    }

    /// The hook belongs to the process, so each case runs in one of its own.
    #[tokio::test]
    async fn only_a_contained_panic_is_survived() {
        if let Ok(case) = std::env::var(CASE) {
            return run(&case).await;
        }
        for (case, code) in
            [("contained", 0), ("vital", 42), ("spawned", 42), ("afterwards", 42), ("aside", 0), ("vital aside", 42)]
        {
            let mut test = Command::new(std::env::current_exe().unwrap());
            test.args(["only_a_contained_panic_is_survived", "--nocapture"]).env(CASE, case).env("RUST_BACKTRACE", "0");
            let ended = test.output().unwrap();
            let is_reported = String::from_utf8_lossy(&ended.stderr).contains("on purpose");
            assert_eq!((ended.status.code(), is_reported), (Some(code), code != 0), "{case}");
        }
    }
}
