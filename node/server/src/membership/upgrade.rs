//! Drives upgrades, and takes an operator's commands about them. `gossip/src/upgrade.rs` has the rules.

use std::time::Duration;

use rondo_gossip::Message;
use rondo_gossip::upgrade::{Question, Stage, Status, Upgrade, UpgradeOptions};
use rondo_ring::{ClusterVersion, NodeId};
use rondo_simulation::mutant;
use tokio::sync::oneshot;

use super::task::Task;
use super::{Membership, MembershipEvent};

/// Time limit for a command. It is reached only if the disk hangs.
const COMMAND_MAX: Duration = Duration::from_secs(25);
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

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
    #[error("the command was not confirmed in time, and may still take effect: see `rondo status`, or repeat it")]
    Unconfirmed,
}

/// Answers the operator.
pub(super) type UpgradeReply = oneshot::Sender<Result<(), UpgradeError>>;

/// This node's part in upgrades.
pub(super) struct UpgradeDriver {
    pub(super) machine: Upgrade,
    /// The hold on disk.
    held: Option<ClusterVersion>,
    next_write: Duration,
    /// The commands for which clients wait, one each.
    commands: Vec<(UpgradeCommand, UpgradeReply)>,
}

impl UpgradeDriver {
    pub(super) fn new(this: NodeId, options: UpgradeOptions, held: Option<ClusterVersion>) -> Self {
        let machine = Upgrade::new(this, rondo_host::highest_version(), options, held);
        Self { machine, held, next_write: Duration::ZERO, commands: Vec::new() }
    }
}

impl Membership {
    /// Holds or finishes an upgrade.
    pub(crate) async fn command_upgrade(&self, command: UpgradeCommand) -> Result<(), UpgradeError> {
        let (reply, answer) = oneshot::channel();
        let _ = self.events.send(MembershipEvent::Upgrade { command, reply });
        let answer = tokio::time::timeout(COMMAND_MAX, answer).await;
        answer.ok().and_then(Result::ok).unwrap_or(Err(UpgradeError::Unconfirmed))
    }
}

impl Task {
    /// Asks the members, proposes what is due, and answers operators. Must be called often.
    pub(super) fn tick_upgrade(&mut self, now: Duration) {
        let down = self.topology().map(|topology| self.down_members(topology)).unwrap_or_default();
        let Some(chain) = &mut self.chain else { return };
        for (to, question) in self.upgrade.machine.tick(&mut chain.decisions, &down, now) {
            if to == self.this.id {
                self.answer_version(question, move |task, answer| task.upgrade.machine.reply(to, &answer));
            } else {
                self.call_member(to, Message::AskVersion(question));
            }
        }
        self.store_hold(now);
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
        let Some(chain) = &mut self.chain else {
            return then(self, Message::Declined("not a member of a formed cluster".into()));
        };
        let answer = Message::Version(self.upgrade.machine.handle(question, &mut chain.decisions));
        if mutant("pledges too early") {
            return then(self, answer);
        }
        self.once_topology_is_durable(|task, written| then(task, written.map_or_else(Message::Declined, |()| answer)));
    }

    /// Begins to carry out an operator's command.
    pub(super) fn command_upgrade(&mut self, command: UpgradeCommand, reply: UpgradeReply) {
        let Some(chain) = &self.chain else { return };
        if command == UpgradeCommand::Finish {
            self.upgrade.machine.finish(self.clock.now());
        } else if self.is_version_on_its_way() || !self.upgrade.machine.hold(&chain.decisions) {
            return drop(reply.send(Err(UpgradeError::Finishing)));
        }
        self.upgrade.commands.push((command, reply));
    }

    pub(super) fn upgrade_status(&self) -> Status {
        let Some(topology) = self.topology() else { return Status::default() };
        self.upgrade.machine.status(topology, &self.down_members(topology), self.clock.now())
    }

    /// Whether a higher version is decided, but not in force here yet.
    fn is_version_on_its_way(&self) -> bool {
        let chain = self.chain.as_ref();
        chain.is_some_and(|chain| chain.decisions.known().cluster_version() > chain.in_force.cluster_version())
    }

    /// `None` while the command is being carried out.
    fn result_of(&self, command: UpgradeCommand) -> Option<Result<(), UpgradeError>> {
        if command == UpgradeCommand::Hold {
            return (self.upgrade.held == self.upgrade.machine.held()).then_some(Ok(()));
        }
        let topology = self.topology()?;
        match self.upgrade_status().stage {
            Stage::Finished => Some(Ok(())),
            _ if self.upgrade.machine.is_ordered() || self.is_version_on_its_way() => None,
            Stage::Waiting(obstacles) => {
                Some(Err(UpgradeError::Waiting(obstacles.iter().map(|one| one.describe(topology)).collect())))
            }
            _ => Some(Err(UpgradeError::Unconfirmed)),
        }
    }

    fn store_hold(&mut self, now: Duration) {
        let held = self.upgrade.machine.held();
        if held == self.upgrade.held || now < self.upgrade.next_write {
            return;
        }
        // The next write begins only after this one has ended.
        self.upgrade.next_write = Duration::MAX;
        self.write(
            move |files| files.save_held(held),
            move |task, written| {
                task.upgrade.next_write = task.clock.now() + RETRY_PAUSE;
                match written {
                    Ok(()) => task.upgrade.held = held,
                    Err(error) => tracing::error!(%error, "the hold of the upgrade could not be stored"),
                }
            },
        );
    }
}
