//! Decides when a row forgets a receipt, and records what it has forgotten (V12). This runs before each write.
//!
//! A *receipt* is a row's record of one write request, by which it recognises a retry. Receipts cannot stay for ever,
//! because each write copies and sends the whole row. But forgetting one opens a race:
//!
//! 1. Ann adds 1 to a counter, and her response is lost.
//! 2. Other clients write the key until the row forgets her receipt.
//! 3. Ann retries. The row cannot tell her retry from one whose first attempt never arrived.
//!
//! So a row forgets its oldest receipts first, and notes how far it has come: its *horizon*. A retry says when its
//! first attempt began. If it finds no receipt, it is applied only if that time is after the horizon, and is otherwise
//! refused. So tighter limits in this file mean more refused retries, but never a request that is applied twice,
//! provided that retries report their age.
//!
//! The main path is `Receipts::forget`. It raises the horizon past the oldest receipts, for as long as they are too old
//! or too many (`may_be_forgotten`). `drop_forgotten` then drops those up to the horizon. For example, at 10:02:00,
//! with receipts that count as too old after a minute:
//!
//! ```text
//! receipt   written at   outcome
//! Ann       10:00:10     dropped
//! Bob       10:00:40     dropped; this time becomes the horizon
//! Eve       10:01:30     kept
//! ```
//!
//! A retry without a receipt is now refused if it began at 10:00:20, and applied if it began at 10:01:00.
//!
//! The example assumes that the receipts are *settled*: every replica has seen all that was written up to their time,
//! which the code tests as `at_us <= settled_us`. That normally happens soon, but not while a replica is absent. Such a
//! replica may hold another attempt of the request, and a merge needs both receipts to recognise the duplicate. So
//! unsettled receipts stay longer:
//!
//! | receipt | goes when too old | goes when there are too many |
//! |---|---|---|
//! | settled | yes | yes |
//! | unsettled | no, except in a register | yes |
//! | unsettled, and known to have been retried (`awaits_replica`) | no | no |
//!
//! In `Receipts`, `kept` has the receipts, oldest first, and `forgotten` has the horizons.

use rondo_simulation::mutant;

use super::series::AnsweredRequests;
use super::{Receipt, Receipts};
use crate::{ActorId, Metadata, Object, PastWrite};

const SECOND_US: u64 = 1_000_000;
/// For how long a row remembers a forwarded write that every replica has seen. Nodes retry much sooner than clients do.
const FORWARDED_WINDOW_US: u64 = 5 * SECOND_US;
/// For how long a document remembers an increment with an `Idempotency-Key`.
const INCREMENT_WINDOW_US: u64 = 300 * SECOND_US;
/// For how long a busy key remembers a request with an `Idempotency-Key`. A retry that is sent after 5 s counts as 15 s
/// old, because the receiving node adds at least 10 s for possible delays in transit (V15). The rest is for short
/// pauses and for clocks that differ.
const BUSY_WINDOW_US: u64 = 20 * SECOND_US;
/// A busy key keeps this many further receipts for each second of the oldest one's age. See `pushed_out_by`.
const BUSY_RATE_MAX: u64 = 200;

/// The latest time and the highest dot counter among forgotten receipts. The time decides which receipts go. The
/// counter serves retries that know a dot counter from before their first attempt, as in a register.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Horizon {
    pub(super) at_us: u64,
    pub(super) counter: u64,
}

impl Horizon {
    fn raise(&mut self, to: Self) {
        self.at_us = self.at_us.max(to.at_us);
        self.counter = self.counter.max(to.counter);
    }
}

/// Each kind of request has its own horizon, so that writes without an `Idempotency-Key` push out no client's receipt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Horizons {
    /// For the writes without an `Idempotency-Key`. A node that forwards one chooses an id for it, so that it can
    /// retry.
    pub(super) of_nodes: Horizon,
    /// For the requests with an `Idempotency-Key`.
    pub(super) of_clients: Horizon,
}

