//! Words the remedy for each [`Problem`] in a health report: what an operator can do about it, usually with the command
//! to run.
//!
//! A remedy follows a sentence that says what is wrong (`sentence.rs`), and has no final full stop. Its "it" or "they"
//! is the subject of that sentence, usually a member. For example, a sentence says that n3 is down, and the remedy is
//! "Start it again, and it will catch up. If it will not come back: rondo remove n3".
//!
//! The main function is one table, in which the first arm that matches wins. The *audience* is the client that asks,
//! whose access token may not see every bucket.

use rondo_antientropy::ReapingDelay;
use rondo_coordinator::WaitReason;

use super::sentence::zone_in_words;
use super::{
    Absence, Audience, MoveBlocker, NewNodes, Problem, ReplicaCapacity, Shortage, Subject, UNSET_ZONE, WayOut,
};

impl Problem {
    /// What to do about this problem. A command has a placeholder for a bucket that the audience may not know.
    pub(super) fn remedy(&self, audience: &dyn Audience) -> String {
        let bucket_arg = |bucket: &str| if audience.sees_bucket(bucket) { bucket.to_owned() } else { "BUCKET".into() };

        match self {
            Self::Absent { member, why: Absence::Down, way_out, down } => {
                format!("Start it again, and it will catch up. {}", how_to_give_up(member, *way_out, down))
            }
            // Here, an absent member is not down. It was removed, or it fails the requests of this node.
            Self::Absent { .. } | Self::AwaitsRefill { .. } | Self::UnderReplicated => {
                "This usually resolves itself. Run rondo events to see what happened".into()
            }
            Self::NoReport { .. } => "Its own checks are missing from this report. Try again".into(),
            // Requests fail in some partitions, to which "their" refers.
            Self::NoQuorum { shortage: Shortage::Readers | Shortage::Writers, .. } => {
                "Too many of their replicas are down or missing data. Bring those nodes back".into()
            }
            Self::NoQuorum { shortage: Shortage::Disks, .. } => {
                "Too many of their replicas cannot write to their disks. Free up or repair those disks".into()
            }
            // `rondo recover` has given up most replicas of some keys of a linearizable bucket.
            Self::BucketLost { bucket } => format!(
                "Restore the keys with rondo restore, from a backup or with --disks. Or accept that the bucket's \
                 counters may go backwards: rondo bucket accept-loss {}",
                bucket_arg(bucket)
            ),
            // A conversion to another mode or N copies the keys aside, and then writes them back. `written` is `None`
            // during the first step, in which the bucket is unchanged.
            Self::BucketConverting { bucket, written: None, .. } => {
                format!("Wait, or reopen the bucket as it was: rondo bucket convert {} --cancel", bucket_arg(bucket))
            }
            // The keys are being written back, and no replica has a part of the copy that was made of them.
            Self::BucketConverting { bucket, waits_for: Some(WaitReason::Copy), .. } => format!(
                "Bring back the nodes that had it. Or give up the remaining keys, and restore them from a backup: \
                 rondo bucket convert {} --cancel --accept-loss",
                bucket_arg(bucket)
            ),
            Self::BucketConverting { waits_for: Some(_), .. } => {
                "No key is lost. It continues once every member is up or removed, and has free disk space".into()
            }
            Self::BucketConverting { .. } => "Wait. It finishes by itself, even if its command has ended".into(),
            // `room` is the number of members, or of replica slots, that limits N.
            Self::DefaultNTooHigh { room, .. } => {
                format!("{}, or lower the default N: rondo bucket defaults n={}", room.enlargement(), room.replicas())
            }
            Self::BucketNTooHigh { bucket, is_linearizable: true, room, .. } if audience.sees_bucket(bucket) => {
                let command = format!("rondo bucket convert {bucket} n={}", room.replicas());
                format!("{}, or lower its N, which pauses the bucket: {command}", room.enlargement())
            }
            Self::BucketNTooHigh { bucket, room, .. } => {
                let command = format!("rondo bucket set {} n={}", bucket_arg(bucket), room.replicas());
                format!("{}, or lower its N: {command}", room.enlargement())
            }
            // Deleted objects or expired documents stay on disk, because a member does not respond or keeps a hint.
            Self::ReapingDelayed { delay: ReapingDelay::NoAnswer | ReapingDelay::Hint, .. } | Self::DocumentsKept { .. } => {
                "They are cleaned up once that member responds or is removed".into()
            }
            Self::ReapingDelayed { .. } => "This usually resolves itself within minutes".into(),
            Self::MixedReleases { .. } => {
                "Upgrade the remaining nodes: new features are enabled only when all nodes run the new release".into()
            }

            Self::RegionDown { region } => format!(
                "It will catch up when it is back. If it is permanently lost and all its nodes are stopped: rondo \
                 recover --lost {region}"
            ),
            Self::LinkDown { .. } => {
                "Fix the network: nodes do not route through a third region. Both regions catch up once the link is back"
                    .into()
            }
            Self::RegionTooSmall { region, .. } => format!(
                "Start nodes with --region {region}. Until then, later regions hold the missing replicas if they have \
                 free slots"
            ),
            Self::RegionLags { .. } => {
                "After an outage, this resolves itself. Otherwise the link is too slow: rondo hints shows the backlog"
                    .into()
            }
            // These members are in a region without replica slots.
            Self::RegionUnused { members, .. } => format!(
                "To store replicas there: rondo spread. If the region is no longer needed or its name is a mistake, \
                 have each of its members leave: rondo leave {}",
                members.first().map_or("NODE", String::as_str)
            ),
            // Some buckets have all their replicas in this one of several regions.
            Self::OnlyOneRegion { region, default_n, .. } => format!(
                "If {region} is lost, so is this data. To keep replicas in every region: rondo spread. To leave it as \
                 it is: rondo bucket defaults n={default_n}"
            ),
            Self::ZonesUneven { additions, .. } => {
                format!("Add {}", Vec::from_iter(additions.iter().map(NewNodes::in_words)).join(" and "))
            }
            // The member runs in the zone `actual`, but its replicas are placed as if it were in the zone `placed`.
            Self::OutsideItsZone { member, actual, placed } if placed == UNSET_ZONE => {
                format!("Record its zone: rondo zone {member} {actual}")
            }
            Self::OutsideItsZone { member, actual, placed } => format!(
                "Restart it in zone {placed}, or correct its `zone` setting. To keep it where it is: rondo zone \
                 {member} {actual}"
            ),
            // Members with replicas of the same keys run on one machine.
            Self::SharedMachine { .. } => {
                "Add or uncordon a machine, then delete the newest of these pods so that it is rescheduled there".into()
            }

            // `relief` says which new nodes would take enough data off this disk.
            Self::DiskAlmostFull { relief: Some(nodes), .. } => {
                format!("Add {}, make the volume larger, or delete data", nodes.in_words())
            }
            Self::DiskAlmostFull { relief: None, .. } => "Make the volume larger, or delete data".into(),
            Self::DiskFull { .. } | Self::DiskFailed { .. } | Self::DiskTrouble { .. } => {
                "See the node's log for details: rondo log".into()
            }
            // A member refuses repairs and hints, to leave the rest of its disk to clients.
            Self::RepairsPaused { missing } => how_to_make_room(&missing.member),
            // A member would have no room for its share of the data if the members that are down were removed.
            Self::NoSpaceToTakeOver { .. } => {
                "Before you give up a member that is down, add a node, make the volume larger, or delete data. An empty \
                 node with the same name replaces it without that"
                    .into()
            }
            Self::DiskHung { .. } => {
                "Check the device and the kernel log. If the disk does not recover, replace the node".into()
            }
            Self::DiskSlow { .. } | Self::DiskSlower { .. } => {
                "Check the device, its IOPS limit, and other processes that use it".into()
            }
            Self::AllDisksSlow => "Check their shared storage, or reduce the write load".into(),
            Self::Stalls { .. } => "Check its CPU limit, other busy processes, and swapping".into(),
            Self::AskedToStepDown { .. } => "Check its CPU limit, its disk and its network".into(),
            // Large packets are lost between a member and all of its peers, or one of them.
            Self::Isolated { .. } | Self::NarrowPath { .. } => {
                "Check the MTU of its network interface, and of every tunnel or overlay network on the way".into()
            }
            Self::LowMemory { .. } => "Raise its memory limit, or reduce its cache and queue sizes".into(),
            Self::WrongClock { .. } => {
                "Synchronise the clocks (NTP). Until then, TTLs follow the clocks of the majority".into()
            }
            Self::Unresolved { .. } => "Check the DNS server".into(),
            Self::TracesLost { .. } | Self::BackupFailed { .. } => "See the node's log for the cause: rondo log".into(),
            Self::LogStalled { .. } => {
                "Restart the program that reads its stderr. rondo log shows the latest lines".into()
            }
            // A data directory still has a folder with the data of a former member.
            Self::DataSetAside { .. } => {
                "If it holds the only copy of any writes, recover them with rondo restore --disks. Then delete that \
                 directory"
                    .into()
            }

            // The node that answers has left the cluster, and is handing over its last data.
            Self::NoLongerMember => "It will exit once the replicas have its data. Keep it running until then".into(),
            // A member with an old disk cannot vote again while the members in `down` are down.
            Self::VotesStuck { down, .. } => {
                let down = down.join(",");
                format!("Start {down}. If their disks are permanently lost: rondo recover --lost {down}")
            }
            Self::Behind { behind, .. } if behind.catching_up => {
                "Wait until it has caught up before you stop another node. rondo drain --wait does that".into()
            }
            Self::Behind { member, .. } => {
                format!("Check the disk, the network and the log of {member}, or reduce the write load")
            }
            Self::HintsStuck { target, .. } => {
                format!("Check the disk and the log of {target}. rondo hints shows the backlog")
            }
            Self::MoveStuck { member, why: MoveBlocker::NoSpace { .. } } => {
                format!("{}. A leave can be cancelled with rondo stay", how_to_make_room(member))
            }
            Self::MoveStuck { .. } => {
                "Run rondo transfers to see which member it is waiting for. Fix or remove that member".into()
            }
            // Unfinished transactions still lock some keys.
            Self::IntentsStuck { .. } => {
                "They finish once a majority of each key's replicas is available. Start the members that are down, and \
                 reopen lost buckets"
                    .into()
            }

            Self::LargeKey { .. } => {
                "On that node, read the key and write back a single value with its context, or delete the key".into()
            }
            Self::DamagedKey { .. } => {
                "If this persists, restore the key from a backup, write it again, or delete it".into()
            }
            Self::IndexUnfinished { .. } => "No action is needed. Queries use the replicas that have finished".into(),
            Self::LargeGroup { .. } => {
                "A group is never split. Use smaller groups for new keys, such as one per month".into()
            }
            Self::QuotaNear { bucket, .. } | Self::QuotaReached { bucket, .. } => {
                format!("Delete keys, or raise the quota: rondo bucket set {} quota=SIZE", bucket_arg(bucket))
            }

            Self::NoBackup | Self::BackupOld { .. } => {
                "Check the log of the backup job, or run rondo backup DIR. backup_age_hours = 0 turns this check off"
                    .into()
            }
            // "The other cluster" is the one from which the data was restored, or which owns the backup's location.
            Self::NoBackupSinceRestore | Self::BackupLocationForeign => {
                "If the other cluster is permanently gone, run rondo backup DIR --take-over once. Otherwise choose \
                 another location"
                    .into()
            }
            Self::BackupInconsistent { .. } => {
                "See the backup's log for the cause. Take another backup when the cluster is healthy".into()
            }
            Self::BackupUnencrypted => {
                "Take a new backup with --encrypt-to or backup_encrypt_to, and delete the unencrypted one".into()
            }

            Self::TokenExpires { .. } => {
                "Give its clients a new token (rondo token create), then revoke the old one".into()
            }
            Self::CertificateExpires { .. } => {
                "Renew it, for example with rondo cert. The node does not need a restart".into()
            }

            // A pod was told to stop, but waits for a reason that the sentence gives.
            Self::PodWaits { pod, namespace, .. } => format!(
                "It will stop once that is resolved. Keep its volume, which may hold the only copies of some writes. \
                 To stop it now and let requests fail: kubectl delete pod -n {namespace} {pod} --now"
            ),
            // A rollout waits for pods that are down and still have an old template.
            Self::RolloutBlocked { pods, namespace } => format!(
                "If they cannot start without the update, and you are sure that the update works, run `kubectl delete \
                 pod -n {namespace} {}`",
                pods.join(" ")
            ),
            Self::PodsMissing { remedy, .. } => remedy.clone(),
            Self::PodForbidden { .. } => "Grant that permission, or rerun the helm command that failed".into(),

            // `Worded` is a problem that another release has sent as text. If its sentence is hidden from this
            // audience, so is its remedy, which may repeat the names in the sentence.
            Self::Worded { .. } if self.hidden_subject(audience) == Some(Subject::Unknown) => {
                "Run rondo status with an admin token".into()
            }
            Self::Worded { advice, .. } => advice.remedy.clone(),
        }
    }
}

