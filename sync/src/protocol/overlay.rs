//! The overlay topology.
//!
//! A pure, infallible function maps the member list to one member's neighbours. All replicas
//! compute the same result, so links need no negotiation. While lists differ, as during a join,
//! only the links near the new member differ.
//!
//! Up to [`Mesh::peers_max`] peers form a full mesh. In larger clusters, members are placed on
//! several rings by a hash of their name and link to their predecessor and successor on each (Law
//! and Siu, "Distributed construction of random expander networks", 2003). The number of rings is
//! the bit length of the member count, which gives:
//!
//! - At most two links per ring for any hashes: 20 among 1,000. Chord-style successors at powers of
//!   two would have the same average, but several times more for a member after a wide gap.
//!   Choosing them by rank would shift all ranks after a new member.
//! - Few hops, because each ring is a different permutation.
//! - Connectivity when a third of the members fail at once. A replica is isolated when all its
//!   neighbours fail, with probability n to the power of -3.2.
//! - Little churn: a new member splits one link per ring and changes no others. When the member
//!   count crosses a power of two, every member gains or loses two links.

use std::collections::BTreeSet;

use crate::model::PeerId;

/// How large a full mesh may be, and how many rings there are beyond it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mesh {
    /// A replica with at most this many peers links to all of them.
    pub peers_max: usize,
    /// Maximum number of rings. Each ring adds up to two links per replica.
    pub rings_max: usize,
}

/// Size in bytes of a position on a ring.
const PLACE_BYTES: usize = size_of::<u64>();
/// The hard limit on rings, enough for 65,536 members.
const RINGS_MAX: usize = 16;

impl Default for Mesh {
    fn default() -> Self {
        Self {
            peers_max: 64,
            rings_max: RINGS_MAX,
        }
    }
}

impl Mesh {
    /// Whether a replica with this many peers links to all of them.
    pub fn is_full(&self, peers: usize) -> bool {
        peers <= self.peers_max
    }

    /// The number of rings for this many members.
    fn rings(&self, members: usize) -> usize {
        let bits = members.next_power_of_two().trailing_zeros();
        let bits = usize::try_from(bits).unwrap_or(RINGS_MAX);
        bits.min(self.rings_max).clamp(1, RINGS_MAX)
    }

    /// The peers that replica `own` links to. `peers` may or may not include `own`.
    pub fn neighbours(&self, own: &PeerId, peers: &[PeerId]) -> BTreeSet<PeerId> {
        let others: BTreeSet<&PeerId> = peers.iter().filter(|peer| *peer != own).collect();
        if self.is_full(others.len()) {
            return others.into_iter().cloned().collect();
        }
        let rings = self.rings(others.len() + 1);
        let start = places(own);
        let mut closest: Vec<Closest<'_>> = vec![Closest::default(); rings];
        for other in others {
            let theirs = places(other);
            for (ring, closest) in closest.iter_mut().enumerate() {
                closest.record(start[ring], theirs[ring], other);
            }
        }
        let both = closest.into_iter().flat_map(|one| [one.before, one.after]);
        both.flatten().map(|(_, peer)| peer.clone()).collect()
    }
}

