//! The position from which a client resumes a watch, and its forms as a number and as text
//! (docs/internals/watches.md#the-change-feed).
//!
//! Every event has an *id*, which a client sends back to resume. Every change has a *stamp*, a time in µs from the node
//! that stored it. Without a change feed, an id is simply a stamp. With one, there are three types:
//!
//! - [`ChangePosition`]: a *point* between two changes of the feed. An id is a point that is encoded as one number.
//! - [`Cursor`]: a second, later point. A client has one only while its id lags, because a replica is away.
//! - `WatchPosition`: the id and the optional cursor. Released clients accept only a number as the id, so they get the
//!   whole position in the separate field `resume`.
//!
//! An id is valid only in one *period* of the feed. A period begins when the feed is turned on, and again whenever it
//! starts afresh, as after a change of the bucket's mode. Its start, `began_us`, serves as a check in the id:
//!
//! ```text
//! id = stamp * 1000 + began_us % 1000 + tie number
//! ```
//!
//! The *tie number* is 0, except in the rare case that the point lies between changes with the same stamp. Say
//! `began_us` ends in 250, and the keys `a` and `b` have both changed with stamp 8:
//!
//! ```text
//! point               stamp  passed  tied   tie number   id
//! before a            7      0       0      0            7250
//! between a and b     7      1       2      1            7251
//! after b             8      0       0      0            8250
//! ```

use std::fmt;
use std::str::FromStr;

/// The factor for the stamp in an id of a change feed.
///
/// It makes such ids far larger than the plain stamps of a watch without a feed, so the two are never confused. Only 16
/// of the 1,000 possible endings are valid in a period, so most ids from another period or cluster are rejected.
const ID_SCALE: u64 = 1_000;
/// No stamp reaches this before the year 5000, and the ids of change feeds have been above it since 1973.
const FEED_ID_MIN: u64 = 100_000_000_000_000_000;
/// An id can lie between up to this many changes of one stamp. A higher limit would accept more ids of other clusters.
const TIED_MAX: u16 = 6;

/// A point in the order of the changes. Each disk gives out its own stamps, so changes of several keys can share one.
/// Such *tied* changes are ordered by their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangePosition {
    /// All changes up to this stamp come before the point.
    pub(super) stamp: u64,
    /// How many changes of the next stamp (`stamp + 1`) also come before the point.
    passed: u16,
    /// How many changes the next stamp had in all, when the point was made. It is 0 if `passed` is 0.
    tied: u16,
}

impl ChangePosition {
    /// The point after all changes with this stamp.
    pub(super) fn after(stamp: u64) -> Self {
        Self { stamp, passed: 0, tied: 0 }
    }

    /// The point before one change. `tied` is the number of changes with its stamp, and `index` is its place among
    /// them, from 0.
    pub(super) fn before(stamp: u64, index: usize, tied: usize) -> Self {
        let before_all = Self::after(stamp.saturating_sub(1));
        match (u16::try_from(index), u16::try_from(tied)) {
            (Ok(passed), Ok(tied)) if passed > 0 => Self { passed, tied, ..before_all },
            _ => before_all,
        }
    }

    /// Whether this point lies among the changes of `stamp`, and after the one with this index, so that a resuming
    /// client has that change already. It is false for any other stamp, even an earlier one.
    pub(super) fn skips(self, stamp: u64, index: usize, tied: usize) -> bool {
        let is_next_stamp = stamp.checked_sub(1) == Some(self.stamp);

        // If the number of tied changes differs from when the point was made, the indexes stand for other keys, so none
        // can be skipped.
        let are_same_changes = tied == usize::from(self.tied);

        is_next_stamp && are_same_changes && index < usize::from(self.passed)
    }

    /// The id of this point in the period that began at this time. If the point lies among more than [`TIED_MAX`]
    /// changes of one stamp, it is the id before all of them.
    pub(super) fn id(self, began_us: u64) -> u64 {
        let tie_number = ties().position(|tie| tie == (self.passed, self.tied)).unwrap_or(0);
        let last_digits = began_us % ID_SCALE + tie_number as u64;

        self.stamp.saturating_mul(ID_SCALE).saturating_add(last_digits)
    }

    /// The inverse of [`id`](Self::id). Returns `None` if the id is not of this period.
    pub(super) fn of_id(id: u64, began_us: u64) -> Option<Self> {
        let without_period = id.checked_sub(began_us % ID_SCALE)?;
        let tie_number = (without_period % ID_SCALE) as usize;

        let (passed, tied) = ties().nth(tie_number)?;
        Some(Self { stamp: without_period / ID_SCALE, passed, tied })
    }
}

