//! A version vector in records and JSON messages: a list of `[replica, epoch, first, last]`.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Epoch, Origin, ReplicaId, SeqRange, VersionVector};

impl Serialize for VersionVector {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().flat_map(|(origin, set)| {
            let replica = origin.replica.to_string();
            set.ranges()
                .map(move |range| (replica.clone(), origin.epoch.0, range.first, range.last))
        }))
    }
}

impl<'de> Deserialize<'de> for VersionVector {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut vector = Self::default();
        for (replica, epoch, first, last) in Vec::<(String, _, _, _)>::deserialize(deserializer)? {
            let replica = u128::from_str_radix(&replica, 16).map_err(D::Error::custom)?;
            let origin = Origin {
                replica: ReplicaId(replica.to_be_bytes()),
                epoch: Epoch(epoch),
            };
            let range = SeqRange::checked(first, last);
            vector.insert_range(origin, range.ok_or(D::Error::custom("invalid range"))?);
        }
        Ok(vector)
    }
}
