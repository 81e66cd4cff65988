//! What holds for several clients in an eventual bucket.
//!
//! A read must know a write if their quorums overlap, or if its context comes from an answer that knew the write. It then has
//! what that write stored, unless another write or a TTL has removed that. And it lacks what that write removed.

mod marks;
mod removals;
mod ttls;

use serde_json::Value;

use crate::copy::Calls;
use crate::history::{Answer, Bucket, Call, KeyHistory, Kind, Operation, Quorum};
use crate::{Circumstances, Violation};
use marks::Mark;

/// Clients write this member of an object only together with a [`PRICE`], and remove neither by itself. So an object with only
/// this member is a fragment that no client has written.
pub(crate) const COUNT: &str = "count";
/// See [`COUNT`].
pub(crate) const PRICE: &str = "price";

/// A broken promise, and what is wrong.
type Finding = (&'static str, String);

struct Judge<'a> {
    bucket: Bucket,
    calls: &'a [Call],
    circumstances: &'a Circumstances,
    /// What each call has sent or read.
    marks: Vec<Vec<Mark>>,
    /// Each mark that was sent, with the first call that sent it. Later ones are PUTs of a document that was read.
    origins: Vec<(Mark, usize)>,
    /// The writes that the answer to each call must know.
    known: Vec<Calls>,
}

pub(crate) fn judge(history: &KeyHistory, circumstances: &Circumstances) -> Result<(), Violation> {
    let judge = Judge::new(history, circumstances);
    for call in (0..history.calls.len()).filter(|&call| matches!(history.calls[call].answer, Answer::Read(_))) {
        let checks = [Judge::phantom, Judge::duplicate, Judge::fragment, Judge::returned, Judge::lost];
        if let Some((promise, what)) = checks.iter().find_map(|check| check(&judge, call)) {
            return Err(Violation { promise, call, what });
        }
    }
    // An increment is the only one of its amount, so its digit in the sum is 1.
    for (call, Call { request, answer, .. }) in history.calls.iter().enumerate() {
        if let (Operation::Add(_, amount), Answer::Written(Some(sum))) = (&request.operation, answer)
            && sum / amount % 4 != 1
        {
            return Err(Violation { promise: "the sum has its own increment", call, what: format!("got {sum}") });
        }
    }
    Ok(())
}

impl<'a> Judge<'a> {
    fn new(KeyHistory { bucket, calls, .. }: &'a KeyHistory, circumstances: &'a Circumstances) -> Self {
        let marks = calls.iter().map(marks::of_call).collect();
        let mut judge = Self { bucket: *bucket, calls, circumstances, marks, origins: Vec::new(), known: Vec::new() };
        for write in (0..calls.len()).filter(|&call| calls[call].request.operation != Operation::Get) {
            let new: Vec<_> = judge.marks[write].iter().filter(|mark| judge.origin(mark).is_none()).cloned().collect();
            judge.origins.extend(new.into_iter().map(|mark| (mark, write)));
        }
        (0..calls.len()).for_each(|call| judge.known.push(judge.must_know(call)));
        judge
    }

    fn must_know(&self, index: usize) -> Calls {
        let call = &self.calls[index];
        let inherited = call.request.context.map_or(0, |source| self.known[source]);
        if call.request.operation != Operation::Get {
            // The edit of a document cannot vouch for fields that its node lacks.
            return 1 << index | if self.is_document() { 0 } else { inherited };
        }
        let earlier = self.writes_until(index).filter(|&write| self.calls[write].precedes(call));
        let is_sent_once = |mark: &&Mark| self.senders(mark, index).count() == 1;
        let shown = self.marks[index].iter().filter(is_sent_once).filter_map(|mark| self.origin(mark));
        earlier.chain(shown).fold(inherited, |known, write| known | 1 << write)
    }

    fn is_document(&self) -> bool {
        self.bucket.kind == Kind::Merge
    }

    fn origin(&self, mark: &Mark) -> Option<usize> {
        self.origins.iter().find(|(sent, _)| sent == mark).map(|(_, origin)| *origin)
    }

    /// The writes that may have had an effect by the end of a call.
    fn writes_until(&self, call: usize) -> impl Iterator<Item = usize> {
        let begun = (0..self.calls.len()).take_while(move |&it| self.calls[it].began <= self.calls[call].ended);
        begun.filter(|&write| self.calls[write].may_have_written())
    }

    fn senders(&self, mark: &Mark, read: usize) -> impl Iterator<Item = usize> {
        self.writes_until(read).filter(move |&write| self.marks[write].contains(mark))
    }

    fn knows(&self, call: usize, write: usize) -> bool {
        self.known[call] >> write & 1 == 1 && !self.may_be_lost(write, call)
    }

