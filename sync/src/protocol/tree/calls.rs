//! Roll calls: collecting acknowledgements from replicas beyond the writer's neighbours.
//!
//! The query is flooded over all links, and each replica forwards it once, so it does not depend on
//! the tree. Responses return along the query's path and are deduplicated by name. Each link adds
//! its own peer's name, so no replica can respond on behalf of a neighbour.
//!
//! A query is sent only when a write needs more acknowledgements than there are links, or linked
//! peers have not responded for a second. It is repeated every second. `acks=all` thus takes one
//! round trip plus disk time, and one more second per lost response. On timeout the write stays
//! durable and its result is incomplete, as in a mesh.
//!
//! [`Input::CallRoll`](crate::protocol::Input::CallRoll) also locates writes that are not waiting,
//! such as those from an earlier run of this replica or from a departed node, which no other
//! replica queries. Such a query is tracked with the forwarded ones, with this replica as its
//! source.

use std::collections::BTreeMap;
use std::time::Duration;

use super::TreeMessage;
use crate::model::{Dot, Origin, PeerId, Seq};
use crate::protocol::Replica;

/// Minimum time between two roll calls.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum number of open queries. Further ones are not forwarded.
const OPEN_MAX: usize = 256;
/// How long a query stays open.
const QUERY_TTL: Duration = Duration::from_secs(5);
/// Maximum number of responses buffered per query.
const RESPONSES_MAX: usize = 4096;

/// The state of this replica's roll calls and of those that it forwards.
#[derive(Clone, Debug, Default)]
pub(super) struct Calls {
    open: BTreeMap<Origin, Call>,
    /// The round number of our last query.
    round: u64,
    /// The write that our last query asked about.
    asked: Option<(Origin, Seq)>,
    /// When our last query was sent.
    asked_at: Option<Duration>,
    /// Whether a waiting write needs another query.
    pub(super) wanted: bool,
    /// Whether a query was requested without a waiting write.
    is_requested: bool,
    /// When the rate limit allows the next query.
    pub(super) due: Option<Duration>,
}

/// An open query.
#[derive(Clone, Debug)]
struct Call {
    round: u64,
    upto: Seq,
    /// The peer that it came from, or this replica if it started the query.
    back: PeerId,
    until: Duration,
    /// The sequence number that this replica has reported for itself.
    answered: Seq,
    /// Whether it has yet to be processed.
    new: bool,
    /// Other replicas' responses that wait to be forwarded.
    gathered: BTreeMap<PeerId, Seq>,
}

impl Calls {
    pub(super) fn expire(&mut self, now: Duration) {
        self.open.retain(|_, call| call.until > now);
        self.due = self.due.filter(|due| *due > now);
    }

    /// Schedules responses to be sent again after a failed transaction.
    pub(super) fn roll_back(&mut self) {
        for call in self.open.values_mut() {
            call.answered = 0;
            call.new = true;
        }
        self.wanted |= self.asked.take().is_some();
    }
}

impl Replica {
    /// Queries who has our writes, if waiting writes need more acknowledgements than the neighbours provide.
    pub(super) fn call_roll(&mut self) {
        let upto = self.written();
        let question = (self.header.origin, upto);
        let far = self.waiting.most_needed() > self.tree.linked.len();
        let calls = &mut self.tree.calls;
        calls.wanted &= self.waiting.len() > 0;
        calls.wanted |= far && calls.asked != Some(question);
        if !calls.wanted && !calls.is_requested {
            return;
        }
        let now = self.tree.now;
        if let Some(due) = calls
            .asked_at
            .map(|at| at + INTERVAL_MIN)
            .filter(|due| *due > now)
        {
            calls.due = Some(due);
            return;
        }
        calls.wanted = false;
        calls.is_requested = false;
        calls.asked = Some(question);
        calls.asked_at = Some(now);
        calls.round += 1;
        let call = TreeMessage::RollCall {
            origin: question.0,
            upto,
            round: calls.round,
        };
        self.counters.roll_calls += 1;
        for peer in self.tree.linked.clone() {
            self.send_tree(&peer, call.clone());
        }
    }

