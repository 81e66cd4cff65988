//! Defines [`OwnFindings`], the results of the checks that a member makes of itself (`overview/checks.rs`). The node
//! that builds the status of the cluster collects them from all members.
//!
//! They travel in one of two messages. From cluster version 11 on, a [`ProblemReport`] carries each problem as a value.
//! Below that version, [`WordedFindings`] carry only the text. Neither message has the fields `lags`, `reach` and
//! `backlogs`, which the collecting node requests separately.

use rondo_antientropy::Backlog;
use rondo_api::reports::{Lags, ProblemReport, Reach, WordedFindings};

use crate::problem::{FullAudience, Problem};

/// What a member finds wrong with itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnFindings {
    /// The member's problems.
    pub problems: Vec<Problem>,
    /// The partitions in which the member's reads do not count for a quorum, because it waits for a refill. They are
    /// sorted.
    pub untrusted: Vec<u16>,
    /// Set by the collecting node if the member has not responded.
    pub is_silent: bool,
    /// How many seconds each other region is behind the member.
    pub lags: Lags,
    /// The regions that the member cannot reach, and the `untrusted` partitions in which its reads already count for
    /// buckets with a low N.
    pub reach: Option<Reach>,
    /// The replicas that the member knows to lack writes. It may be one of them itself.
    pub backlogs: Vec<Backlog>,
}

impl OwnFindings {
    /// Whether the member may lack writes that it has acknowledged in this partition.
    pub fn may_lack(&self, partition: u16) -> bool {
        self.is_silent || self.is_listed_as_untrusted(partition)
    }

    /// Whether the member's reads count in this partition, in a bucket with this N.
    pub fn is_trusted(&self, partition: u16, n: u8) -> bool {
        if !self.is_listed_as_untrusted(partition) {
            return true;
        }

        // While a partition waits for a refill, its reads may already count for the buckets with an N of up to `n_max`.
        let Some(reach) = &self.reach else { return false };
        reach.partly_trusted.get(&partition).is_some_and(|n_max| n <= *n_max)
    }

    fn is_listed_as_untrusted(&self, partition: u16) -> bool {
        self.untrusted.binary_search(&partition).is_ok()
    }

    /// Whether the member can [store nothing](Problem::stores_nothing), for example because its disk is full.
    pub fn stores_nothing(&self) -> bool {
        self.problems.iter().any(Problem::stores_nothing)
    }

    /// The message for cluster version 11 and later.
    pub(crate) fn report(self) -> ProblemReport {
        ProblemReport { problems: self.problems.iter().map(Problem::reported).collect(), untrusted: self.untrusted }
    }

    pub(crate) fn from_report(report: ProblemReport) -> Self {
        let problems = report.problems.into_iter().map(Problem::from_reported).collect();
        Self { problems, untrusted: report.untrusted, ..Self::default() }
    }

    /// The message for cluster versions below 11.
    pub(crate) fn worded(self) -> WordedFindings {
        let advice = self.problems.iter().map(|problem| problem.advice(&FullAudience)).collect();
        WordedFindings { advice, untrusted: self.untrusted }
    }

    pub(crate) fn from_worded(member: &str, worded: WordedFindings) -> Self {
        let problems = worded.advice.into_iter().flat_map(|advice| Problem::from_advice(member, advice)).collect();
        Self { problems, untrusted: worded.untrusted, ..Self::default() }
    }
}
