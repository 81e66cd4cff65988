//! The answers to the questions of other nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rondo_antientropy::answer::{Reply, reply_installed};
use rondo_antientropy::schedule::Supply;
use rondo_antientropy::{Answer, Pair, Question};
use rondo_ring::{ClusterVersion, Epoch, NodeId, View};
use rondo_simulation::mutant;

use super::AntiEntropy;
use super::large_repairs::LargeRepairs;
use crate::background::merge::Sender;

impl AntiEntropy {
    /// Answers a question of another node. Appends to `head` the pause that this node wants, in ms, and then the answer.
    pub(crate) async fn answer(self: &Arc<Self>, from: NodeId, body: &[u8], mut head: Vec<u8>) -> Vec<u8> {
        self.totals.bytes_received.fetch_add(body.len() as u64, Ordering::Relaxed);
        let question = Question::decode(body);
        let carries_values = question.as_ref().is_some_and(LargeRepairs::carries_values);
        let answer = match question {
            // The other node then asks for a page that clients do not notice.
            Some(Question::ManyRows { .. }) if !self.pace.is_free(Duration::ZERO) => Answer::Refused,
            Some(question) => {
                self.note(&question);
                self.answer_question(from, question).await
            }
            None => Answer::Refused,
        };
        let pause_ms = u16::try_from(self.pace.pause().as_millis()).unwrap_or(u16::MAX);
        head.extend(pause_ms.to_le_bytes());
        let framed = answer.encode_after(head);
        self.totals.bytes_sent.fetch_add(framed.len() as u64, Ordering::Relaxed);
        if carries_values {
            self.large_repairs.note(from, body.len() + framed.len(), self.clock.now());
        }
        framed
    }

    /// Answers a question of another node, or of this one.
    pub(crate) async fn answer_question(self: &Arc<Self>, from: NodeId, question: Question) -> Answer {
        let published = self.membership.now().clone();
        match &published.view {
            Some(view) => self.reply(from, question, view, published.installed).await,
            None => Answer::Refused,
        }
    }

    async fn reply(self: &Arc<Self>, from: NodeId, question: Question, view: &Arc<View>, installed: Epoch) -> Answer {
        let began = match question {
            Question::Compare { in_sync, .. } => Some(in_sync),
            _ => None,
        };
        let is_forgotten = matches!(question, Question::Keep(_)) && view.topology().is_stranger(from);
        let sender = if is_forgotten { Sender::Forgotten } else { Sender::Any };
        let is_repair = matches!(question, Question::Merge(_));
        let tells_changes = is_repair && view.cluster_version() >= ClusterVersion::CHANGED_ROWS;
        let turn = self.turns.answers.take(from).await;
        let read = move |pair: &Pair<'_>| (reply_installed(pair, installed, question), turn).0;
        let answer = match self.on_disk(view, from, read).await {
            Reply::Answer(Answer::StableContexts(all)) if mutant("tells nothing") => {
                Answer::StableContexts(vec![Default::default(); all.len()])
            }
            Reply::Answer(Answer::Roots { .. }) if self.schedule.lock().puts_off(from, self.clock.now()) => {
                Answer::Refused
            }
            Reply::Answer(answer) => answer,
            Reply::Merge(rows) => {
                self.on_rows(Supply::Round(from));
                match self.merge_offered(rows, sender).await {
                    Some(changed) if tells_changes => Answer::Changed(changed),
                    Some(_) => Answer::Merged,
                    None => Answer::Refused,
                }
            }
            Reply::Standing(partitions) => Answer::Standing(Box::new(self.standing(view, from, partitions).await)),
            Reply::CompleteRound(..) if mutant("skips rounds") => Answer::Merged,
            Reply::CompleteRound(peer, partitions) => merged(self.complete_round(from, peer, partitions).await),
            Reply::JoinStable(contexts, replication) => merged(self.join_stable(contexts, replication).await),
            Reply::StartExchange => {
                self.schedule.lock().expedite(from, self.clock.now());
                self.sooner.notify_one();
                Answer::Starting
            }
        };
        if let Some(in_sync) = began {
            self.totals.exchanges.fetch_add(1, Ordering::Relaxed);
            self.schedule.lock().on_peer_exchange(from, in_sync || answer == Answer::Same, self.clock.now());
        }
        answer
    }
}

fn merged(succeeded: bool) -> Answer {
    if succeeded { Answer::Merged } else { Answer::Refused }
}