impl Horizons {
    pub(super) fn both(at_us: u64, counter: u64) -> Self {
        let horizon = Horizon { at_us, counter };
        Self { of_nodes: horizon, of_clients: horizon }
    }

    pub(super) fn latest_us(&self) -> u64 {
        self.of_nodes.at_us.max(self.of_clients.at_us)
    }

    pub(super) fn join(&mut self, other: Self) {
        self.of_nodes.raise(other.of_nodes);
        self.of_clients.raise(other.of_clients);
    }

    /// The horizon that applies to the request with this id.
    fn of(&self, id: u64) -> Horizon {
        if Metadata::is_chosen_by_client(id) { self.of_clients } else { self.of_nodes }
    }

    fn of_mut(&mut self, id: u64) -> &mut Horizon {
        if Metadata::is_chosen_by_client(id) { &mut self.of_clients } else { &mut self.of_nodes }
    }
}

impl Receipt {
    /// The [window](Self::window_us) of a request with an `Idempotency-Key`.
    pub const CLIENT_WINDOW_US: u64 = 60 * SECOND_US;

    /// For how long after its first attempt a request is recognised, in µs, unless its key is busy.
    pub fn window_us(id: u64) -> u64 {
        if Metadata::is_chosen_by_client(id) { Self::CLIENT_WINDOW_US } else { FORWARDED_WINDOW_US }
    }

    /// Whether the request was retried, and some replica may not have seen it yet. That replica may hold another
    /// attempt, and the merge will need both receipts to recognise the duplicate. So this receipt stays even below the
    /// horizon.
    pub(super) fn awaits_replica(&self, settled_us: u64) -> bool {
        self.is_retried && self.at_us > settled_us
    }

    /// Whether the row may forget this receipt. `later_count` is the number of later receipts of the same kind: with an
    /// `Idempotency-Key`, or without. Every replica has seen what was written before `settled_us`.
    fn may_be_forgotten(&self, later_count: usize, now_us: u64, settled_us: u64) -> bool {
        // The row has too many receipts. This overrides all the reasons below for keeping one.
        let age_us = now_us.saturating_sub(self.at_us);
        if later_count >= self.pushed_out_by(age_us) {
            return true;
        }

        // A register (a linearizable key) recognises its last `PastWrite::KEPT` (16) writes however old they are.
        let is_of_register = self.dot.actor == ActorId::REGISTER;
        if is_of_register && later_count < PastWrite::KEPT {
            return false;
        }

        // An unsettled receipt does not go because of its age, even if it is not marked as retried. A first attempt
        // cannot know whether it has a duplicate. (In a register, no absent replica can hold one.) Without this rule:
        //
        // 1. A node forwards Ann's PATCH, which adds a field. n1 stores it, but is cut off and cannot respond.
        // 2. The node retries at n2, which applies the request too. Only n2 knows that it was retried.
        // 3. Bob removes the field at n2.
        // 4. n1 takes another write of the key, and would forget the first receipt because of its age.
        // 5. n1 returns. The merge would find only one receipt, and the field would be back.
        let may_have_duplicate = !is_of_register && self.at_us > settled_us;
        if may_have_duplicate {
            // A deliberate defect, which only the simulator can turn on.
            if mutant("forgets first attempts early") {
                return self.has_outlived_window(age_us);
            }
            return false;
        }

        self.has_outlived_window(age_us)
    }

    /// Whether the receipt is older than its *window*, the time for which its request is meant to be recognised.
    fn has_outlived_window(&self, age_us: u64) -> bool {
        // Only the receipt of an increment has an `amount`.
        let is_increment = self.has_idempotency_key() && self.amount.is_some();
        let window_us = if is_increment { INCREMENT_WINDOW_US } else { Self::window_us(self.id) };
        age_us >= window_us
    }

