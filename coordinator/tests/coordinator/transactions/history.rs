//! What the clients have asked and were told, and whether one copy of the data explains that.

/// The number in each key.
pub(super) type Values = [Option<i64>; 3];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Op {
    Get,
    /// Adds, unless the sum would be negative.
    Add(i64),
    Delete,
    /// Checks that the key has no value.
    Absent,
}

/// Requests with the same id count once. One with a single addition is no transaction.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) id: u64,
    pub(super) lines: Vec<(usize, Op)>,
    pub(super) is_repeated: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Told {
    /// With the sum of each line, as far as it is known.
    Done(Vec<Option<i64>>),
    Read(Vec<Option<i64>>),
    /// This is the first line that does not hold.
    Refused(usize),
    NotApplied,
    Unknown,
    /// Like `Unknown`, because the keys may have forgotten an earlier attempt.
    Forgotten,
}

/// A request, with the steps of the run at which it began and was answered.
#[derive(Clone, Debug)]
pub(super) struct Record<'a> {
    pub(super) request: &'a Request,
    pub(super) began: usize,
    pub(super) ended: usize,
    pub(super) told: &'a Told,
}

/// Whether the open requests lead from `values` to `last` in some order that respects real time. `done` has the ids of the
/// requests that have taken effect, with their sums.
pub(super) fn is_explained(
    open: &[Record<'_>],
    values: Values,
    done: &[(u64, Vec<Option<i64>>)],
    last: Values,
) -> bool {
    let may_be_left_out =
        |record: &Record<'_>| matches!(record.told, Told::Unknown | Told::Forgotten | Told::NotApplied);
    if values == last && open.iter().all(may_be_left_out) {
        return true;
    }
    (0..open.len()).any(|place| {
        let mut rest = open.to_vec();
        let Record { request, began, told, .. } = rest.remove(place);
        if rest.iter().any(|other| other.ended < began && !may_be_left_out(other)) {
            return false;
        }
        let earlier = done.iter().find(|(id, _)| *id == request.id).map(|(_, sums)| sums);
        let fits = |sums: &[Option<i64>]| match told {
            Told::Done(known) => known.iter().zip(sums).all(|(known, sum)| known.is_none() || known == sum),
            other => matches!(other, Told::Unknown | Told::Forgotten),
        };
        match (told, earlier) {
            (Told::Read(seen), _) => {
                request.lines.iter().map(|(key, _)| &values[*key]).eq(seen) && is_explained(&rest, values, done, last)
            }
            (_, Some(sums)) => fits(sums) && is_explained(&rest, values, done, last),
            (Told::Refused(line), None) => {
                let first = request.lines.iter().position(|line| !holds(*line, values));
                first == Some(*line) && is_explained(&rest, values, done, last)
            }
            (_, None) => {
                let (after, sums) = carry_out(request, values);
                let is_possible = request.lines.iter().all(|line| holds(*line, values)) && fits(&sums);
                is_possible && is_explained(&rest, after, &[done, &[(request.id, sums)]].concat(), last)
            }
        }
    })
}

fn holds((key, op): (usize, Op), values: Values) -> bool {
    match op {
        Op::Add(amount) => values[key].unwrap_or(0) + amount >= 0,
        Op::Absent => values[key].is_none(),
        Op::Get | Op::Delete => true,
    }
}

fn carry_out(request: &Request, mut values: Values) -> (Values, Vec<Option<i64>>) {
    let mut sums = Vec::new();
    for &(key, op) in &request.lines {
        match op {
            Op::Add(amount) => values[key] = Some(values[key].unwrap_or(0) + amount),
            Op::Delete => values[key] = None,
            Op::Get | Op::Absent => {}
        }
        sums.push(values[key].filter(|_| matches!(op, Op::Add(_))));
    }
    (values, sums)
}
