//! What a request does when it meets the intent of another transaction on its key (N4 to N6).
//!
//! A transaction *lays* an intent on each key that it writes. The intent holds the new value beside the old one, and
//! locks the key. One intent, the *primary*, records whether the transaction has committed. The others, the
//! *secondaries*, point to it. The transaction's coordinator may crash, so any request can *resolve* an intent that is
//! in its way. Say a PUT finds a secondary on key b, and reads its primary on key a:
//!
//! ```text
//! the primary on a is          the PUT
//! committed, and lists b       applies the intent: b gets the transaction's value
//! gone, or does not list b     removes the intent: b keeps its old value
//! undecided                    waits, and asks again
//! undecided for too long       aborts the transaction by removing the primary, and then removes the intent
//! ```
//!
//! Each node's sweeper does the same for intents that no request meets. The driver, which does the I/O, runs this loop
//! for a request:
//!
//! 1. It makes the request. [`Obstacles`] tells whether the reply shows an intent that must be resolved.
//! 2. [`IntentWaiter`] decides whether to leave the intent to its coordinator for now, and otherwise gives an
//!    `AbortPolicy`.
//! 3. [`Resolution`] makes the calls that resolve the intent under that policy.
//! 4. The driver repeats the request, after a pause if the intent is still there.
//!
//! A *call* is a request on a single key, such as the read of a primary. The driver makes it, and returns its `Reply`.

use std::time::Duration;

use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, Intent, IntentAnswer, IntentId, IntentSerial, Lock, Role};

use super::{RegisterCall, Reply};
use crate::Now;
use crate::answer::Failure;
use crate::register::RegisterAnswer;

/// An intent that must be resolved before a reply can go to a client.
#[derive(Clone, Debug)]
pub struct BlockingIntent {
    /// The intent's `serial`, which tells it from all other intents of the key, and its `role`: an undecided primary, a
    /// committed primary with the list of its secondaries, or a secondary with the id of its primary.
    pub lock: Lock,
    /// Whether the reply, which has the key's old value, may go to the client if the primary turns out to be undecided.
    /// If false, the request must wait until the transaction is decided.
    pub may_pass: bool,
}

/// Finds the blocking intents in the replies to one request. The request is repeated after each resolution, so it can
/// meet several intents in turn.
#[derive(Clone, Debug, Default)]
pub struct Obstacles {
    /// The first intent that a read has met.
    first: Option<IntentSerial>,
}

/// What a read does about an intent on its key.
enum ReadRule {
    /// The value that was read is valid, whatever becomes of the intent.
    Ignore,
    /// The transaction may have committed without having applied this secondary yet. So the value is valid only if the
    /// primary is still undecided.
    AskPrimary,
    /// The read must wait until the transaction is decided.
    Wait,
}

impl Obstacles {
    /// The blocking intent in the next reply, if there is one. `now_us` returns the time in µs since 1970.
    ///
    /// A write that meets an intent fails as `Locked`. A read succeeds, and returns the intent beside the old value.
    #[inline]
    pub fn find(&mut self, reply: &Reply, now_us: impl FnOnce() -> u64) -> Option<BlockingIntent> {
        let read = match reply {
            Ok(RegisterAnswer::Read(read)) => read,
            Err(Failure::Locked(lock)) => return Some(BlockingIntent { lock: Lock::clone(lock), may_pass: false }),
            _ => return None,
        };

        // A committed primary is no obstacle: the commit has already given its key the new value.
        let intent = read.object.intent()?;
        if intent.is_committed() {
            return None;
        }

        let expires_us = read.object.register()?.metadata.expires_us;
        let has_expired = expires_us != 0 && expires_us <= now_us();

        match self.rule_for(intent, has_expired) {
            ReadRule::Ignore => None,
            ReadRule::AskPrimary => Some(BlockingIntent { lock: intent.lock.clone(), may_pass: true }),
            ReadRule::Wait => Some(BlockingIntent { lock: intent.lock.clone(), may_pass: false }),
        }
    }

