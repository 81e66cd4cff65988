//! Messages about bucket properties and tokens, and the machine that handles them.

use std::sync::Arc;

use rondo_gossip::catalogue::{
    Catalogue, CatalogueRequest, CatalogueResponse, ClusterSituation, Edit, Edited, Edition, Entries, Page, Writes,
};
use rondo_gossip::decisions::{self, AcceptorState, Decided, Position};
use rondo_gossip::{Message, Registry};
use rondo_ring::NodeId;

use crate::machines::view;
use crate::membership::{FROM, NOW, check_message, registry};

/// More turns than it takes the members to take over their registries and to decide on an edit.
const TURNS: usize = 12;

/// An edit that sets one entry and removes another.
struct Sample;

impl Edit for Sample {
    fn apply(&mut self, _: &dyn Entries) -> Writes {
        vec![("locks".into(), Some(r#"{"mode":"linearizable"}"#.into())), ("fruit".into(), None)]
    }

    fn finish(self: Box<Self>, _: Edited) {}
}

fn member(id: NodeId) -> Catalogue {
    let state = AcceptorState::new(Edition::first(view().topology()));
    let mut catalogue = Catalogue::new(id, state, Arc::default(), |_| false, 7);
    catalogue.confirm_disk();
    catalogue
}

/// Lets the first voter propose an edit. `answer` gets each of its requests.
fn propose(
    prepare: impl FnOnce(&mut Catalogue),
    mut answer: impl FnMut(NodeId, &CatalogueRequest) -> CatalogueResponse,
) {
    let situation = ClusterSituation {
        topology: view().topology(),
        down: [].into(),
        silent: [].into(),
        distance: Default::default(),
        is_serving: true,
    };
    let mut proposer = member(view().topology().voters()[0]);
    prepare(&mut proposer);
    proposer.edit(Box::new(Sample), NOW);
    for _ in 0..TURNS {
        for (to, request) in proposer.tick(&situation, NOW) {
            proposer.reply(to, &request, answer(to, &request), NOW);
        }
    }
}

/// The request to a voter, which then goes on with what it has learnt.
pub(crate) fn request(request: CatalogueRequest) {
    let handle = |voter: &mut Catalogue| {
        check_message(&Message::CatalogueAnswer(Box::new(voter.handle(FROM, request, &registry(), NOW))));
    };
    propose(handle, |to, request| member(to).handle(FROM, request.clone(), &Registry::default(), NOW));
}

/// The answer to each request of a proposer.
pub(crate) fn answer(answer: &CatalogueResponse) {
    propose(|_| (), |_, _| answer.clone());
}

pub(crate) fn seeds() -> Vec<Message> {
    let page = Page { entries: vec![("fruit".into(), "{}".into())], is_last: false };
    let mut messages = vec![Message::CatalogueAnswer(Box::new(CatalogueResponse::Base(Some(page))))];
    let mut members = std::collections::BTreeMap::new();
    let mut exchange = |to, request: &CatalogueRequest| {
        let answer = members.entry(to).or_insert_with(|| member(to)).handle(FROM, request.clone(), &registry(), NOW);
        messages.push(Message::Catalogue(Box::new(request.clone())));
        messages.push(Message::CatalogueAnswer(Box::new(answer.clone())));
        answer
    };
    propose(|_| (), &mut exchange);
    exchange(FROM, &CatalogueRequest::Decision(decisions::DecisionRequest::Ask));
    exchange(FROM, &CatalogueRequest::Base { of: Position::NONE, after: "a".into() });
    exchange(FROM, &CatalogueRequest::Registry { after: "a".into() });
    exchange(FROM, &CatalogueRequest::LacksVotes(Edition::first(view().topology()).position()));
    messages
}
