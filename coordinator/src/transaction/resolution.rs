//! What a request or a sweeper does about the intent of another transaction (N4 to N6), and how long it waits for its coordinator.

use std::time::Duration;

use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, IntentAnswer, IntentId, Lock, Role};

use super::{Call, Reply};
use crate::Now;
use crate::answer::Failure;
use crate::register::RegisterAnswer;

/// The intent that must be resolved before this reply can go to a client.
#[inline]
pub fn obstacle(reply: &Reply) -> Option<&Lock> {
    match reply {
        Err(Failure::Locked(lock)) => Some(&**lock),
        // A home has the value that counts, whether it is decided or not. So has a key that is only checked.
        Ok(RegisterAnswer::Read(read)) => {
            let intent = read.object.intent().filter(|intent| intent.writes() && !mutant("reads pass intents"))?;
            matches!(intent.lock.role, Role::Member(_)).then_some(&intent.lock)
        }
        _ => None,
    }
}

/// The intent beside a value that has expired by now. A read must wait for it, like a write (N6). Its transaction may have judged
/// the value while it lived, and so must not commit after a client has been told that the value is gone.
#[inline]
pub fn beside_expired_value(reply: &Reply, now_us: impl FnOnce() -> u64) -> Option<&Lock> {
    let Ok(RegisterAnswer::Read(read)) = reply else { return None };
    let intent = read.object.intent().filter(|intent| !intent.is_committed())?;
    let expires_us = read.object.register()?.metadata.expires_us;
    (expires_us != 0 && expires_us <= now_us()).then_some(&intent.lock)
}

/// What to do about a home that is undecided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// Leave it to its coordinator.
    Patient,
    /// Abort it. That is always safe.
    Aborting,
}

/// How far a [`Resolution`] has come.
#[derive(Clone, Debug)]
pub enum Progress {
    /// Make these calls, all at once and without regard to other intents. Their replies go to [`Resolution::on_replies`].
    Ask(Vec<Call>),
    /// The transaction had not committed when its home was asked.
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
    phase: Phase,
    has_aborted: bool,
}

/// What the calls under way are for.
#[derive(Clone, Debug)]
enum Phase {
    /// The intent is a member of this home.
    AbortingHome(IntentId),
    ReadingHome(IntentId),
    /// The intent is the home.
    Aborting,
    ApplyingMembers,
    /// The intent is applied or removed.
    Ending,
}

impl Resolution {
    /// Begins to resolve the intent that was met at this key.
    pub fn start(key: &Key, lock: &Lock, manner: Manner) -> (Self, Progress) {
        let id = IntentId { key: key.clone(), serial: lock.serial };
        let (phase, progress) = match (&lock.role, manner) {
            (Role::Undecided, Manner::Patient) => (Phase::Ending, Progress::Undecided),
            (Role::Undecided, Manner::Aborting) => (Phase::Aborting, take(&id, Action::Abort)),
            (Role::Committed(members), _) if members.is_empty() => (Phase::Ending, take(&id, Action::Remove)),
            (Role::Committed(members), _) => {
                let calls = members.iter().map(|member| Call::step(member, 0, Action::Apply));
                (Phase::ApplyingMembers, Progress::Ask(calls.collect()))
            }
            (Role::Member(_), _) if mutant("drops without asking") => (Phase::Ending, take(&id, Action::Remove)),
            (Role::Member(home), Manner::Patient) => (Phase::ReadingHome(home.clone()), read(home)),
            (Role::Member(home), Manner::Aborting) => (Phase::AbortingHome(home.clone()), take(home, Action::Abort)),
        };
        (Self { id, phase, has_aborted: false }, progress)
    }