    /// `has_expired` is about the key's current value, which the intent would replace.
    fn rule_for(&mut self, intent: &Intent, has_expired: bool) -> ReadRule {
        let first = *self.first.get_or_insert(intent.lock.serial);

        // Rare: the value has expired. The transaction may have checked that the value exists, just before the expiry.
        // If this read told its client that the value is gone, and the transaction then committed, no order of the two
        // would explain both results.
        if has_expired {
            return ReadRule::Wait;
        }

        // The read has already resolved one intent, and was repeated. This is another one, so it was laid after the
        // read began. The value beside it was current when it was laid, which is during the read, and so is a valid
        // result.
        if intent.lock.serial != first {
            return ReadRule::Ignore;
        }

        // The intent only locks the key, and will not change its value.
        if !intent.writes() {
            return ReadRule::Ignore;
        }
        // Each `mutant` is a deliberate defect, which only the simulator can turn on.
        if mutant("reads pass intents") {
            return ReadRule::Ignore;
        }

        // Rare: `blocks_reads` is set if the transaction also checks conditions on keys that it does not lock. It
        // counts as happening when it reads those keys to validate them, which is before its commit (N12). If reads
        // ignored such an intent:
        //
        // 1. The transaction validates key A, and has an undecided intent on key B.
        // 2. A client changes A, and so is ordered after the transaction.
        // 3. That client reads the old value of B, as if it came before the transaction.
        let ignores_checks = mutant("reads pass validated checks");
        if intent.blocks_reads && !ignores_checks {
            return ReadRule::Wait;
        }

        match intent.lock.role {
            Role::Secondary(_) => ReadRule::AskPrimary,
            // The intent is the undecided primary itself, which shows that the old value still counts. `find` has
            // already dealt with a committed one.
            Role::Undecided | Role::Committed(_) => ReadRule::Ignore,
        }
    }
}

/// What to do about a primary that is undecided. An abort is always safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortPolicy {
    /// Leave it to its coordinator.
    Patient,
    /// Abort it if it is overdue, or if it has a lower rank than a transaction with precedence (N13).
    ///
    /// A transaction with many keys would never find them all free. So it can get *precedence*, and then aborts
    /// undecided transactions of a lower *rank* without waiting. The rank is higher for a transaction that was aborted
    /// before, and otherwise for one with more keys.
    AbortingBelow {
        /// A primary that was laid before this time is overdue. In µs since 1970.
        laid_us: u64,
        /// Despite its name, the rank of the request's own transaction. A primary with a lower one is aborted whatever
        /// its age. 0 if the request has no precedence, so that no rank is lower.
        attempt: u64,
    },
    /// Abort it.
    Aborting,
}

/// How far a [`Resolution`] has come.
#[derive(Clone, Debug)]
pub enum Progress {
    /// Make these calls, all at once and without regard to other intents. Their replies go to
    /// [`Resolution::on_replies`].
    Ask(Vec<RegisterCall>),
    /// The transaction is undecided, and the policy does not allow an abort. A read with `may_pass` can return its
    /// value, and any other request must wait.
    Undecided,
    /// The intent was applied, removed or committed, so the request can try again.
    Resolved,
    /// A call has failed, so the intent may still be there.
    Failed,
}

/// The state machine that resolves one intent.
#[derive(Clone, Debug)]
pub struct Resolution {
    /// The key and the serial of the intent that the request has met. "The intent" below always means this one.
    id: IntentId,
    /// Whether to abort the primary if it is undecided.
    abort_policy: AbortPolicy,
    phase: ResolutionPhase,
    has_aborted: bool,
}

/// What the calls under way are for. The paths are:
///
/// ```text
/// the intent is a      phases
/// secondary            ReadingPrimary, [AbortingPrimary], Finishing
/// undecided primary    ReadingPrimary, [AbortingIntent]
/// committed primary    ApplyingSecondaries, Finishing
/// ```
///
/// The phases in brackets occur only if the transaction is to be aborted. `AbortPolicy::Aborting` begins with them.
#[derive(Clone, Debug)]
enum ResolutionPhase {
    /// This primary is read. The intent is the primary itself, or one of its secondaries.
    ReadingPrimary(IntentId),
    /// The intent is a secondary, and this primary of its transaction is aborted.
    AbortingPrimary(IntentId),
    /// The intent is the primary, and is aborted.
    AbortingIntent,
    /// The intent is a committed primary, whose secondaries are applied.
    ApplyingSecondaries,
    /// The last call is under way, which applies or removes the intent.
    Finishing,
}

