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
//! Needs root for small disks, and strace for faults at syncs. Where one is missing a test says
//! `skipped` with the reason; where the variable `CI` is set it fails instead. `CRASH_KILLS` sets
//! how often agents are killed, `CRASH_SEED` reproduces the timing.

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
