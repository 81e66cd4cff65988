//! Drives the last step of an upgrade, in which the cluster version rises, and carries out an operator's commands on
//! it.
//!
//! The rules are in `gossip/src/upgrade.rs`. The version rises only after each member has *pledged*, durably, never to
//! run an earlier release again (G18). An operator can *hold* the cluster at its version, which keeps a downgrade
//! possible, and later *finish* the upgrade (G19).
//!
//! `Member` is the state of the membership task, which calls [`Member::tick_upgrade`] on every tick while this node
//! serves requests. For example, `rondo upgrade finish` goes like this:
//!
//! 1. `command_upgrade` passes the command to the task, which tells the state machine and queues the command.
//! 2. On the next ticks, the state machine sends each member a `ReadinessRequest`, which asks for the highest version
//!    that it supports, and then for its pledge. Each member responds in `answer_version`.
//! 3. With all pledges, the state machine proposes a topology with the higher version to the voters, through
//!    `chain.decisions`, this node's Paxos state.
//! 4. Once this node uses that topology, `result_of_finish` has a result, and the operator gets the response.

use std::time::Duration;

use rondo_gossip::Message;
use rondo_gossip::upgrade::{ReadinessRequest, Stage, Status, Upgrade, UpgradeOptions};
use rondo_ring::{ClusterVersion, NodeId};
use rondo_simulation::mutant;
use tokio::sync::oneshot;

use super::Membership;
use super::durable::{DurableState, HasDurableState, Save, Writes, response_if_stored};
use super::member::Member;
use super::topology::TopologyVotes;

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

/// The highest version at which an operator has held the cluster, or `None` if there has never been a hold.
type Hold = Option<ClusterVersion>;
/// Takes the result of a command to the operator.
type UpgradeReply = oneshot::Sender<Result<(), UpgradeError>>;

/// This node's part in upgrades.
pub(super) struct UpgradeDriver {
    pub(super) machine: Upgrade,
    /// Tracks the saving of the hold. Its `durable` is `Some` of the `Hold` that is on disk.
    writes: Writes<Hold, Member>,
    /// The commands that are being carried out. One operator waits for each.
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
        let (reply, response) = oneshot::channel();
        self.as_member(move |member| member.begin_upgrade_command(command, reply));

        match tokio::time::timeout(COMMAND_MAX, response).await {
            Ok(Ok(result)) => result,
            // The task has dropped the command, or the time is up.
            Ok(Err(_)) | Err(_) => Err(UpgradeError::Unconfirmed),
        }
    }
}

impl Member {
    /// Asks the members about their releases, proposes what is due, and responds to operators. Must be called often.
    pub(super) fn tick_upgrade(&mut self, now: Duration) {
        let down = self.down_members(self.topology());
        let requests = self.upgrade.machine.tick(&mut self.chain.decisions, &down, now);
        for (to, request) in requests {
            // This node answers its own request like any other, and passes the response straight to its state machine.
            if to == self.task.this.id {
                self.answer_version(request, move |member, response| member.upgrade.machine.reply(to, &response));
            } else {
                self.call_member(to, Message::AskVersion(request));
            }
        }

        // This begins to write the hold to disk, if it has changed.
        self.store::<Hold>();
        self.respond_to_finished_commands();
    }

    /// Responds to each command that has a result. The others stay queued as long as their operator waits.
    fn respond_to_finished_commands(&mut self) {
        for (command, reply) in std::mem::take(&mut self.upgrade.commands) {
            let result = match command {
                UpgradeCommand::Hold => self.result_of_hold(),
                UpgradeCommand::Finish => self.result_of_finish(),
            };

            if let Some(result) = result {
                // Update the state that the rest of the node sees, so that the next status shows the result.
                self.publish();
                let _ = reply.send(result);
            } else if !reply.is_closed() {
                self.upgrade.commands.push((command, reply));
            }
        }
    }

    /// Handles a member's request about the cluster version. The response can contain a pledge, which is stored with
    /// the votes, so it is passed to `respond` only once they are durable.
    pub(super) fn answer_version(
        &mut self,
        request: ReadinessRequest,
        respond: impl FnOnce(&mut Self, Message) + Send + 'static,
    ) {
        let response = Message::Version(self.upgrade.machine.handle(request, &mut self.chain.decisions));
        if mutant("pledges too early") {
            return respond(self, response);
        }
        self.once_durable::<TopologyVotes>(|member, written| respond(member, response_if_stored(response, written)));
    }

    /// Begins to carry out an operator's command.
    fn begin_upgrade_command(&mut self, command: UpgradeCommand, reply: UpgradeReply) {
        match command {
            UpgradeCommand::Finish => self.upgrade.machine.finish(self.now()),
            UpgradeCommand::Hold => {
                // It is too late for a hold once the higher version is decided. Otherwise `hold` sets the hold, unless
                // this node has pledged, in which case it returns false.
                let is_held = !self.is_version_on_its_way() && self.upgrade.machine.hold(&self.chain.decisions);
                if !is_held {
                    let _ = reply.send(Err(UpgradeError::Finishing));
                    return;
                }
            }
        }

        self.upgrade.commands.push((command, reply));
    }

    pub(super) fn upgrade_status(&self) -> Status {
        let down = self.down_members(self.topology());
        self.upgrade.machine.status(self.topology(), &down, self.now())
    }

    /// Whether the latest decided topology (`known`) has a higher version than the one that this node uses
    /// (`in_force`). The version has then risen for good, and this node has yet to switch to it.
    fn is_version_on_its_way(&self) -> bool {
        self.chain.decisions.known().cluster_version() > self.chain.in_force.cluster_version()
    }

    /// The response to `Hold`, or `None` until the hold is on disk.
    fn result_of_hold(&self) -> Option<Result<(), UpgradeError>> {
        let is_durable = self.upgrade.writes.durable == Some(self.upgrade.machine.held());
        if is_durable { Some(Ok(())) } else { None }
    }

    /// The response to `Finish`, or `None` while the cluster is still trying to raise its version.
    fn result_of_finish(&self) -> Option<Result<(), UpgradeError>> {
        let stage = self.upgrade_status().stage;
        if matches!(stage, Stage::Finished) {
            return Some(Ok(()));
        }
        // `is_ordered` is true from the command until the higher version is decided, or the attempt ends after at most
        // 20 s.
        if self.upgrade.machine.is_ordered() || self.is_version_on_its_way() {
            return None;
        }

        // The attempt has ended without raising the version. `Waiting` has the reasons, such as a member that is down
        // or runs an earlier release.
        let Stage::Waiting(obstacles) = stage else { return Some(Err(UpgradeError::Unconfirmed)) };
        let reasons = obstacles.iter().map(|obstacle| obstacle.describe(self.topology())).collect();
        Some(Err(UpgradeError::Waiting(reasons)))
    }
}

impl DurableState<Member> for Hold {
    const NAME: &str = "the upgrade hold";

    fn writes(member: &mut Member) -> &mut Writes<Self, Member> {
        &mut member.upgrade.writes
    }

    /// Returns the job that saves the hold, or `None` if the hold on disk is up to date.
    fn unsaved(member: &mut Member) -> Option<Save<Self>> {
        let held = member.upgrade.writes.changed(&member.upgrade.machine.held())?;
        Some(Box::new(move |files| files.save_upgrade_hold(held).map(|()| held)))
    }
}