impl Resolution {
    /// Begins to resolve the intent that was met at this key. `abort_policy` says whether to abort an undecided
    /// primary.
    pub fn start(key: &Key, lock: &Lock, abort_policy: AbortPolicy) -> (Self, Progress) {
        let id = IntentId { key: key.clone(), serial: lock.serial };
        // `Finishing` is the default: the reply to the next call ends the resolution, unless a step sets another phase.
        let mut resolution = Self { id, abort_policy, phase: ResolutionPhase::Finishing, has_aborted: false };

        let progress = match &lock.role {
            Role::Undecided => resolution.start_at_undecided_primary(),
            Role::Committed(secondaries) => resolution.start_at_committed_primary(secondaries),
            Role::Secondary(primary) => resolution.start_at_secondary(primary),
        };
        (resolution, progress)
    }

    fn start_at_undecided_primary(&mut self) -> Progress {
        match self.abort_policy {
            AbortPolicy::Patient => Progress::Undecided,
            // A `Lock` has neither the primary's age nor its rank, so the whole intent must be read.
            AbortPolicy::AbortingBelow { .. } => self.read_primary(self.id.clone()),
            AbortPolicy::Aborting => {
                self.phase = ResolutionPhase::AbortingIntent;
                act_on(&self.id, Action::Abort)
            }
        }
    }

    /// A committed primary may be removed only when all of its secondaries are applied (N5). A secondary without a
    /// primary would be taken for aborted.
    fn start_at_committed_primary(&mut self, secondaries: &[IntentId]) -> Progress {
        if secondaries.is_empty() {
            return act_on(&self.id, Action::Remove);
        }

        self.phase = ResolutionPhase::ApplyingSecondaries;
        let calls = secondaries.iter().map(|secondary| RegisterCall::on_intent(secondary, NO_REQUEST, Action::Apply));
        Progress::Ask(calls.collect())
    }

    fn start_at_secondary(&mut self, primary: &IntentId) -> Progress {
        if mutant("drops without asking") {
            return act_on(&self.id, Action::Remove);
        }

        match self.abort_policy {
            AbortPolicy::Patient | AbortPolicy::AbortingBelow { .. } => self.read_primary(primary.clone()),
            AbortPolicy::Aborting => {
                self.phase = ResolutionPhase::AbortingPrimary(primary.clone());
                act_on(primary, Action::Abort)
            }
        }
    }

    fn read_primary(&mut self, primary: IntentId) -> Progress {
        // The serial says in which generation of the bucket the primary was laid. Rarely, the bucket has changed its
        // mode since. It then has no intents left, and the reply is `Gone`.
        let call = RegisterCall {
            generation: Some(primary.serial.generation),
            ..RegisterCall::new(&primary.key, Operation::Read)
        };
        self.phase = ResolutionPhase::ReadingPrimary(primary);
        Progress::Ask(vec![call])
    }

    /// Handles the replies to the last calls.
    pub fn on_replies(&mut self, replies: &[Reply]) -> Progress {
        if replies.iter().any(Result::is_err) {
            return Progress::Failed;
        }
        let Some(Ok(answer)) = replies.first() else { return Progress::Failed };

        let was_aborting = matches!(self.phase, ResolutionPhase::AbortingIntent | ResolutionPhase::AbortingPrimary(_));
        let is_removed = matches!(answer, RegisterAnswer::Intent(IntentAnswer::Removed));
        if was_aborting && is_removed {
            reached("primaries aborted");
            self.has_aborted = true;
        }

        // As in `start`, the next phase is `Finishing` unless an arm sets another.
        match std::mem::replace(&mut self.phase, ResolutionPhase::Finishing) {
            ResolutionPhase::AbortingPrimary(_) if is_removed => act_on(&self.id, Action::Remove),
            // The abort has found no undecided primary. The transaction may have committed, so read the primary to find
            // out.
            ResolutionPhase::AbortingPrimary(primary) => self.read_primary(primary),
            ResolutionPhase::ReadingPrimary(primary) => self.on_primary_read(&primary, answer),
            ResolutionPhase::ApplyingSecondaries => act_on(&self.id, Action::Remove),
            ResolutionPhase::AbortingIntent | ResolutionPhase::Finishing => Progress::Resolved,
        }
    }

