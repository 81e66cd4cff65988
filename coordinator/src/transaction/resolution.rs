//! What a request or a sweeper does about the intent of another transaction (N4 to N6), and how long it waits for its coordinator.

use std::time::Duration;

use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, Intent, IntentAnswer, IntentId, Lock, Role, Serial};

use super::{Call, Reply};
use crate::Now;
use crate::answer::Failure;
use crate::register::RegisterAnswer;

/// An intent that must be resolved before a reply can go to a client.
#[derive(Clone, Debug)]
pub struct Obstacle {
    /// The intent.
    pub lock: Lock,
    /// Whether the reply stands if the transaction turns out to be undecided. Otherwise the request must wait for it.
    pub may_pass: bool,
}

/// Finds the obstacles in the successive replies to one request.
#[derive(Clone, Debug, Default)]
pub struct Obstacles {
    /// The first intent that a read has met.
    first: Option<Serial>,
}

impl Obstacles {
    /// The obstacle in the next reply. `now_us` returns the time in µs since 1970.
    #[inline]
    pub fn find(&mut self, reply: &Reply, now_us: impl FnOnce() -> u64) -> Option<Obstacle> {
        match reply {
            Err(Failure::Locked(lock)) => Some(Obstacle { lock: Lock::clone(lock), may_pass: false }),
            Ok(RegisterAnswer::Read(read)) => {
                let intent = read.object.intent().filter(|intent| !intent.is_committed())?;
                let expires_us = read.object.register()?.metadata.expires_us;
                let may_pass = self.evaluate(intent, expires_us != 0 && expires_us <= now_us())?;
                Some(Obstacle { lock: intent.lock.clone(), may_pass })
            }
            _ => None,
        }
    }

    /// Whether a read may pass this intent if it is undecided. `None` if the read need not care about it.
    fn evaluate(&mut self, intent: &Intent, has_expired: bool) -> Option<bool> {
        let is_newer = *self.first.get_or_insert(intent.lock.serial) != intent.lock.serial;
        if has_expired {
            // The transaction may have judged the value while it lived. It must not commit after a client was told that it is gone.
            return Some(false);
        }
        if is_newer {
            // The key had this value when the intent was laid, and the read had begun by then.
            return None;
        }
        if !intent.writes() || mutant("reads pass intents") {
            return None;
        }
        if intent.blocks_reads && !mutant("reads pass validated checks") {
            // Another client may have changed a checked key since, and so have come after this transaction (N12).
            return Some(false);
        }
        // An undecided primary itself shows that the old value counts.
        matches!(intent.lock.role, Role::Secondary(_)).then_some(true)
    }
}

/// What to do about a primary that is undecided. An abort is always safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// Leave it to its coordinator.
    Patient,
    /// Abort it if it is overdue, or has to yield (N13).
    AbortingBelow {
        /// The time before which it must not have been laid, in µs since 1970.
        laid_us: u64,
        /// The lowest [attempt number](Intent::attempt) that is spared.
        attempt: u64,
    },
    /// Abort it.
    Aborting,
}

/// How far a [`Resolution`] has come.
#[derive(Clone, Debug)]
pub enum Progress {
    /// Make these calls, all at once and without regard to other intents. Their replies go to [`Resolution::on_replies`].
    Ask(Vec<Call>),
    /// The transaction had not committed when its primary was asked.
    Undecided,
    /// The key no longer has the intent as it was met.
    Resolved,
    /// A call has failed, so the intent may still be there.
    Failed,
}

/// The state machine that resolves one intent.
#[derive(Clone, Debug)]
pub struct Resolution {
    id: IntentId,
    manner: Manner,
    phase: Phase,
    has_aborted: bool,
}

/// What the calls under way are for.
#[derive(Clone, Debug)]
enum Phase {
    /// The intent is a secondary of this primary.
    AbortingPrimary(IntentId),
    /// The intent is this primary, or a secondary of it.
    ReadingPrimary(IntentId),
    /// The intent is the primary.
    Aborting,
    ApplyingSecondaries,
    /// The intent is applied or removed.
    Ending,
}

