//! Commits pending inputs in one transaction.
//!
//! [`stage`] applies the inputs and returns the pushes. [`finish`] makes the transaction durable
//! and returns the other outputs. [`serve`] reads for peers outside the transaction and may run
//! between the two. [`commit`] combines both phases. If the store fails, the replica rolls back to
//! the stored state.

use super::{Input, Now, Output, Replica};
use crate::storage::{Storage, StoreError};

/// Handles `inputs` in one transaction, makes it durable and returns the outputs.
///
/// # Errors
/// [`StoreError`]: the replica has rolled back to the stored state. The caller must report the
/// writes among `inputs` as failed. The protocol recovers from the loss of other inputs.
pub fn commit(
    replica: &mut Replica,
    storage: &dyn Storage,
    now: Now,
    inputs: Vec<Input>,
) -> Result<Vec<Output>, StoreError> {
    begin(replica, storage, now, inputs)?;
    let mut outputs = finish(replica, storage, now)?;
    outputs.append(&mut serve(replica, storage)?);
    Ok(outputs)
}

/// The first phase of [`commit`]: applies the inputs without making them durable. Returns the outputs that may be sent
/// early ([`Replica::take_early`]). Only [`serve`] may be called before [`finish`].
///
/// # Errors
/// As [`commit`].
pub fn stage(
    replica: &mut Replica,
    storage: &dyn Storage,
    now: Now,
    inputs: Vec<Input>,
) -> Result<Vec<Output>, StoreError> {
    // A newly linked peer rejects pushes until it has received this replica's status.
    let links = inputs.iter().any(|input| matches!(input, Input::LinkUp(_)));
    begin(replica, storage, now, inputs)?;
    Ok(match links {
        true => Vec::new(),
        false => replica.take_early(),
    })
}

fn begin(
    replica: &mut Replica,
    storage: &dyn Storage,
    now: Now,
    inputs: Vec<Input>,
) -> Result<(), StoreError> {
    // Discard changes that the driver did not take.
    replica.changes.clear();
    let mut inputs = Some(inputs);
    let outcome = storage.stage(&mut |writer| {
        for input in inputs.take().into_iter().flatten() {
            replica.handle(now, input, writer)?;
        }
        replica.flush(writer)
    });
    if outcome.is_err() {
        replica.reload(storage)?;
    }
    outcome
}

/// The second phase of [`commit`]: makes the staged transaction durable and returns the remaining outputs.
///
/// # Errors
/// As [`commit`], but peers may already have the writes and replicate them back.
pub fn finish(
    replica: &mut Replica,
    storage: &dyn Storage,
    now: Now,
) -> Result<Vec<Output>, StoreError> {
    match storage.settle() {
        Ok(()) => Ok(replica.drain(now)),
        Err(error) => {
            replica.reload(storage)?;
            Err(error)
        }
    }
}

/// Reads at most one snapshot chunk to send, outside any transaction.
///
/// Writers should not wait for this, so call it while the disk is syncing or after dispatching the
/// outputs of [`finish`].
///
/// # Errors
/// [`StoreError`]: the store could not be read. The snapshot's receiver will request it again.
pub fn serve(replica: &mut Replica, storage: &dyn Storage) -> Result<Vec<Output>, StoreError> {
    if !replica.serves_snapshot() {
        return Ok(Vec::new());
    }
    let mut served = None;
    let read = storage.read(&mut |reader| {
        served = replica.serve_snapshots(reader)?;
        Ok(())
    });
    if read.is_err() {
        replica.snapshots.clear();
    }
    read.map(|()| served.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::model::document::Action;
    use crate::model::{Collection, Key, PeerId, ReplicaId, Timestamp};
    use crate::protocol::{
        AckTarget, Config, Message, Operation, RequestId, SnapshotChunk, WriteRequest,
    };
    use crate::storage::{JournaledStorage, RosterLine};

    /// Staged writes can still be lost here, so no other replica may claim them.
    #[test]
    fn a_snapshot_includes_nothing_that_is_only_staged() {
        let directory = tempfile::tempdir().unwrap();
        let storage = JournaledStorage::open(directory.path(), 1 << 20).unwrap();
        let now = Now {
            wall_ms: 1_700_000_000_000,
            elapsed: Duration::ZERO,
        };
        let config = Config {
            chunk_changes: 1,
            ..Config::default()
        };
        let mut replica = Replica::open(&storage, config, ReplicaId([1; 16]), now, 1).unwrap();
        let write = |name: &str| {
            let key = Key::new(Collection::new("users").unwrap(), name).unwrap();
            Input::Write(WriteRequest {
                id: RequestId(1),
                operations: vec![Operation::new(key, Action::Put("1".into()))],
                acks: AckTarget::Local,
                acks_timeout: Duration::ZERO,
            })
        };
        let requester = PeerId::new("n2");
        let request = Message::SnapshotRequest {
            session: 1,
            after: None,
            line: RosterLine {
                replica: ReplicaId([2; 16]),
                name: requester.clone(),
                fenced: false,
                born: Timestamp::default(),
                absent_ms: 0,
            },
        };
        let next = |replica: &mut Replica| -> Option<SnapshotChunk> {
            let served = serve(replica, &storage).unwrap();
            served.into_iter().find_map(|output| match output {
                Output::Send(_, Message::SnapshotChunk(chunk)) => Some(*chunk),
                _ => None,
            })
        };

        commit(&mut replica, &storage, now, vec![write("a"), write("b")]).unwrap();
        let asked = vec![Input::Message(requester, request)];
        stage(&mut replica, &storage, now, asked).unwrap();
        assert_eq!(next(&mut replica), None, "the asker is not known for good");
        finish(&mut replica, &storage, now).unwrap();
        let first = next(&mut replica).unwrap();

        stage(&mut replica, &storage, now, vec![write("c")]).unwrap();
        let second = next(&mut replica).unwrap();
        assert_eq!(second.vector, first.vector);
        finish(&mut replica, &storage, now).unwrap();
        let third = next(&mut replica).unwrap();
        assert_eq!(third.vector, *replica.vector());
        assert_ne!(third.vector, first.vector);
        assert_eq!(third.claim, first.vector, "what came since is pulled");
    }
}