/// What to do for a member that has paused its copies for lack of disk space.
fn how_to_make_room(member: &str) -> String {
    format!(
        "Add a node, make the volume larger, or delete data, and the copies resume by themselves. If they matter more \
         than new writes, lower disk.copy_margin_bytes on {member} and restart it"
    )
}

/// What to do if a member that is down does not return. `way_out` says which procedure suits the cluster's state, and
/// `down` names all members that are down.
fn how_to_give_up(member: &str, way_out: WayOut, down: &[String]) -> String {
    match way_out {
        WayOut::Recover => {
            format!("If the disks of all down nodes are permanently lost: rondo recover --lost {}", down.join(","))
        }
        WayOut::Remove => format!("If it will not come back: rondo remove {member}"),
        WayOut::Replace => "If its disk is lost, start an empty node with the same name".into(),
    }
}

impl ReplicaCapacity {
    /// The highest N for which the cluster has room.
    fn replicas(self) -> usize {
        let (Self::Members(replicas) | Self::Slots(replicas)) = self;
        replicas
    }

    /// How to make room for more replicas.
    fn enlargement(self) -> &'static str {
        match self {
            Self::Members(_) => "Add nodes",
            Self::Slots(_) => "Add nodes and replica slots (rondo regions)",
        }
    }
}

impl NewNodes {
    /// For example, "2 nodes of weight 3 in zone a".
    fn in_words(&self) -> String {
        let mut words = if self.count == 1 { "a node".into() } else { format!("{} nodes", self.count) };
        if self.weight != 1 {
            words += &format!(" of weight {}", self.weight);
        }
        if let Some(zone) = &self.zone {
            words += &format!(" in {}", zone_in_words(zone));
        }
        words
    }
}
