//! The number by which a machine knows which of its actions an event answers.

/// The number of a step of a request. The driver takes it from an action, and returns it with each event that answers the action.
///
/// A [`Write`](crate::Write) numbers each action. A [`Register`](crate::Register) gives one number to all actions of a step, and
/// an event means nothing in a later one. A [`Read`](crate::Read) needs none, because it asks each node one thing at a time. Its
/// actions have the default, which the other machines give to no action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StepNumber(u32);

impl StepNumber {
    /// The number after this one.
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
