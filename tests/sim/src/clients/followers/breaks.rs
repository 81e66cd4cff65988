//! A follower whose work fails, so that it breaks off after any event and asks again. That must not keep it from its end.

use rondo_model::HttpResponse;

use super::judge::Asked;
use crate::exclusions;
use crate::world::World;

/// Name of the invariant.
pub const PROGRESS: &str = "each event that a follower has handled is progress";

/// How often in a row a follower may stay at its place. A change that is stored during a request has no id of its own yet.
const STAYS_MAX: usize = 3;
/// How often a follower breaks off in a row. Then it reads a whole response, so that a run stays short.
const BREAKS_MAX: usize = 12;

/// What a follower has done since its last whole response.
#[derive(Default)]
pub(super) struct Breaks {
    pub(super) count: usize,
    stays: usize,
}

impl World {
    /// Takes a response, or only its first events. Returns whether the follower has caught up.
    pub(super) fn take_or_break(&mut self, index: usize, asked: Asked, mut response: HttpResponse) -> bool {
        let (follower, body) = (&mut self.followers[index], &response.body);
        if follower.taken != asked.taken {
            return false;
        }
        let ends = body.match_indices("\ndata: {\"key\"").filter_map(|(at, _)| Some(at + body[at..].find("\n\n")?));
        let handled = if follower.breaks.count == 0 { self.random.index(8) } else { self.random.index(2) };
        let Some(end) = ends.take(3).nth(handled).filter(|_| follower.breaks.count < BREAKS_MAX) else {
            follower.breaks = Breaks::default();
            return self.take_response(index, &asked, &response);
        };
        let before = follower.id.clone();
        response.body.truncate(end);
        self.take_response(index, &asked.without_end(), &response);
        let follower = &mut self.followers[index];
        let stays = if follower.id == before { follower.breaks.stays + 1 } else { 0 };
        follower.breaks = Breaks { count: follower.breaks.count + 1, stays };
        let found = (stays == STAYS_MAX).then(|| format!("the follower of {} stays at {before:?}", follower.bucket));
        let found = found.filter(|_| !exclusions::WRONG_CLOCKS.applies_if(self.clocks_are_wrong_from.is_some()));
        self.violated(PROGRESS, found);
        self.history.count("breaks of followers");
        false
    }
}