    /// The number of later receipts at which this receipt is forgotten, given its age.
    ///
    /// That is `KEPT`. But a receipt with an `Idempotency-Key` gets 200 more for each second of its age, up to
    /// `KEPT_MAX`, while it is younger than [`BUSY_WINDOW_US`]:
    ///
    /// ```text
    /// age     0 s   5 s     10 s    20 s
    /// limit   128   1,128   2,048   128
    /// ```
    ///
    /// So a key with 100 writes a second keeps its receipts for the whole 20 s.
    ///
    /// On a much busier key, receipts reach the limit while they are young, and the row stays small. That is intended:
    /// no affordable number of receipts would last until a retry arrives there.
    fn pushed_out_by(&self, age_us: u64) -> usize {
        if mutant("keeps few receipts of a busy key") {
            return Receipts::KEPT;
        }
        if !self.has_idempotency_key() || age_us >= BUSY_WINDOW_US {
            return Receipts::KEPT;
        }

        let at_highest_rate = (age_us * BUSY_RATE_MAX / SECOND_US) as usize;
        (Receipts::KEPT + at_highest_rate).min(Receipts::KEPT_MAX)
    }
}

impl Object {
    /// Whether a request of this row is still within its [window](Receipt::window_us). The row is not reaped until then.
    ///
    /// 1. Ann PUTs a value, and her response is lost.
    /// 2. Bob deletes the key.
    /// 3. Ann retries. If her receipt had been reaped with the row, she could not learn the outcome of her write.
    pub fn awaits_retry(&self, now_us: u64) -> bool {
        self.receipts().iter().any(|receipt| receipt.at_us.saturating_add(Receipt::window_us(receipt.id)) >= now_us)
    }
}

impl Receipts {
    /// How many requests a row remembers however fast it is written. Those with an `Idempotency-Key` and those without
    /// are counted separately.
    pub const KEPT: usize = 128;
    /// How many requests with an `Idempotency-Key` a busy key remembers at most.
    pub const KEPT_MAX: usize = 2_048;
    /// How many further receipts of retried requests can wait for an absent replica. Then retries are refused.
    pub const RETRIED_MAX: usize = 4_096;
    /// How many receipts of retried requests a register has at most after a retried transaction.
    pub const RETRIED_AFTER_TRANSACTION: usize = 1_024;

    /// Whether the row may have forgotten an attempt of this request that was made at `since_us` or later.
    pub fn may_lack_since(&self, id: u64, since_us: u64) -> bool {
        // A horizon of 0 means that nothing is forgotten.
        self.forgotten.of(id).at_us >= since_us.max(1)
    }

    /// Whether the row may have forgotten an attempt of this request whose dot has a higher counter than `counter`.
    pub(crate) fn may_lack_after(&self, id: u64, counter: u64) -> bool {
        self.forgotten.of(id).counter > counter
    }

    /// The time up to which the row counts receipts as settled, in µs since 1970. Later receipts of retried requests
    /// must stay.
    pub(crate) fn settled_us(&self) -> u64 {
        self.settled_us
    }

    /// The time of the latest request with an `Idempotency-Key`, even if its receipt is forgotten.
    pub fn latest_of_clients_us(&self) -> Option<u64> {
        let kept_us = self.iter().rfind(|receipt| receipt.has_idempotency_key()).map(|receipt| receipt.at_us);
        let forgotten_us = Some(self.forgotten.of_clients.at_us).filter(|at_us| *at_us > 0);
        kept_us.max(forgotten_us)
    }

    /// The receipts that stay until every replica has seen them, the oldest first.
    pub(crate) fn awaiting_replica(&self) -> impl DoubleEndedIterator<Item = &Receipt> {
        self.iter().filter(|receipt| receipt.awaits_replica(self.settled_us))
    }

    /// Whether there is no room for a further retried request.
    pub(crate) fn is_full(&self) -> bool {
        self.awaiting_replica().count() >= Self::RETRIED_MAX
    }

