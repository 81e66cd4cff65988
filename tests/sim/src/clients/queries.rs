//! Queries the buckets of the model's clients, while their indexes are added and dropped. The [model](rondo_model::Query) judges
//! the answers.

use std::time::Duration;

use rondo_model::{Bucket, Circumstances, KeyHistory, Kind, Paging, Query, Quorum};

use crate::exclusions::{self, Extent};
use crate::history::At;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant.
pub const NAME: &str = "a query finds what GETs show";

/// The mean pause between two queries.
const THINK: Duration = Duration::from_millis(250);
/// Per thousand queries, how often the indexes of a bucket change first.
const CHANGES: u64 = 60;
/// How often a cluster at rest may refuse a query, a second apart, while it builds the index.
const REFUSALS_MAX: usize = 30;

impl World {
    /// Begins a query, and schedules the next one.
    pub(crate) fn query(&mut self) {
        if !self.setup.has_queries || self.now >= self.setup.heals_at {
            return;
        }
        let pause = self.random.around(THINK);
        self.after(pause, Self::query);
        let buckets = Vec::from_iter(self.contract_buckets());
        let (Some(&bucket), Some(node)) = (self.random.pick(&buckets), self.any_answering()) else { return };
        if self.random.chance(CHANGES) || self.process(node).service.bucket(&bucket.name()).indexes.is_empty() {
            let properties = Query::indexes(bucket, |_| self.random.chance(800));
            self.send_http(node, request("PUT", format!("/v1/buckets/{}", bucket.name()), properties), |_, _| ());
        }
        let is_local = self.setup.geography.is_some() && bucket.kind != Kind::Linearizable;
        let asker = (self.nodes[node].site, if is_local { Quorum::Local } else { Quorum::Majority });
        let query = Query::draw(&mut self.random, bucket, asker, self.now);
        self.ask_for_page(node, query);
    }

    /// Each page comes from any node of the same site.
    fn ask_for_page(&self, node: usize, mut query: Query) {
        self.send_http(node, query.request(), move |world, response| match query.receive(&response, world.now) {
            Paging::More => {
                let mut near = world.answering();
                near.retain(|other| world.nodes[*other].site == world.nodes[node].site);
                world.random.pick(&near).into_iter().for_each(|next| world.ask_for_page(*next, query.clone()));
            }
            Paging::Complete => world.queries.push(query),
            Paging::Refused => world.history.count("queries refused"),
            Paging::Unexpected(what) => world.violated(NAME, [what]),
        });
    }

    /// Adds all indexes to a cluster at rest, and reads each of them at each node.
    pub(crate) async fn survey_indexes(&mut self) {
        for bucket in Vec::from_iter(self.contract_buckets().filter(|_| self.setup.has_queries)) {
            self.set_everywhere(bucket, Query::indexes(bucket, |_| true)).await;
            for node in self.answering() {
                for index in 0..Query::INDEXES {
                    self.survey_index(node, bucket, index).await;
                }
            }
        }
    }

    async fn survey_index(&mut self, node: usize, bucket: Bucket, index: usize) {
        let mut query = Query::survey(bucket, index, self.now);
        for _ in 0..REFUSALS_MAX {
            // A node that has left may end meanwhile.
            let Some(response) = self.call(node, query.request()).await else { return };
            match query.receive(&response, self.now) {
                Paging::More => {}
                Paging::Complete => return self.queries.push(query),
                Paging::Refused => self.run_for(Duration::from_secs(1)).await,
                Paging::Unexpected(what) => return self.violated(NAME, [what]),
            }
        }
        self.violated(NAME, [format!("node {node} goes on refusing {}", query.request().target)]);
    }

    /// Compares the queries of a key's bucket with its history. `outdated_at`: the last request below cluster version 8.
    pub(crate) fn judge_queries(&mut self, history: &KeyHistory, key: &rondo_storage::Key, outdated_at: Option<At>) {
        let circumstances = Circumstances { clock_error: self.clock_error(), ..Circumstances::default() };
        let verdicts = self.queries.iter().filter(|query| query.bucket == history.bucket);
        let verdicts = Vec::from_iter(verdicts.map(|query| query.judge(history, &circumstances)));
        self.history.add("keys judged in queries", verdicts.iter().filter(|it| **it == Ok(true)).count());
        let Some(violation) = verdicts.into_iter().find_map(Result::err) else { return };
        // GETs differ from each other in the same cases.
        let began = history.calls[0].began;
        let is_excused = exclusions::WRONG_CLOCKS
            .applies_if(history.has_ttls() && self.clocks_are_wrong_from.is_some())
            || exclusions::DOUBLE_LOSS
                .applies_if(self.history.losses_of(key, began, Extent::AllCopies).next().is_some())
            || exclusions::LOST_REGION.applies_if(self.lost_region.is_some_and(|(_, at)| began <= at))
            || exclusions::EARLIER_VERSION.applies_if(Some(began) <= outdated_at);
        self.violated(NAME, (!is_excused).then_some(violation));
    }
}