    /// Whether this resolution has aborted a transaction.
    pub fn has_aborted(&self) -> bool {
        self.has_aborted
    }

    /// Applies the intent if its primary is committed and lists it, and removes it if the primary is gone or does not
    /// list it (N4).
    fn on_primary_read(&mut self, primary: &IntentId, answer: &RegisterAnswer) -> Progress {
        let primary_intent = match answer {
            // An intent with another serial is not this primary, which is therefore gone.
            RegisterAnswer::Read(read) => read.object.intent().filter(|intent| intent.lock.serial == primary.serial),
            RegisterAnswer::Intent(IntentAnswer::Gone) => None,
            RegisterAnswer::Intent(_) | RegisterAnswer::Written { .. } => return Progress::Failed,
        };

        if let Some(intent) = primary_intent
            && matches!(intent.lock.role, Role::Undecided)
        {
            return self.on_undecided_primary(primary, intent);
        }

        // The intent that was met is the primary itself, and it has been committed or removed since.
        if *primary == self.id {
            return Progress::Resolved;
        }

        if let Some(intent) = primary_intent
            && let Role::Committed(secondaries) = &intent.lock.role
        {
            if mutant("applies unlisted intents") {
                return act_on(&self.id, Action::Apply);
            }
            if secondaries.contains(&self.id) {
                return act_on(&self.id, Action::Apply);
            }
        }

        // The primary is gone, or does not list this intent. If it was aborted, the intent must go too. A committed
        // primary also disappears in the end, but only after all its secondaries were applied (N5). In that case this
        // intent is already gone, and the removal does nothing.
        act_on(&self.id, Action::Remove)
    }

    fn on_undecided_primary(&mut self, primary: &IntentId, intent: &Intent) -> Progress {
        let AbortPolicy::AbortingBelow { laid_us, attempt } = self.abort_policy else { return Progress::Undecided };
        let is_overdue = intent.receipt.at_us < laid_us;
        // An intent stores the rank of its transaction in `attempt`.
        let has_lower_rank = intent.attempt < attempt;
        if !is_overdue && !has_lower_rank {
            return Progress::Undecided;
        }

        self.phase = if *primary == self.id {
            ResolutionPhase::AbortingIntent
        } else {
            ResolutionPhase::AbortingPrimary(primary.clone())
        };
        act_on(primary, Action::Abort)
    }
}

/// Stands for the transaction's write id in a call whose sender does not need the result of the write.
const NO_REQUEST: u64 = 0;

fn act_on(id: &IntentId, action: Action) -> Progress {
    Progress::Ask(vec![RegisterCall::on_intent(id, NO_REQUEST, action)])
}

/// The timers of a request that waits for the transactions on its key.
///
/// A primary is aborted once it is as old as the waiter's *patience*. Its age counts from when it was laid, so a
/// request that meets many intents of a dead coordinator waits only once. In case the clocks understate that age, the
/// primary is also aborted once this request has watched it for that long.
#[derive(Clone, Debug)]
pub struct IntentWaiter {
    patience: Duration,
    /// The rank of the request's own transaction, if that has precedence: the right to abort transactions of a lower
    /// rank at once.
    precedence: Option<u64>,
    /// The primary of the last intent that this request has met, and when its transaction was first met.
    watched: Option<(IntentId, Now)>,
    /// The number of pauses since then.
    pauses: u32,
}

impl IntentWaiter {
    const PAUSE_STEP: Duration = Duration::from_millis(2);
    const PAUSE_MAX: Duration = Duration::from_millis(50);
    /// A random pause lasts 1 to 1,024 parts in 1,024 of the longest pause.
    const PAUSE_PARTS: u32 = 1_024;