impl Resolution {
    /// Begins to resolve the intent that was met at this key.
    pub fn start(key: &Key, lock: &Lock, manner: Manner) -> (Self, Progress) {
        let id = IntentId { key: key.clone(), serial: lock.serial };
        let (phase, progress) = match (&lock.role, manner) {
            (Role::Undecided, Manner::Patient) => (Phase::Ending, Progress::Undecided),
            (Role::Undecided, Manner::AbortingBelow { .. }) => (Phase::ReadingPrimary(id.clone()), read(&id)),
            (Role::Undecided, Manner::Aborting) => (Phase::Aborting, take(&id, Action::Abort)),
            (Role::Committed(secondaries), _) if secondaries.is_empty() => (Phase::Ending, take(&id, Action::Remove)),
            (Role::Committed(secondaries), _) => {
                let calls = secondaries.iter().map(|secondary| Call::step(secondary, 0, Action::Apply));
                (Phase::ApplyingSecondaries, Progress::Ask(calls.collect()))
            }
            (Role::Secondary(_), _) if mutant("drops without asking") => (Phase::Ending, take(&id, Action::Remove)),
            (Role::Secondary(primary), Manner::Patient | Manner::AbortingBelow { .. }) => {
                (Phase::ReadingPrimary(primary.clone()), read(primary))
            }
            (Role::Secondary(primary), Manner::Aborting) => {
                (Phase::AbortingPrimary(primary.clone()), take(primary, Action::Abort))
            }
        };
        (Self { id, manner, phase, has_aborted: false }, progress)
    }

    /// Handles the replies to the last calls.
    pub fn on_replies(&mut self, replies: &[Reply]) -> Progress {
        let Some(Ok(answer)) = replies.first().filter(|_| replies.iter().all(Result::is_ok)) else {
            return Progress::Failed;
        };
        let is_removed = matches!(answer, RegisterAnswer::Intent(IntentAnswer::Removed));
        if is_removed && matches!(self.phase, Phase::Aborting | Phase::AbortingPrimary(_)) {
            reached("primaries aborted");
            self.has_aborted = true;
        }
        match std::mem::replace(&mut self.phase, Phase::Ending) {
            Phase::AbortingPrimary(_) if is_removed => take(&self.id, Action::Remove),
            Phase::AbortingPrimary(primary) => {
                self.phase = Phase::ReadingPrimary(primary.clone());
                read(&primary)
            }
            Phase::ReadingPrimary(primary) => self.follow(&primary, answer),
            Phase::ApplyingSecondaries => take(&self.id, Action::Remove),
            Phase::Aborting | Phase::Ending => Progress::Resolved,
        }
    }

    /// Whether it has aborted a transaction.
    pub fn has_aborted(&self) -> bool {
        self.has_aborted
    }

    /// Gives the intent the fate that the read of its primary shows (N4).
    fn follow(&mut self, primary: &IntentId, answer: &RegisterAnswer) -> Progress {
        let intent = match answer {
            RegisterAnswer::Read(read) => read.object.intent().filter(|intent| intent.lock.serial == primary.serial),
            RegisterAnswer::Intent(IntentAnswer::Gone) => None,
            RegisterAnswer::Intent(_) | RegisterAnswer::Written { .. } => return Progress::Failed,
        };
        let is_primary = *primary == self.id;
        let must_go = match (self.manner, intent) {
            (Manner::AbortingBelow { laid_us, attempt }, Some(it)) => {
                it.receipt.at_us < laid_us || it.attempt < attempt
            }
            _ => false,
        };
        match intent.map(|intent| &intent.lock.role) {
            Some(Role::Undecided) if must_go => {
                self.phase = if is_primary { Phase::Aborting } else { Phase::AbortingPrimary(primary.clone()) };
                take(primary, Action::Abort)
            }
            Some(Role::Undecided) => Progress::Undecided,
            _ if is_primary => Progress::Resolved,
            Some(Role::Committed(secondaries))
                if secondaries.contains(&self.id) || mutant("applies unlisted intents") =>
            {
                take(&self.id, Action::Apply)
            }
            // If the primary was released, the secondary had been applied before (N5), and the removal does nothing.
            Some(Role::Committed(_) | Role::Secondary(_)) | None => take(&self.id, Action::Remove),
        }
    }
}

