//! Deliberate defects of the driver, which the checkers must find. They prove that each checker can fail.

/// The defect of every node in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mutant {
    /// No defect.
    #[default]
    None,
    /// Writes are acknowledged before they are on disk, and nearly a third of the commits fail.
    AcknowledgesTooEarly,
    /// A node that lost its disk keeps its storage instance id, and its clock is set back.
    ReusesDots,
    /// Replicas answer reads as if objects with only tombstones did not exist.
    FiltersTombstones,
    /// Replicas forget what an object has replaced before they merge it.
    ForgetsWhatWasReplaced,
    /// Reads use R=1.
    ReadsOne,
    /// Reads ignore their context.
    IgnoresContexts,
    /// Replicas sometimes answer with the value of another key.
    MixesUpKeys,
    /// Some answers do not reach their client.
    SwallowsAnswers,
    /// Some answers reach their client twice.
    AnswersTwice,
    /// Every failed write is reported as not applied.
    DeniesWrites,
    /// Nodes do not refill, do not compare replicas, and do not repair other replicas after a read.
    NeverHeals,
    /// Hints are never delivered.
    KeepsHints,
    /// A page of a listing lacks its last key.
    ListsTooLittle,
    /// A node ignores what other nodes remember of its disk.
    BelievesItsDisk,
    /// A proposer counts each vote for another voter as well, so one voter is not needed.
    CountsVotesTwice,
    /// While a partition moves, a write counts receivers as if they had acknowledged it.
    OldOwnersSuffice,
    /// A receiver reports a copy as complete when it begins.
    CompletesTooEarly,
    /// Stores answer reads that were planned for earlier owners.
    ServesOldReaders,
    /// Replicas compare the fence before a write enters the store, which it does later.
    ComparesFenceFirst,
    /// Requests carry the epoch of the topology at the time when they leave their sender, not when they were planned.
    StampsWhenSending,
    /// A phase ends only when every member has installed the topology.
    WaitsForEverybody,
    /// A replica that refuses an operation because the partition has moved does not name the present owners.
    RefusesMoved,
    /// Anti-entropy takes every node for an owner of everything.
    CopiesEverything,
    /// Nodes keep the partitions that they own no longer.
    NeverRemoves,
    /// Nodes keep the rows of a bucket that they own no longer after a resize.
    NeverSheds,
    /// Owners merge versions that they have seen replaced.
    TakesWhatWasReplaced,
    /// Owners say that they have compared their data, but do not.
    SkipsRounds,
    /// Owners never agree on what all of them have seen.
    NeverSettles,
    /// An owner does not tell a node that copies its data what it has seen.
    TellsNothing,
    /// An owner promises a round although versions from earlier ones are still on their way to its disk.
    PromisesAtOnce,
    /// A leader relies on its lease for ten seconds.
    StretchesLeases,
    /// A new leader relies on its own copy of a key.
    JudgesAlone,
    /// An owner takes versions from leaders of earlier rounds.
    AcceptsFromAnyLeader,
    /// A node that removes a partition still takes its writes for replaced ones later.
    KeepsOldContexts,
    /// A member reports its pledge to a cluster version before that is on disk.
    PledgesTooEarly,
}
