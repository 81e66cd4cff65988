//! Waiting for a condition. Tests sleep only in this file.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Time between the first attempts. It grows to five times as much.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Repeats `attempt` until it succeeds, and returns its result. Panics with `what` and the last error after `within`.
#[track_caller]
pub fn eventually<T>(within: Duration, what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(why) if began.elapsed() >= within => panic!("timed out waiting for {what} ({within:?}): {why}"),
            Err(_) => std::thread::sleep((began.elapsed() / 20).clamp(CHECK_INTERVAL, 5 * CHECK_INTERVAL)),
        }
    }
}

/// For [`eventually`]: returns `Err` with a description if the condition is false.
pub fn holds(condition: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(otherwise()) }
}

/// Waits for time to pass. Only for tests in which no condition shows that enough has passed. `why` is printed.
pub fn for_a_while(time: Duration, why: &str) {
    eprintln!("waiting {time:?}: {why}");
    std::thread::sleep(time);
}

/// Yields `steps` numbers, one every `every`. For work that must take time, such as sending a body slowly.
pub fn ticks(steps: usize, every: Duration) -> impl Iterator<Item = usize> {
    (0..steps).inspect(move |_| std::thread::sleep(every))
}

/// Numbers the turns of a background client until `stop` is set. A turn takes at least 20 ms, so that the tests beside it
/// get their share of the machine. `RONDO_FULL_LOAD=1` removes the pauses.
pub fn turns(stop: &AtomicBool) -> impl Iterator<Item = usize> {
    let least = Duration::from_millis(if std::env::var_os("RONDO_FULL_LOAD").is_some() { 0 } else { 20 });
    let mut next = Instant::now();
    (0..).take_while(move |_| {
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        next = Instant::now() + least;
        !stop.load(Ordering::Relaxed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_tries_until_it_succeeds() {
        let mut tries = 0;
        let got = eventually(Duration::from_secs(10), "three tries", || {
            tries += 1;
            holds(tries == 3, || format!("{tries}")).map(|()| tries)
        });
        assert_eq!(got, 3);
    }

    #[test]
    #[should_panic(expected = "timed out waiting for the impossible (1ms): no")]
    fn it_gives_up_with_the_last_reason() {
        eventually(Duration::from_millis(1), "the impossible", || Err::<(), _>("no".into()));
    }
}