/// The pairs of `passed` and `tied`, in the order of their tie numbers: (0, 0), (1, 2), (1, 3), (2, 3), (1, 4) and so
/// on. This lets one small number stand for both. Release 0.3.0 has only the first pair.
fn ties() -> impl Iterator<Item = (u16, u16)> {
    let between_changes = (2..=TIED_MAX).flat_map(|tied| (1..tied).map(move |passed| (passed, tied)));
    std::iter::once((0, 0)).chain(between_changes)
}

/// The exact point that a client has reached in the changes of the members that were responding.
///
/// Say a replica goes away at stamp 470, and the client has since got changes up to 500. Its id stays at 470, because
/// that replica may have changes from in between. Its cursor is at 500. If the same members respond when the client
/// resumes, it continues from 500, and otherwise from 470.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) point: ChangePosition,
    /// A hash of the set of members that were responding. It is not a count.
    pub(super) members: u64,
}

/// All that a client needs to resume. As text, it is an id or the field `resume` of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchPosition {
    /// The client has everything up to this id, whichever members respond.
    pub id: u64,
    pub(super) cursor: Option<Cursor>,
}

impl WatchPosition {
    /// The position that consists only of an id.
    pub fn of_id(id: u64) -> Self {
        Self { id, cursor: None }
    }

    /// The position of the same client once it has got another id. The cursor is dropped if the id's stamp is later.
    #[must_use]
    pub fn with_id(self, id: u64) -> Self {
        Self { id, cursor: self.cursor.filter(|cursor| cursor.point.stamp >= id / ID_SCALE) }
    }

    /// Whether it is a position in a change feed.
    pub fn is_from_feed(&self) -> bool {
        self.id >= FEED_ID_MIN
    }

    /// Whether it has a cursor, so that a client may get fewer repeated events than from its id alone.
    pub fn is_beyond_id(&self) -> bool {
        self.cursor.is_some()
    }
}

impl fmt::Display for WatchPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cursor {
            Some(Cursor { point: ChangePosition { stamp, passed, tied }, members }) => {
                write!(f, "{}-{stamp}-{passed}-{tied}-{members}", self.id)
            }
            None => write!(f, "{}", self.id),
        }
    }
}

impl FromStr for WatchPosition {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let numbers: Vec<u64> = text.split('-').map(parse_digits).collect::<Result<_, _>>()?;

        match numbers[..] {
            [id] => Ok(Self::of_id(id)),
            [id, stamp, passed, tied, members] => {
                let passed = u16::try_from(passed).map_err(drop)?;
                let tied = u16::try_from(tied).map_err(drop)?;
                let point = ChangePosition { stamp, passed, tied };
                Ok(Self { id, cursor: Some(Cursor { point, members }) })
            }
            _ => Err(()),
        }
    }
}

/// Parses a number that consists only of digits. `parse` alone would also accept a plus sign.
fn parse_digits(text: &str) -> Result<u64, ()> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(());
    }
    text.parse().map_err(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_grow_with_their_points_and_those_of_0_3_0_keep_their_meaning() {
        assert_eq!(
            ChangePosition::of_id(1_771_416_000_123_456_042, 7_042),
            Some(ChangePosition::after(1_771_416_000_123_456))
        );
        for (began_us, tied) in [(42, 2), (999, 3), (995, usize::from(TIED_MAX))] {
            let points = Vec::from_iter(
                (0..tied).map(|index| ChangePosition::before(8, index, tied)).chain([ChangePosition::after(8)]),
            );
            let ids = Vec::from_iter(points.iter().map(|point| point.id(began_us)));
            assert!(ids.is_sorted_by(|one, next| one < next), "{ids:?}");
            assert_eq!(Vec::from_iter(ids.iter().filter_map(|id| ChangePosition::of_id(*id, began_us))), points);
        }
        assert_eq!(ChangePosition::before(8, 3, usize::from(TIED_MAX) + 1).id(42), 7_042);
        assert_eq!([7_041, 7_058, 0].map(|id| ChangePosition::of_id(id, 42)), [None; 3]);
    }

    #[test]
    fn a_place_is_read_as_it_is_written() {
        let place = WatchPosition {
            id: 7_042,
            cursor: Some(Cursor { point: ChangePosition::before(10, 1, 2), members: u64::MAX }),
        };
        assert_eq!((place.to_string().parse(), "7042".parse()), (Ok(place), Ok(WatchPosition::of_id(7_042))));
        assert_eq!([9_042, 10_042].map(|id| place.with_id(id).is_beyond_id()), [true, false]);
        for bad in ["", "1-", "1-2", "1-2-70000-3-4", "1-2-3-4-+5", "1-2-3-4-5-6"] {
            assert_eq!(bad.parse::<WatchPosition>(), Err(()), "{bad}");
        }
    }
}
