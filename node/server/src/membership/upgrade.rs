//! Drives upgrades, and takes an operator's commands about them. `gossip/src/upgrade.rs` has the rules.

use std::time::Duration;

use rondo_gossip::Message;
use rondo_gossip::upgrade::{Question, Stage, Status, Upgrade, UpgradeOptions};
use rondo_ring::{ClusterVersion, NodeId};
use rondo_simulation::mutant;
use tokio::sync::oneshot;

use super::Membership;
use super::durable::{Durable, HasDurableState, Save, Writes};
use super::member::Member;
use super::topology::Votes;

/// Time limit for a command. It is reached only if the disk hangs.
const COMMAND_MAX: Duration = Duration::from_secs(25);

/// What an operator can do about an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeCommand {
    /// The cluster keeps its version until an operator finishes the upgrade.
    Hold,
    /// The cluster version rises now.
    Finish,
}

/// Why a command about an upgrade has failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum UpgradeError {
    /// The cluster version cannot rise, for these reasons.
    #[error("the upgrade cannot be finished: {}", .0.join("; "))]
    Waiting(Vec<String>),
    /// This node has pledged already.
    #[error("the upgrade is being finished, and cannot be held now")]
    Finishing,
    /// A member or a disk is too slow, or this node stops.
    #[error("the command was not confirmed in time, and may still take effect: check `rondo status`, or retry")]
    Unconfirmed,
}

/// The highest version at which an operator has held the cluster.
type Hold = Option<ClusterVersion>;
/// Answers the operator.
type UpgradeReply = oneshot::Sender<Result<(), UpgradeError>>;

/// This node's part in upgrades.
pub(super) struct UpgradeDriver {
    pub(super) machine: Upgrade,
    writes: Writes<Hold, Member>,
    /// The commands for which clients wait, one each.
    commands: Vec<(UpgradeCommand, UpgradeReply)>,
}

impl UpgradeDriver {
    pub(super) fn new(this: NodeId, options: UpgradeOptions, held: Option<ClusterVersion>) -> Self {
        let machine = Upgrade::new(this, rondo_host::highest_version(), options, held);
        Self { machine, writes: Writes::new(Some(held)), commands: Vec::new() }
    }
}

impl Membership {
    /// Holds or finishes an upgrade.
    pub(crate) async fn command_upgrade(&self, command: UpgradeCommand) -> Result<(), UpgradeError> {
        let (reply, answer) = oneshot::channel();
        self.as_member(move |member| member.command_upgrade(command, reply));
        let answer = tokio::time::timeout(COMMAND_MAX, answer).await;
        answer.ok().and_then(Result::ok).unwrap_or(Err(UpgradeError::Unconfirmed))
    }
}

impl Member {
    /// Asks the members, proposes what is due, and answers operators. Must be called often.
    pub(super) fn tick_upgrade(&mut self, now: Duration) {
        let down = self.down_members(self.topology());
        for (to, question) in self.upgrade.machine.tick(&mut self.chain.decisions, &down, now) {
            if to == self.task.this.id {
                self.answer_version(question, move |member, answer| member.upgrade.machine.reply(to, &answer));
            } else {
                self.call_member(to, Message::AskVersion(question));
            }
        }
        self.store::<Hold>();
        for (command, reply) in std::mem::take(&mut self.upgrade.commands) {
            if let Some(result) = self.result_of(command) {
                self.publish();
                let _ = reply.send(result);
            } else if !reply.is_closed() {
                self.upgrade.commands.push((command, reply));
            }
        }
    }

    /// Answers a question about the cluster version, once the pledge in the answer is durable.
    pub(super) fn answer_version(
        &mut self,
        question: Question,
        then: impl FnOnce(&mut Self, Message) + Send + 'static,
    ) {
        let answer = Message::Version(self.upgrade.machine.handle(question, &mut self.chain.decisions));
        if mutant("pledges too early") {
            return then(self, answer);
        }
        self.once_durable::<Votes>(|member, written| then(member, written.map_or_else(Message::Declined, |()| answer)));
    }

    /// Begins to carry out an operator's command.
    fn command_upgrade(&mut self, command: UpgradeCommand, reply: UpgradeReply) {
        if command == UpgradeCommand::Finish {
            self.upgrade.machine.finish(self.now());
        } else if self.is_version_on_its_way() || !self.upgrade.machine.hold(&self.chain.decisions) {
            return drop(reply.send(Err(UpgradeError::Finishing)));
        }
        self.upgrade.commands.push((command, reply));
    }

    pub(super) fn upgrade_status(&self) -> Status {
        self.upgrade.machine.status(self.topology(), &self.down_members(self.topology()), self.now())
    }

    /// Whether a higher version is decided, but not in force here yet.
    fn is_version_on_its_way(&self) -> bool {
        self.chain.decisions.known().cluster_version() > self.chain.in_force.cluster_version()
    }

    /// `None` while the command is being carried out.
    fn result_of(&self, command: UpgradeCommand) -> Option<Result<(), UpgradeError>> {
        if command == UpgradeCommand::Hold {
            return (self.upgrade.writes.durable == Some(self.upgrade.machine.held())).then_some(Ok(()));
        }
        let topology = self.topology();
        match self.upgrade_status().stage {
            Stage::Finished => Some(Ok(())),
            _ if self.upgrade.machine.is_ordered() || self.is_version_on_its_way() => None,
            Stage::Waiting(obstacles) => {
                Some(Err(UpgradeError::Waiting(obstacles.iter().map(|one| one.describe(topology)).collect())))
            }
            _ => Some(Err(UpgradeError::Unconfirmed)),
        }
    }
}

impl Durable<Member> for Hold {
    const NAME: &str = "the upgrade hold";

    fn writes(member: &mut Member) -> &mut Writes<Self, Member> {
        &mut member.upgrade.writes
    }

    fn unsaved(member: &mut Member) -> Option<Save<Self>> {
        let held = member.upgrade.writes.changed(&member.upgrade.machine.held())?;
        Some(Box::new(move |files| files.save_held(held).map(|()| held)))
    }
}