    /// Handles the replies to the last calls.
    pub fn on_replies(&mut self, replies: &[Reply]) -> Progress {
        let Some(Ok(answer)) = replies.first().filter(|_| replies.iter().all(Result::is_ok)) else {
            return Progress::Failed;
        };
        let is_removed = matches!(answer, RegisterAnswer::Intent(IntentAnswer::Removed));
        if is_removed && matches!(self.phase, Phase::Aborting | Phase::AbortingHome(_)) {
            reached("homes aborted");
            self.has_aborted = true;
        }
        match std::mem::replace(&mut self.phase, Phase::Ending) {
            Phase::AbortingHome(_) if is_removed => take(&self.id, Action::Remove),
            Phase::AbortingHome(home) => {
                self.phase = Phase::ReadingHome(home.clone());
                read(&home)
            }
            Phase::ReadingHome(home) => self.follow(&home, answer),
            Phase::ApplyingMembers => take(&self.id, Action::Remove),
            Phase::Aborting | Phase::Ending => Progress::Resolved,
        }
    }

    /// Whether it has aborted a transaction.
    pub fn has_aborted(&self) -> bool {
        self.has_aborted
    }

    /// Gives a member the fate that the read of its home shows (N4).
    fn follow(&self, home: &IntentId, answer: &RegisterAnswer) -> Progress {
        let intent = match answer {
            RegisterAnswer::Read(read) => read.object.intent().filter(|intent| intent.lock.serial == home.serial),
            RegisterAnswer::Intent(IntentAnswer::Gone) => None,
            RegisterAnswer::Intent(_) | RegisterAnswer::Written { .. } => return Progress::Failed,
        };
        match intent.map(|intent| &intent.lock.role) {
            Some(Role::Undecided) => Progress::Undecided,
            Some(Role::Committed(members)) if members.contains(&self.id) || mutant("applies unlisted intents") => {
                take(&self.id, Action::Apply)
            }
            // If the home was released, the member had been applied before (N5), and the removal does nothing.
            Some(Role::Committed(_) | Role::Member(_)) | None => take(&self.id, Action::Remove),
        }
    }
}

fn take(id: &IntentId, action: Action) -> Progress {
    Progress::Ask(vec![Call::step(id, 0, action)])
}

fn read(home: &IntentId) -> Progress {
    Progress::Ask(vec![Call { generation: Some(home.serial.generation), ..Call::new(&home.key, Operation::Read) }])
}

/// The timers of a write that waits for the transactions on its key.
#[derive(Clone, Debug)]
pub struct Waiter {
    patience: Duration,
    /// The home of the last intent that was met, and since when.
    met: Option<(IntentId, Now)>,
}

impl Waiter {
    const PAUSE_MIN: Duration = Duration::from_millis(2);
    const PAUSE_MAX: Duration = Duration::from_millis(50);

    /// For how long a home may be undecided before others abort it. `round_trip` is that to the farthest member, and `pace` the
    /// [pace](crate::pace) of the nodes. If all are slow, transactions must not abort each other for ever.
    pub fn patience(round_trip: Duration, pace: Duration) -> Duration {
        Duration::from_secs(1) + 12 * round_trip + 6 * pace.min(Duration::from_secs(1))
    }

    /// A waiter with this [patience](Self::patience).
    pub fn new(patience: Duration) -> Self {
        Self { patience, met: None }
    }

    /// How to resolve an intent that was met now. `None`: not yet, because its coordinator is most likely about to do so.
    pub fn meet(&mut self, key: &Key, lock: &Lock, now: Now) -> Option<Manner> {
        let home = match &lock.role {
            Role::Member(home) => home.clone(),
            Role::Undecided | Role::Committed(_) => IntentId { key: key.clone(), serial: lock.serial },
        };
        self.met.take_if(|(known, _)| *known != home);
        let waited = now.saturating_sub(self.met.get_or_insert((home, now)).1);
        match waited {
            _ if waited >= self.patience => Some(Manner::Aborting),
            _ if waited >= self.patience / 20 => Some(Manner::Patient),
            _ => None,
        }
    }

    /// The pause after this many earlier ones. They grow, and vary so that waiters do not come back together.
    pub fn pause(earlier: u32, random: u64) -> Duration {
        let longest = (Self::PAUSE_MIN * (2 + earlier)).min(Self::PAUSE_MAX);
        Self::PAUSE_MIN + (longest - Self::PAUSE_MIN) * (random % 1_024) as u32 / 1_024
    }
}