    /// Makes room for the receipt of a retried transaction, which cannot be refused once it has committed.
    ///
    /// If 1,024 or more receipts await a replica, the oldest are declared settled, so that fewer remain. That is safe
    /// in a register, where no absent replica can hold a duplicate. If a delayed first attempt arrives after its
    /// receipt has gone, the horizon refuses it.
    pub(crate) fn make_room(&mut self) {
        let given_up = self.awaiting_replica().nth_back(Self::RETRIED_AFTER_TRANSACTION - 1);
        let Some(until_us) = given_up.map(|receipt| receipt.at_us) else { return };

        self.settled_us = until_us;
        self.drop_forgotten(&self.answered());
    }

    /// Forgets the receipts that are too old or too many.
    ///
    /// Two times have the name `settled_us`. Every replica has seen what was written before either of them:
    ///
    /// - The argument is what this node knows at present.
    /// - The field is stored with the row, so that every replica that merges the row drops the same receipts.
    pub(crate) fn forget(&mut self, now_us: u64, settled_us: u64) {
        // A *series* is a client's writes, sent one at a time. A request is *answered* once the row has a later one of
        // its series, so its client has the response and will not retry. It does not count towards the limits.
        let answered = self.answered();

        // The receipts of retried requests that await a replica stay anyway, and have their own limit (`RETRIED_MAX`).
        // If they counted here too, the first clients to retry after a failover would push out the receipts of the
        // clients that have yet to retry.
        let awaited_after_us = self.settled_us.max(settled_us);
        let counted =
            self.kept.iter().filter(|receipt| !answered.contains(receipt) && !receipt.awaits_replica(awaited_after_us));

        let client_receipts = counted.clone().filter(|receipt| receipt.has_idempotency_key());
        let node_receipts = counted.filter(|receipt| !receipt.has_idempotency_key());
        let of_clients = next_horizon(client_receipts, now_us, settled_us);
        let of_nodes = next_horizon(node_receipts, now_us, settled_us);
        self.forgotten.join(Horizons { of_nodes, of_clients });

        // Advance the row's `settled_us` only as far as the last retried receipt that is settled. If it simply followed
        // the argument, every write would change it, and replicas would differ for no reason.
        if let Some(last) = self.kept.iter().rfind(|receipt| receipt.is_retried && receipt.at_us <= settled_us) {
            self.settled_us = self.settled_us.max(last.at_us);
        }

        self.drop_forgotten(&answered);
    }

    /// Drops the receipts that the horizons or `answered_us` mark as forgotten. `answered` must have been computed from
    /// the current `self.kept`.
    pub(super) fn drop_forgotten(&mut self, answered: &AnsweredRequests) {
        let Self { kept, forgotten, settled_us, answered_us } = self;
        kept.retain(|receipt| {
            // The receipt of an answered request goes once the row's `answered_us`, which `series.rs` advances, has
            // reached it. The horizon need not rise: a late attempt is refused because its series has moved on (V13).
            if receipt.at_us <= *answered_us && answered.contains(receipt) {
                return false;
            }

            let horizon = forgotten.of_mut(receipt.id);
            if receipt.at_us > horizon.at_us || receipt.awaits_replica(*settled_us) {
                return true;
            }

            // The horizon's time covers the dropped receipt. Its counter must too, for `may_lack_after`.
            horizon.counter = horizon.counter.max(receipt.dot.counter);
            false
        });
    }
}

/// The horizon that covers the oldest of these receipts, up to the first one that must stay.
fn next_horizon<'a>(receipts: impl Iterator<Item = &'a Receipt> + Clone, now_us: u64, settled_us: u64) -> Horizon {
    let mut horizon = Horizon::default();
    let mut later_count = receipts.clone().count();

    for receipt in receipts {
        later_count -= 1;
        if !receipt.may_be_forgotten(later_count, now_us, settled_us) {
            break;
        }
        horizon.raise(Horizon { at_us: receipt.at_us, counter: receipt.dot.counter });
    }
    horizon
}