    /// Queries who has a write that is not waiting for acknowledgements.
    pub(in crate::protocol) fn query_holders(&mut self, write: Dot) {
        if !self.tree.on {
            return;
        }
        if write.origin == self.header.origin {
            self.tree.calls.is_requested = true;
            return;
        }
        self.tree.calls.round += 1;
        self.counters.roll_calls += 1;
        let (own, round) = (self.config.name.clone(), self.tree.calls.round);
        self.called(own, write.origin, write.seq, round);
    }

    /// Records a query and forwards it to the other neighbours.
    pub(super) fn called(&mut self, peer: PeerId, origin: Origin, upto: Seq, round: u64) {
        let calls = &mut self.tree.calls;
        let known = calls.open.get(&origin);
        let stale = known.is_some_and(|call| call.round >= round);
        let full = known.is_none() && calls.open.len() >= OPEN_MAX;
        if origin == self.header.origin || stale || full {
            return;
        }
        let call = Call {
            round,
            upto,
            back: peer.clone(),
            until: self.tree.now + QUERY_TTL,
            answered: 0,
            new: true,
            gathered: BTreeMap::new(),
        };
        calls.open.insert(origin, call);
        let question = TreeMessage::RollCall {
            origin,
            upto,
            round,
        };
        for other in self.tree.linked.clone() {
            if other != peer {
                self.send_tree(&other, question.clone());
            }
        }
    }

    /// Handles a response to our own query, or to one that we forwarded.
    pub(super) fn on_response(
        &mut self,
        peer: PeerId,
        origin: Origin,
        own: Option<Seq>,
        others: Vec<(PeerId, Seq)>,
    ) {
        // The peer's own response comes last. No relayed entry may respond for it on this link.
        let answers = others
            .into_iter()
            .filter(|(name, _)| *name != peer && *name != self.config.name);
        let answers = answers.chain(own.map(|upto| (peer.clone(), upto)));
        let answers: Vec<(PeerId, Seq)> = answers.collect();
        if origin == self.header.origin {
            for (name, upto) in answers {
                self.acknowledged(&name, origin, upto);
            }
        } else if let Some(call) = self.tree.calls.open.get_mut(&origin) {
            if call.back == self.config.name {
                for (name, seq) in answers {
                    if let Some(known) = self.peers.get_mut(&name) {
                        known.present.note(Dot { origin, seq });
                    }
                }
                return;
            }
            for (name, upto) in answers {
                if call.gathered.len() < RESPONSES_MAX || call.gathered.contains_key(&name) {
                    let gathered = call.gathered.entry(name).or_default();
                    *gathered = upto.max(*gathered);
                }
            }
        }
    }

    /// Responds to open queries and forwards other replicas' responses. This replica reports its
    /// progress immediately, and again once it has all the queried writes.
    pub(super) fn respond_to_calls(&mut self) {
        let mut answers = Vec::new();
        let own = &self.config.name;
        let open = self.tree.calls.open.iter_mut();
        for (origin, call) in open.filter(|(_, call)| call.back != *own) {
            let here = self.vector.of(*origin).map_or(0, |set| set.contiguous());
            let new = std::mem::take(&mut call.new);
            let reports = here > call.answered && (here >= call.upto || new);
            if reports {
                call.answered = here;
            }
            if !reports && call.gathered.is_empty() {
                continue;
            }
            let answer = TreeMessage::Present {
                origin: *origin,
                own: reports.then_some(here),
                others: std::mem::take(&mut call.gathered).into_iter().collect(),
            };
            answers.push((call.back.clone(), answer));
        }
        for (back, answer) in answers {
            self.send_tree(&back, answer);
        }
    }
}