fn take(id: &IntentId, action: Action) -> Progress {
    Progress::Ask(vec![Call::step(id, 0, action)])
}

fn read(primary: &IntentId) -> Progress {
    Progress::Ask(vec![Call {
        generation: Some(primary.serial.generation),
        ..Call::new(&primary.key, Operation::Read)
    }])
}

/// The timers of a request that waits for the transactions on its key.
///
/// A primary is aborted once it is as old as the patience. Its age counts from when it was laid, so a request that meets many
/// intents of a dead coordinator waits only once. If the clocks understate that age, the time for which it was watched counts.
#[derive(Clone, Debug)]
pub struct Waiter {
    patience: Duration,
    /// See [`Call::precedence`].
    precedence: Option<u64>,
    /// The primary of the last intent that was met, and since when.
    met: Option<(IntentId, Now)>,
    /// The pauses since then.
    pauses: u32,
}

impl Waiter {
    const PAUSE_STEP: Duration = Duration::from_millis(2);
    const PAUSE_MAX: Duration = Duration::from_millis(50);

    /// For how long a primary may be undecided before others abort it. `round_trip` is that to the farthest member, and `pace` the
    /// [pace](crate::pace) of the nodes. If all are slow, transactions must not abort each other for ever.
    pub fn patience(round_trip: Duration, pace: Duration) -> Duration {
        Duration::from_secs(1) + 12 * round_trip + 6 * pace.min(Duration::from_secs(1))
    }

    /// A waiter with this [patience](Self::patience).
    pub fn new(patience: Duration, precedence: Option<u64>) -> Self {
        Self { patience, precedence, met: None, pauses: 0 }
    }

    /// Whether a request that began to wait or to work at this time should no longer rely on other coordinators. One with
    /// precedence never does.
    pub fn is_late(&self, began: Now, now: Now) -> bool {
        self.precedence.is_some() || now.saturating_sub(began) >= self.patience / 20
    }

    /// The manner that aborts a primary which is older than the patience, or over which the request has precedence.
    /// `wall_us` is the time in µs since 1970.
    pub fn by_age(&self, wall_us: u64) -> Manner {
        if mutant("waits anew for each intent") {
            return Manner::Patient;
        }
        let laid_us = wall_us.saturating_sub(self.patience.as_micros() as u64);
        Manner::AbortingBelow { laid_us, attempt: self.precedence.unwrap_or(0) }
    }

    /// How to resolve an intent that was met now. `None`: not yet, because its coordinator is most likely about to do so.
    pub fn meet(&mut self, key: &Key, lock: &Lock, now: Now, wall_us: u64) -> Option<Manner> {
        let primary = match &lock.role {
            Role::Secondary(primary) => primary.clone(),
            Role::Undecided | Role::Committed(_) => IntentId { key: key.clone(), serial: lock.serial },
        };
        if self.met.take_if(|(known, _)| *known != primary).is_some() {
            self.pauses = 0;
        }
        let since = self.met.get_or_insert((primary, now)).1;
        if now.saturating_sub(since) >= self.patience {
            return Some(Manner::Aborting);
        }
        self.is_late(since, now).then(|| self.by_age(wall_us))
    }

    /// The next pause. Pauses grow while one transaction holds the key, and vary so that waiters do not come back together.
    pub fn pause(&mut self, random: u64) -> Duration {
        self.pauses += 1;
        let longest = (Self::PAUSE_STEP * self.pauses).min(Self::PAUSE_MAX);
        longest * (1 + random % 1_024) as u32 / 1_024
    }
}
