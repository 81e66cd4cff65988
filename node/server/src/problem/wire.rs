//! Converts problems to and from the form in which members send them to each other.
//!
//! Members may run different releases, so the receiver may not know a variant. A problem therefore travels as JSON,
//! together with its text and its consequences. If the receiver cannot parse the JSON, it keeps the rest as a
//! [`Problem::Worded`]. Below cluster version 11, members send only the text, an [`Advice`].
//!
//! The *consequences* are two flags: `stores_nothing` means that the member counts for no write quorum, and `degrades`
//! that the cluster is not healthy.

use rondo_api::reports::ReportedProblem;
use rondo_api::{Advice, Check};
use rondo_storage::store::StoreStatus;

use super::{Audience, FullAudience, Problem, Subject};

/// A reader that may see no bucket, key or access token. If a problem's text for this reader differs from the full
/// text, the problem contains restricted names.
pub(super) struct RestrictedAudience;

impl Audience for RestrictedAudience {
    fn sees_bucket(&self, _: &str) -> bool {
        false
    }

    fn sees_keys(&self, _: &str) -> bool {
        false
    }

    fn sees_tokens(&self) -> bool {
        false
    }
}

impl Problem {
    /// The problem as a member sends it. This includes all that a release needs if it does not know the variant.
    pub(crate) fn reported(&self) -> ReportedProblem {
        let advice = self.advice(&FullAudience);
        ReportedProblem {
            value: serde_json::to_string(self).expect("invariant: a problem has no maps, so it is valid JSON"),
            is_restricted: advice != self.advice(&RestrictedAudience),
            stores_nothing: self.stores_nothing(),
            degrades: self.degrades(),
            advice,
        }
    }

    /// The problem that a member has sent. A variant of a later release keeps its text and its consequences.
    pub(crate) fn from_reported(reported: ReportedProblem) -> Self {
        let ReportedProblem { value, advice, is_restricted, stores_nothing, degrades } = reported;
        // The subject decides who may see the text. `Unknown` shows it only to administrators.
        let subject = is_restricted.then_some(Subject::Unknown);
        serde_json::from_str(&value).unwrap_or(Self::Worded { advice, subject, stores_nothing, degrades })
    }

    /// Recovers the problems from the text that a member sends below cluster version 11. `advice.check` names the
    /// health check that found them. **No code but this function and its helpers may parse a problem's sentence.**
    pub(crate) fn from_advice(member: &str, advice: Advice) -> Vec<Self> {
        let check = Check::named(&advice.check);
        if check == Some(Check::Disk)
            && let Some(problems) = parse_full_disk(member, &advice.problem)
        {
            return problems;
        }

        let subject = parse_subject(check, &advice.problem);

        // A failed disk is recognised by this release's own sentence, because a member of this release also sends text
        // until the upgrade is finished.
        let has_failed_disk = advice.problem == Self::DiskFailed { member: member.into() }.to_string();
        let stores_nothing = has_failed_disk || check == Some(Check::HungDisk);
        vec![Self::Worded { advice, subject, stores_nothing, degrades: stores_nothing }]
    }
}

/// The problems in a sentence that reports a full disk. Releases up to 0.5.0 list all troubles of a store in one
/// sentence, and a full disk comes first.
fn parse_full_disk(member: &str, sentence: &str) -> Option<Vec<Problem>> {
    let full = format!("the disk of {member} has a problem: {}", StoreStatus::DISK_FULL);
    let rest = sentence.strip_prefix(&full)?;

    let mut problems = vec![Problem::DiskFull { member: member.into() }];
    if let Some(trouble) = rest.strip_prefix("; ") {
        problems.push(Problem::DiskTrouble { member: member.into(), trouble: trouble.into() });
    }
    Some(problems)
}

/// The *subject* of a sentence: the key, index, group or access token that it names, which not every client may see.
fn parse_subject(check: Option<Check>, sentence: &str) -> Option<Subject> {
    // The bucket follows the key or the indexed fields. Those can contain any text, so the last mention of a bucket
    // counts.
    let rest = sentence.rsplit_once(" in bucket ").map_or("", |(_, rest)| rest);
    let bucket = rest.split(' ').next().unwrap_or_default().to_owned();

    match check? {
        Check::Keys => Some(Subject::Key { bucket }),
        Check::Index => Some(Subject::Index { bucket }),
        Check::Group => Some(Subject::Group { bucket }),
        Check::Token => Some(Subject::Token),
        _ => None,
    }
}