    /// Whether a disk was lost, before the end of the call, that may have had the only copy of a write.
    fn may_be_lost(&self, write: usize, call: usize) -> bool {
        let (write, end) = (&self.calls[write], self.calls[call].ended);
        let losses = self.circumstances.losses.iter().filter(|loss| write.began <= *loss.end() && *loss.start() <= end);
        // A replica is refilled before the next loss. A fallback is not.
        let copies = if write.is_acknowledged() && write.request.quorum != Quorum::One { 2 } else { 1 };
        let is_taken_along = |(region, at)| write.depends_on(region) && (write.began..=end).contains(&at);
        !write.has_majority() && losses.count() >= copies || self.circumstances.lost_region.is_some_and(is_taken_along)
    }

    fn phantom(&self, read: usize) -> Option<Finding> {
        let mark = self.marks[read].iter().find(|mark| self.senders(mark, read).next().is_none())?;
        Some(("a read has only what clients wrote", format!("has {mark}")))
    }

    fn duplicate(&self, read: usize) -> Option<Finding> {
        let shown = marks::shown_by(&self.calls[read]);
        let (_, mark) = shown.iter().enumerate().find(|(place, mark)| shown[..*place].contains(mark))?;
        Some(("each write counts once", format!("has {mark} twice")))
    }

    fn fragment(&self, read: usize) -> Option<Finding> {
        let document = &self.calls[read].versions().first()?.value;
        let is_fragment = |object: &&Value| object.get(COUNT).is_some() && object.get(PRICE).is_none();
        let object = document.as_object()?.values().chain([document]).find(is_fragment)?;
        Some(("an object is whole or gone", format!("has {object}, without a {PRICE}")))
    }

    fn returned(&self, read: usize) -> Option<Finding> {
        self.marks[read].iter().find_map(|mark| {
            let origin = self.origin(mark)?;
            let end = self.end_of(mark, origin, read)?;
            let restores = |save| self.saves_removed_object(save, mark, read) || self.may_have_expired(origin, save);
            let mut saves = self.senders(mark, read).filter(|&save| save != origin);
            let is_restored = saves.any(|save| restores(save) && self.end_of(mark, save, read).is_none());
            (!is_restored).then(|| ("nothing that was removed returns", format!("has {mark}, which {end}")))
        })
    }

    /// Says why a read must lack the mark that `origin` wrote.
    fn end_of(&self, mark: &Mark, origin: usize, read: usize) -> Option<String> {
        // A write without a context learns from the other replicas what it replaces. A read may see it before it has done so.
        let is_complete = |write: usize| {
            let call = &self.calls[write];
            call.precedes(&self.calls[read]) || call.request.context.is_some() && !self.is_document()
        };
        let is_weak = self.bucket.is_sloppy || !self.calls[origin].has_majority();
        let may_be_stray = is_weak && self.calls[read].survey.is_none();
        let is_complete = |write| is_complete(write) && !(may_be_stray && self.circumstances.allows_stray_copies);
        let mut known = self.writes_until(read).filter(|&write| self.knows(read, write) && is_complete(write));
        let ends_it = |write| self.removes(write, mark, origin) && !self.may_write_beside(write, mark, origin, read);
        let removal = known.find(|&write| ends_it(write)).map(|it| format!("#{it} has removed"));
        removal.or_else(|| self.has_expired(origin, read).then(|| "has expired".into()))
    }

    fn lost(&self, read: usize) -> Option<Finding> {
        let mut known = self.origins.iter().filter(|(_, origin)| self.knows(read, *origin));
        let (mark, origin) = known.find(|(mark, origin)| !self.is_accounted_for(mark, *origin, read, &mut 0))?;
        let promise = match self.calls[*origin].precedes(&self.calls[read]) {
            true => "no acknowledged write is lost",
            false => "a read with a context never goes back",
        };
        Some((promise, format!("has neither {mark} of #{origin}, nor what may have replaced it")))
    }

    /// Whether the read shows a weak write whose second copy may have a later timestamp than `origin`.
    fn may_be_behind_stray_copy(&self, origin: usize, read: usize) -> bool {
        let mut shown = self.marks[read].iter().filter_map(|mark| self.origin(mark)).map(|write| &self.calls[write]);
        self.circumstances.allows_stray_copies
            && self.bucket.kind == Kind::Lww
            && self.calls[read].survey.is_none()
            && shown.any(|write| !write.has_majority() && write.ended >= self.calls[origin].began)
    }

    /// Whether a read has the mark, or has a reason to lack it. A plain version gives way only to one that is accounted for in
    /// turn, or to a delete.
    fn is_accounted_for(&self, mark: &Mark, origin: usize, read: usize, visited: &mut Calls) -> bool {
        *visited |= 1 << origin;
        let replaces_it = |write: usize| {
            if *visited >> write & 1 == 1 || !self.may_remove(write, mark, origin) {
                return false;
            }
            let successor = self.marks[write].first().filter(|_| !self.is_document());
            successor.is_none_or(|mark| self.is_accounted_for(mark, write, read, visited))
        };
        self.marks[read].contains(mark)
            || self.may_be_lost(origin, read)
            || self.may_be_behind_stray_copy(origin, read)
            || self.writes_until(read).any(replaces_it)
            || self.may_have_expired(origin, read)
            || self.saves_removed_object(origin, mark, read)
    }
}