/// A member's position on each ring.
fn places(name: &PeerId) -> [u64; RINGS_MAX] {
    let mut bytes = [0; RINGS_MAX * PLACE_BYTES];
    let mut hasher = blake3::Hasher::new_derive_key("basic-sync 2026 places on the rings");
    hasher.update(name.as_str().as_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    let mut places = [0; RINGS_MAX];
    let (chunks, _) = bytes.as_chunks::<PLACE_BYTES>();
    for (place, bytes) in places.iter_mut().zip(chunks) {
        *place = u64::from_be_bytes(*bytes);
    }
    places
}

/// The nearest predecessor and successor found so far on one ring, with their distances.
#[derive(Clone, Default)]
struct Closest<'p> {
    before: Option<(u64, &'p PeerId)>,
    after: Option<(u64, &'p PeerId)>,
}

impl<'p> Closest<'p> {
    fn record(&mut self, own: u64, theirs: u64, peer: &'p PeerId) {
        let before = (own.wrapping_sub(theirs), peer);
        let after = (theirs.wrapping_sub(own), peer);
        if self.before.is_none_or(|closest| before < closest) {
            self.before = Some(before);
        }
        if self.after.is_none_or(|closest| after < closest) {
            self.after = Some(after);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::random::SplitMix64;

    fn names(numbers: std::ops::Range<usize>) -> Vec<PeerId> {
        numbers
            .map(|number| PeerId::new(&format!("node-{number}")))
            .collect()
    }

    /// The links of all members.
    fn links(members: &[PeerId]) -> BTreeSet<(PeerId, PeerId)> {
        let of = |own: &PeerId| {
            let own = own.clone();
            let neighbours = Mesh::default().neighbours(&own, members).into_iter();
            neighbours.map(move |peer| (own.clone(), peer))
        };
        members.iter().flat_map(of).collect()
    }

    /// How many members the first can reach, using only links between members.
    fn reached(members: &[PeerId], links: &BTreeSet<(PeerId, PeerId)>) -> usize {
        let mut open: BTreeSet<&PeerId> = members.iter().collect();
        let mut next: Vec<&PeerId> = members.first().into_iter().collect();
        let mut reached = 0;
        while let Some(own) = next.pop() {
            if !open.remove(own) {
                continue;
            }
            reached += 1;
            next.extend(links.iter().filter_map(|(a, b)| (a == own).then_some(b)));
        }
        reached
    }

    #[test]
    fn a_small_cluster_is_a_full_mesh() {
        let members = names(0..65);
        let all = Mesh::default().neighbours(&members[3], &members);
        assert_eq!(all.len(), 64);
        assert!(!all.contains(&members[3]));
        assert!(Mesh::default().neighbours(&members[0], &[]).is_empty());
    }

    #[test]
    fn links_are_mutual_few_and_reach_all() {
        for size in [66, 100, 128, 129, 300] {
            let members = names(0..size);
            let links = links(&members);
            let rings = Mesh::default().rings(size);
            assert!((1 << (rings - 1)) < size && size <= 1 << rings);
            for (a, b) in &links {
                assert!(links.contains(&(b.clone(), a.clone())), "{a} and {b}");
                assert_ne!(a, b);
            }
            for own in &members {
                let degree = links.iter().filter(|(a, _)| a == own).count();
                assert!(degree <= 2 * rings, "{own} of {size} has {degree} links");
                // Two may be next to each other on more than one ring.
                assert!(degree > rings, "{own} of {size} has {degree} links");
            }
            assert_eq!(reached(&members, &links), size);
        }
    }

    #[test]
    fn the_survivors_stay_connected_when_a_third_fails_at_once() {
        let mut random = SplitMix64(7);
        for size in [66, 150, 300] {
            let links = links(&names(0..size));
            for _ in 0..20 {
                let mut left = names(0..size);
                left.retain(|_| random.fraction() >= 1.0 / 3.0);
                assert_eq!(reached(&left, &links), left.len(), "of {size}");
            }
        }
    }

    #[test]
    fn a_new_member_is_inserted_into_each_ring_and_moves_no_other() {
        for size in [66, 100, 200] {
            let rings = Mesh::default().rings(size + 1);
            let before = links(&names(0..size));
            let after = links(&names(0..size + 1));
            let newcomer = PeerId::new(&format!("node-{size}"));
            let removed = before.difference(&after).count();
            assert!(removed <= 2 * rings, "each link counts in both directions");
            for (a, b) in after.difference(&before) {
                assert!(*a == newcomer || *b == newcomer, "{a} and {b}");
            }
        }
    }

    #[test]
    fn the_overlay_does_not_depend_on_the_order_of_members() {
        let members = names(0..90);
        let mut reversed = members.clone();
        reversed.reverse();
        reversed.retain(|peer| *peer != members[5]);
        let mesh = Mesh::default();
        let own = &members[5];
        assert_eq!(
            mesh.neighbours(own, &members),
            mesh.neighbours(own, &reversed)
        );
    }
}
