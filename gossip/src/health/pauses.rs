//! Measures *pauses*: the times at which this process did not run, because it was stopped, short of CPU or swapped out,
//! or because its clock jumped.
//!
//! After a pause, every peer seems silent and every sync seems slow. Gossip and the health monitor subtract the pauses,
//! so that they blame neither. Retries need them too, because a request may have waited in a socket during a pause.
//!
//! Say the process expects to call `note_running` every 100 ms, and does so at 100, 220 and 1,320 ms. The pauses are 20
//! and 1,000 ms. At 1,320 ms:
//!
//! - `running_time` is 300 ms, because it leaves out all pauses.
//! - `total` is 1,000 ms, because it counts only the *long* pauses, of at least 35 ms (`PAUSE_MIN`).
//! - `recent` is 1,000 ms, and falls again within about 400 ms.
//!
//! `now`, `ran_at` and `moments` are instants on the monotonic clock. The other `Duration`s are lengths of time.

use std::collections::VecDeque;
use std::time::Duration;

use super::limits::{PAUSE_MIN, TRANSIT_SECONDS};
use super::pace::RecentTimes;

const SECOND: Duration = Duration::from_secs(1);

/// Measures pauses from the gaps between the calls of [`note_running`](Self::note_running). Whatever exceeds the
/// expected interval is a pause, so each pause is underestimated by up to that interval.
///
/// After a pause, another thread may read these values before `note_running` is called again. So every reading includes
/// the pause that has not been noted yet.
#[derive(Clone, Debug)]
pub struct Pauses {
    /// The longest gap between two calls that is no pause.
    interval: Duration,
    /// When the process was last known to run.
    ran_at: Option<Duration>,
    /// The sum of all pauses.
    all_pauses: Duration,
    /// The sum of the pauses that are longer than is normal on a busy machine.
    long_pauses: Duration,
    /// The lengths of the latest pauses.
    recent: RecentTimes,
    /// The last 11 instants at which the process has run, at least a second apart, the oldest first. They span about
    /// 10 s (`TRANSIT_SECONDS`). A pause adds none, so after a pause of 60 s they span about 70 s.
    moments: VecDeque<Duration>,
}

impl Pauses {
    /// `interval` is the longest time between two calls of [`note_running`](Self::note_running) in a process that is
    /// not paused.
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            ran_at: None,
            all_pauses: Duration::ZERO,
            long_pauses: Duration::ZERO,
            recent: RecentTimes::default(),
            moments: VecDeque::new(),
        }
    }

    /// Notes that the process runs. Returns the pause since the last call.
    pub fn note_running(&mut self, now: Duration) -> Duration {
        let pause = self.unnoted_pause(now);

        // `total` is `long_pauses` plus this pause, if it is long.
        self.long_pauses = self.total(now);
        self.all_pauses += pause;
        self.recent.note(pause, now);

        self.ran_at = self.ran_at.max(Some(now));
        self.note_moment(now);
        pause
    }

    /// Remembers at most one moment a second, for [`longest_transit`](Self::longest_transit).
    fn note_moment(&mut self, now: Duration) {
        if self.moments.back().is_some_and(|&last| now < last + SECOND) {
            return;
        }

        // It takes `TRANSIT_SECONDS + 1` moments to span `TRANSIT_SECONDS` seconds.
        if self.moments.len() > TRANSIT_SECONDS {
            self.moments.pop_front();
        }
        self.moments.push_back(now);
    }

    /// The time on a clock that stands still during pauses, and never goes back. Gossip uses it, so that a pause of
    /// this node does not count as silence of the others (G9).
    pub fn running_time(&self, now: Duration) -> Duration {
        let latest = now.max(self.ran_at.unwrap_or_default());
        latest - self.all_pauses - self.unnoted_pause(now)
    }

    /// For how long the process has recently been kept from running: the longest pause of about the last 400 ms, or one
    /// that has recurred in the last three seconds. Even work that needs no disk may take this long here.
    pub fn recent(&self, now: Duration) -> Duration {
        let noted = self.recent.at(now).unwrap_or_default();
        self.unnoted_pause(now).max(noted)
    }

    /// The sum of the long pauses since the start. Shorter ones are normal on a busy machine, and are left out.
    pub fn total(&self, now: Duration) -> Duration {
        let pause = self.unnoted_pause(now);
        if pause >= PAUSE_MIN { self.long_pauses + pause } else { self.long_pauses }
    }

    /// The longest time that a client's request which arrives now may have been on its way: ten seconds in which the
    /// process has run, plus the pauses among them. During a pause, requests wait in the sockets for any length of
    /// time.
    ///
    /// The age of a retry must include this time (V15). Otherwise:
    ///
    /// 1. A client's write is stored, but the response is lost. The client retries, and says how old its first attempt
    ///    is.
    /// 2. The retry waits in a socket during a long pause. Meanwhile the key forgets the *receipt* of the first
    ///    attempt, by which it would recognise the retry.
    /// 3. By its stated age, the first attempt seems too recent for its receipt to have been forgotten. The node finds
    ///    no receipt, and carries out the write again.
    pub fn longest_transit(&self, now: Duration) -> Duration {
        let transit_min = SECOND * TRANSIT_SECONDS as u32;
        match self.moments.front() {
            Some(&oldest) => now.saturating_sub(oldest).max(transit_min),
            None => transit_min,
        }
    }

    /// The pause since the last call of [`note_running`](Self::note_running).
    fn unnoted_pause(&self, now: Duration) -> Duration {
        match self.ran_at {
            Some(ran_at) => now.saturating_sub(ran_at + self.interval),
            None => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_pause_is_no_running_time() {
        let mut pauses = Pauses::new(ms(200));
        pauses.note_running(ms(1_000));
        assert_eq!(pauses.running_time(ms(9_000)), ms(1_200));
        // The clock goes back in the third row.
        for (now, pause, running_time) in
            [(1_100, 0, 1_100), (4_100, 2_800, 1_300), (4_000, 0, 1_300), (4_200, 0, 1_400)]
        {
            assert_eq!(pauses.note_running(ms(now)), ms(pause), "at {now}");
            assert_eq!(pauses.running_time(ms(now)), ms(running_time), "at {now}");
        }
    }

    #[test]
    fn a_long_pause_counts_once_and_even_before_it_is_noted() {
        let mut pauses = Pauses::new(ms(50));
        for (now, recent, total) in [(0, 0, 0), (50, 0, 0), (134, 34, 0), (484, 300, 300), (534, 300, 300)] {
            assert_eq!((pauses.recent(ms(now)), pauses.total(ms(now))), (ms(recent), ms(total)), "before {now}");
            pauses.note_running(ms(now));
            assert_eq!((pauses.recent(ms(now)), pauses.total(ms(now))), (ms(recent), ms(total)), "after {now}");
        }
    }

    #[test]
    fn a_request_may_have_waited_through_the_recent_pauses() {
        // The seconds in which the process runs, a later second, and the longest transit then.
        let rows = [
            (0..=0, 0, 10),
            (0..=100, 100, 10),
            (100..=100, 160, 70),
            (160..=162, 162, 69),
            (200..=201, 201, 106),
            (201..=210, 210, 10),
        ];
        let mut pauses = Pauses::new(ms(250));
        for (running, at, longest) in rows {
            for tick in 4 * running.start()..=4 * running.end() {
                pauses.note_running(SECOND * tick / 4);
            }
            assert_eq!(pauses.longest_transit(SECOND * at).as_secs(), longest, "at {at}");
        }
    }
}
