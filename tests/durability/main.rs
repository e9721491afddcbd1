//! Acknowledged writes survive killed processes and full, failing or hung disks.
//!
//! Closed-loop writers ([`writers`]) put documents under unique keys and record each write as
//! acknowledged, refused or unknown. Whatever faults are injected ([`world`]), every acknowledged
//! write must be present at the end, and no refused or unexpected one may be.
//!
//! `kill -9` preserves the page cache, so this suite covers process crashes; the store's own tests
//! simulate power loss. A system call trace shows that the journal is synced before the response
//! ([`acknowledged`]).
//!
//! Small disks need root, and sync faults need strace. If either is missing, a test prints
//! `skipped` with the reason, or fails if `CI` is set. `CRASH_KILLS` sets the number of kills, and
//! `CRASH_SEED` reproduces their timing.

mod acknowledged;
mod failing_disk;
mod full_disk;
mod kills;
mod readers;
mod snapshots;
mod stuck_disk;
mod syncs;
mod world;
mod writers;
