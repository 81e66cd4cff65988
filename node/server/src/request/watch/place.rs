//! The place from which a watch goes on, and its forms as text (docs/decisions/0092-changes-that-are-kept.md).

use std::fmt;
use std::str::FromStr;

/// An id of kept changes is a stamp times this, plus the last digits of the time at which the period began. So no id of the
/// logs in memory is mistaken for one, and hardly any that another cluster has given out during the period.
const ID_SCALE: u64 = 1_000;
/// No stamp reaches this before the year 5000, and the ids of kept changes have been above it since 1973.
const FEED_ID_MIN: u64 = 100_000_000_000_000_000;
/// An id can lie between this many changes of one stamp. Each further one would let more ids of other clusters pass.
const TIED_MAX: u16 = 6;

/// A point in the order of the changes. Disks give out stamps on their own, so changes of several keys can share one. These
/// are ordered by their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    /// All changes up to this stamp come before the point.
    pub(super) stamp: u64,
    /// So do this many of the next stamp.
    passed: u16,
    /// How many changes the next stamp had. 0 if none was passed.
    tied: u16,
}

impl Point {
    pub(super) fn after(stamp: u64) -> Self {
        Self { stamp, passed: 0, tied: 0 }
    }

    /// The point before the change with this index, among the `tied` ones of a stamp.
    pub(super) fn before(stamp: u64, index: usize, tied: usize) -> Self {
        let whole = Self::after(stamp.saturating_sub(1));
        match (u16::try_from(index), u16::try_from(tied)) {
            (Ok(passed @ 1..), Ok(tied)) => Self { passed, tied, ..whole },
            _ => whole,
        }
    }

    /// Whether a reading from this point leaves out the change with this index, among the `tied` ones of a stamp. If one of
    /// them has gone since, the indexes mean other keys, so none is left out.
    pub(super) fn skips(self, stamp: u64, index: usize, tied: usize) -> bool {
        stamp.checked_sub(1) == Some(self.stamp) && tied == usize::from(self.tied) && index < usize::from(self.passed)
    }

    /// The id in the period that began at this time. Among too many changes of one stamp, it is the id before them.
    pub(super) fn id(self, began_us: u64) -> u64 {
        let tie = ties().position(|tie| tie == (self.passed, self.tied)).unwrap_or(0);
        self.stamp.saturating_mul(ID_SCALE).saturating_add(began_us % ID_SCALE + tie as u64)
    }

    /// `None` if the id is not of this period.
    pub(super) fn of_id(id: u64, began_us: u64) -> Option<Self> {
        let number = id.checked_sub(began_us % ID_SCALE)?;
        let (passed, tied) = ties().nth((number % ID_SCALE) as usize)?;
        Some(Self { stamp: number / ID_SCALE, passed, tied })
    }
}

/// `passed` and `tied`, in the order of the numbers that they add to an id. Release 0.3.0 has only the first.
fn ties() -> impl Iterator<Item = (u16, u16)> {
    std::iter::once((0, 0)).chain((2..=TIED_MAX).flat_map(|tied| (1..tied).map(move |passed| (passed, tied))))
}

/// How far a client has got with the changes of certain members. While a replica is away, that is further than its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) point: Point,
    /// A hash of the members. Others may have changes before the point that the client lacks.
    pub(super) members: u64,
}

/// All that a client needs to go on. As text, it is an id or the field `resume` of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchPosition {
    /// The client has everything up to this id, whichever members answer.
    pub id: u64,
    pub(super) cursor: Option<Cursor>,
}

impl WatchPosition {
    /// The place that says no more than its id.
    pub fn of_id(id: u64) -> Self {
        Self { id, cursor: None }
    }

    /// The place of the same client once it has got another id.
    #[must_use]
    pub fn with_id(self, id: u64) -> Self {
        Self { id, cursor: self.cursor.filter(|cursor| cursor.point.stamp >= id / ID_SCALE) }
    }

    /// Whether it is a place among kept changes.
    pub fn is_from_feed(&self) -> bool {
        self.id >= FEED_ID_MIN
    }

    /// Whether a client gets fewer retries from this place than from its id.
    pub fn is_beyond_id(&self) -> bool {
        self.cursor.is_some()
    }
}

impl fmt::Display for WatchPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cursor {
            Some(Cursor { point: Point { stamp, passed, tied }, members }) => {
                write!(f, "{}-{stamp}-{passed}-{tied}-{members}", self.id)
            }
            None => write!(f, "{}", self.id),
        }
    }
}

impl FromStr for WatchPosition {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let number = |part: &str| part.parse().ok().filter(|_| part.bytes().all(|byte| byte.is_ascii_digit()));
        let small = |number| u16::try_from(number).map_err(drop);
        match text.split('-').map(number).collect::<Option<Vec<u64>>>().ok_or(())?[..] {
            [id] => Ok(Self::of_id(id)),
            [id, stamp, passed, tied, members] => {
                let point = Point { stamp, passed: small(passed)?, tied: small(tied)? };
                Ok(Self { id, cursor: Some(Cursor { point, members }) })
            }
            _ => Err(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_grow_with_their_points_and_those_of_0_3_0_keep_their_meaning() {
        assert_eq!(Point::of_id(1_771_416_000_123_456_042, 7_042), Some(Point::after(1_771_416_000_123_456)));
        for (began_us, tied) in [(42, 2), (999, 3), (995, usize::from(TIED_MAX))] {
            let points = Vec::from_iter((0..tied).map(|index| Point::before(8, index, tied)).chain([Point::after(8)]));
            let ids = Vec::from_iter(points.iter().map(|point| point.id(began_us)));
            assert!(ids.is_sorted_by(|one, next| one < next), "{ids:?}");
            assert_eq!(Vec::from_iter(ids.iter().filter_map(|id| Point::of_id(*id, began_us))), points);
        }
        assert_eq!(Point::before(8, 3, usize::from(TIED_MAX) + 1).id(42), 7_042);
        assert_eq!([7_041, 7_058, 0].map(|id| Point::of_id(id, 42)), [None; 3]);
    }

    #[test]
    fn a_place_is_read_as_it_is_written() {
        let place =
            WatchPosition { id: 7_042, cursor: Some(Cursor { point: Point::before(10, 1, 2), members: u64::MAX }) };
        assert_eq!((place.to_string().parse(), "7042".parse()), (Ok(place), Ok(WatchPosition::of_id(7_042))));
        assert_eq!([9_042, 10_042].map(|id| place.with_id(id).is_beyond_id()), [true, false]);
        for bad in ["", "1-", "1-2", "1-2-70000-3-4", "1-2-3-4-+5", "1-2-3-4-5-6"] {
            assert_eq!(bad.parse::<WatchPosition>(), Err(()), "{bad}");
        }
    }
}