    const PATIENCE_MIN: Duration = Duration::from_secs(1);
    /// The patience grows by this many round trips.
    const PATIENCE_ROUND_TRIPS: u32 = 12;
    /// The patience grows by this multiple of the nodes' response time (their *pace*), which is capped at
    /// `PACE_COUNTED_MAX`.
    const PATIENCE_PACES: u32 = 6;
    const PACE_COUNTED_MAX: Duration = Duration::from_secs(1);
    /// A request is [late](Self::is_late) after the patience divided by this number.
    const LATE_DIVISOR: u32 = 20;

    /// For how long a primary may be undecided before others abort it.
    ///
    /// `round_trip` is the round trip to the farthest member, and [`pace`](crate::pace) is the time that nodes
    /// currently take to respond or to sync their disks. Without the pace, transactions would abort each other for ever
    /// if all nodes are slow.
    pub fn patience(round_trip: Duration, pace: Duration) -> Duration {
        let for_distance = Self::PATIENCE_ROUND_TRIPS * round_trip;
        let for_slow_nodes = Self::PATIENCE_PACES * pace.min(Self::PACE_COUNTED_MAX);
        Self::PATIENCE_MIN + for_distance + for_slow_nodes
    }

    /// A waiter with this [patience](Self::patience).
    pub fn new(patience: Duration, precedence: Option<u64>) -> Self {
        Self { patience, precedence, watched: None, pauses: 0 }
    }

    /// Whether a request that has waited since `began` should resolve intents itself, instead of leaving them to their
    /// coordinators. That takes a twentieth of the patience, or no time if the request has precedence.
    pub fn is_late(&self, began: Now, now: Now) -> bool {
        self.precedence.is_some() || now.saturating_sub(began) >= self.patience / Self::LATE_DIVISOR
    }

    /// The policy that aborts a primary which is older than the patience, or over which the request has precedence.
    /// `wall_us` is the time in µs since 1970.
    pub fn by_age(&self, wall_us: u64) -> AbortPolicy {
        if mutant("waits anew for each intent") {
            return AbortPolicy::Patient;
        }

        let laid_us = wall_us.saturating_sub(self.patience.as_micros() as u64);
        AbortPolicy::AbortingBelow { laid_us, attempt: self.precedence.unwrap_or(0) }
    }

    /// Notes that the request has met this intent, and returns how to resolve it. That depends on how long the request
    /// has waited for the intent's transaction. With a patience of 1 s:
    ///
    /// - For the first 50 ms, it gets `None` and only pauses, because the coordinator is most likely about to finish.
    /// - Then it resolves the intent, and aborts the primary if that was laid more than 1 s ago.
    /// - After 1 s, it aborts an undecided primary whatever the clocks say.
    pub fn meet(&mut self, key: &Key, lock: &Lock, now: Now, wall_us: u64) -> Option<AbortPolicy> {
        let primary = match &lock.role {
            Role::Secondary(primary) => primary.clone(),
            Role::Undecided | Role::Committed(_) => IntentId { key: key.clone(), serial: lock.serial },
        };

        // If another transaction holds the key by now, the wait starts again.
        if let Some((watched, _)) = &self.watched
            && *watched != primary
        {
            self.watched = None;
            self.pauses = 0;
        }
        let (_, since) = *self.watched.get_or_insert((primary, now));

        if now.saturating_sub(since) >= self.patience {
            return Some(AbortPolicy::Aborting);
        }
        if self.is_late(since, now) {
            return Some(self.by_age(wall_us));
        }
        None
    }

    /// The next pause. Pauses grow while one transaction holds the key, and vary so that waiters do not return
    /// together.
    pub fn pause(&mut self, random: u64) -> Duration {
        self.pauses += 1;

        let longest = (Self::PAUSE_STEP * self.pauses).min(Self::PAUSE_MAX);
        let parts = 1 + random % u64::from(Self::PAUSE_PARTS);
        longest * parts as u32 / Self::PAUSE_PARTS
    }
}
