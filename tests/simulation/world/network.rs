//! Simulated connectivity and message delivery.

use std::collections::BTreeSet;
use std::time::Duration;

use basic_sync::model::PeerId;
use basic_sync::protocol::{Input, Mesh, Message};
use rand::RngExt;

use super::{Event, World};
use crate::mutation::{Mutation, claimed_early, counted_all, without_horizon};
use crate::options::Options;

impl World {
    /// Starts connecting one replica to another. The two directions come up independently.
    pub(super) fn connect(&mut self, from: usize, to: usize) {
        let (link, up) = &mut self.connections[from][to];
        (*link, *up) = (*link + 1, false);
        let link = *link;
        let longest = u64::try_from(self.options.link_delay.as_micros()).unwrap_or(0);
        match longest {
            0 => self.is_connected(from, to, link),
            _ => {
                let delay = Duration::from_micros(self.random.random_range(0..=longest));
                self.at(self.now + delay, Event::LinkUp { from, to, link });
            }
        }
    }

    pub(super) fn is_connected(&mut self, from: usize, to: usize, link: u64) {
        if self.connections[from][to] == (link, false) {
            self.connections[from][to].1 = true;
            self.input(from, Input::LinkUp(name(to)));
        }
    }

    /// Moves a replica to another cluster.
    pub(crate) fn move_to(&mut self, cluster: u8, replica: usize) {
        let before = self.peers_of(replica);
        self.nodes[replica].cluster = cluster;
        let now = self.peers_of(replica);
        for peer in 0..self.nodes.len() {
            self.set_peers(peer);
            let (was, is) = (before.contains(&peer), now.contains(&peer));
            for (at, of) in [(peer, replica), (replica, peer)] {
                match was {
                    true if !is => {
                        self.connections[at][of].1 = false;
                        self.input(at, Input::LinkDown(name(of)));
                    }
                    false if is => self.connect(at, of),
                    _ => {}
                }
            }
        }
    }

    pub(super) fn set_peers(&mut self, replica: usize) {
        let peers = self.peers_of(replica).into_iter().map(name).collect();
        self.input(replica, Input::Peers(peers));
    }

    /// The peers that a replica has a link to.
    pub(super) fn linked_from(&self, replica: usize) -> Vec<usize> {
        let mut peers = self.peers_of(replica);
        peers.retain(|peer| self.links[replica].contains(peer));
        peers
    }

    pub(super) fn peers_of(&self, replica: usize) -> Vec<usize> {
        let cluster = self.nodes[replica].cluster;
        let is_peer = |peer: &usize| *peer != replica && self.nodes[*peer].cluster == cluster;
        (0..self.nodes.len()).filter(is_peer).collect()
    }

    /// Cuts a set of replicas off from the others, in both directions.
    pub(crate) fn isolate(&mut self, island: &[usize]) {
        for a in 0..self.nodes.len() {
            for b in 0..self.nodes.len() {
                self.cut[a][b] = island.contains(&a) != island.contains(&b);
            }
        }
    }

    /// Drops all messages from this replica. It still receives.
    pub(crate) fn mute(&mut self, replica: usize) {
        self.cut[replica].iter_mut().for_each(|cut| *cut = true);
    }

    /// Heals all partitions.
    pub(crate) fn heal(&mut self) {
        self.cut.iter_mut().flatten().for_each(|cut| *cut = false);
    }

    pub(super) fn send(&mut self, from: usize, to: usize, message: Message) {
        if !self.linked_from(from).contains(&to) || !self.connections[from][to].1 {
            // There is no link for the response.
            return;
        }
        let message = match self.mutation {
            Some(Mutation::EarlyClaims) => claimed_early(message, self.running(from).vector()),
            Some(Mutation::NoHorizon) => without_horizon(message),
            Some(Mutation::CountedAll) => counted_all(message),
            _ => message,
        };
        let copies = match () {
            () if self.chaos && self.random.random_bool(self.options.loss) => 0,
            () if self.chaos && self.random.random_bool(self.options.duplication) => 2,
            () => 1,
        };
        if copies == 0 {
            self.messages_lost += 1;
        }
        for _ in 0..copies {
            let longest = u64::try_from(self.options.delay_max.as_micros()).unwrap_or(1_000);
            let delay = Duration::from_micros(self.random.random_range(100..=longest));
            let mut arrival = self.now + delay;
            if !(self.chaos && self.options.reordering) {
                arrival = arrival.max(self.last_arrival[from][to] + Duration::from_nanos(1));
            }
            self.last_arrival[from][to] = arrival.max(self.last_arrival[from][to]);
            let message = message.clone();
            self.at(arrival, Event::Deliver { from, to, message });
        }
    }
}

/// The peer id of the replica with this number.
pub(crate) fn name(replica: usize) -> PeerId {
    PeerId::new(&format!("n{replica}"))
}

/// The number of the replica with this peer id.
pub(crate) fn number(name: &PeerId) -> usize {
    let number = name.as_str().strip_prefix('n');
    let number = number.and_then(|number| number.parse().ok());
    number.expect("a known peer")
}

pub(super) fn mesh_of(options: &Options, replica: usize) -> Mesh {
    match options.mesh_disagreement && replica == 0 {
        true => Mesh::default(),
        false => options.mesh,
    }
}

/// The neighbours of each replica.
pub(super) fn links(options: &Options) -> Vec<BTreeSet<usize>> {
    let names: Vec<PeerId> = (0..options.replicas).map(name).collect();
    let links = names.iter().enumerate().map(|(replica, own)| {
        let near = mesh_of(options, replica).neighbours(own, &names);
        near.iter().map(number).collect()
    });
    links.collect()
}
