//! New origins: one for each run of a replica.

use super::{Now, Replica};
use crate::model::{Origin, VersionVector};

impl Replica {
    /// Starts a new epoch if a peer has more of this origin's writes than this replica has made.
    /// Another process must then be writing under the same origin.
    pub(super) fn check_epoch(&mut self, now: Now, theirs: &VersionVector) {
        let known = theirs.of(self.header.origin).map_or(0, |own| own.highest());
        if known > self.written() {
            self.begin_epoch(now);
        }
    }

    /// Continues under a new origin.
    ///
    /// Every run of a replica does this before its first write. A store cannot detect that it was restored from an old
    /// copy, and the peers that could may be unreachable. Writes under the old origins, including those lost from this
    /// store, then replicate like those of any other replica.
    pub(super) fn begin_epoch(&mut self, now: Now) {
        let random = u16::try_from(self.random.next() >> 48).unwrap_or(0);
        let Origin { replica, epoch } = self.header.origin;
        // Peers may know an epoch that never became durable.
        self.latest_epoch = self.latest_epoch.max(epoch).next(now.wall_ms, random);
        self.header.origin = Origin {
            replica,
            epoch: self.latest_epoch,
        };
        self.changed = true;
        self.counters.epochs_begun += 1;
        self.waiting.expire();
        self.write_times.clear();
        for known in self.peers.values_mut() {
            known.acked = 0;
        }
    }
}
