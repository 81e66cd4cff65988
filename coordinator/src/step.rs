//! Step numbers, by which a request's state machine matches each event to the action that caused it.

/// The number of one step of a request. The driver copies it from an action to each event that results from the action.
///
/// - A [`Write`](crate::Write) gives each action a number of its own.
/// - A [`Register`](crate::Register) gives the same number to all actions of a step, and ignores events from earlier
///   steps.
/// - A [`Read`](crate::Read) needs no numbers, because it has only one request to each node at a time. Its actions have
///   the default number, which the other state machines never use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StepNumber(u32);

impl StepNumber {
    /// The number after this one.
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
