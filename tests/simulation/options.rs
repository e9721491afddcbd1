//! The parameters of a run.

use std::time::Duration;

use basic_sync::protocol::Mesh;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The options of one run.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The number of replicas.
    pub(crate) replicas: usize,
    /// How long clients write and faults happen.
    pub(crate) chaos: Duration,
    /// Mean interval between two writes, over all replicas.
    pub(crate) write_interval: Duration,
    /// The number of keys; few, so that writes conflict.
    pub(crate) keys: usize,
    /// Probability that a message is lost.
    pub(crate) loss: f64,
    /// Probability that a message arrives twice.
    pub(crate) duplication: f64,
    /// Whether messages overtake each other, which those of one connection never do. Only while
    /// faults are injected: a pull relies on the order of its chunks.
    pub(crate) reordering: bool,
    /// Longest delay of a message; the shortest is a tenth of a millisecond.
    pub(crate) delay_max: Duration,
    /// Longest delay before a connection to or from a started replica comes up.
    pub(crate) link_delay: Duration,
    /// Longest time that a commit takes.
    pub(crate) commit_max: Duration,
    /// Probability that a commit fails and persists nothing.
    pub(crate) commit_failure: f64,
    /// Mean interval between two crashes.
    pub(crate) crash_interval: Duration,
    /// Mean interval between two partitions; one lasts half as long on average.
    pub(crate) partition_interval: Duration,
    /// The maximum skew between the wall clocks.
    pub(crate) clock_spread: Duration,
    /// Probability that a replica restarts with its clock a little further back.
    pub(crate) clock_steps_back: f64,
    /// How many replicas have a clock that goes wrong and is corrected while they run.
    pub(crate) wrong_clocks: usize,
    /// The maximum error of such a clock, in either direction.
    pub(crate) clock_error_max: Duration,
    /// Mean interval between two steps of such a clock.
    pub(crate) clock_step_interval: Duration,
    /// Whether clocks that are wrong at the end of the chaos phase stay wrong.
    pub(crate) clocks_stay_wrong: bool,
    /// Probability that a put has a time to live.
    pub(crate) ttl: f64,
    /// One replica lacks the collections' merge policies.
    pub(crate) disagreement: bool,
    /// The tombstone retention.
    pub(crate) tombstone_age: Duration,
    /// The absence after which a replica is fenced.
    pub(crate) absent_max: Duration,
    /// A replica that lacks this many writes installs a snapshot.
    pub(crate) snapshot_from: u64,
    /// How often replicas send their status.
    pub(crate) standing_every: u32,
    /// Probability that a crash is followed by an absence that may be too long.
    pub(crate) long_absence: f64,
    /// Probability that a crash loses the disk, or restores an old copy of it.
    pub(crate) disk_loss: f64,
    /// The maximum size of a full mesh. Larger clusters broadcast writes along a tree.
    pub(crate) mesh: Mesh,
    /// One replica assumes a full mesh, unlike the others.
    pub(crate) mesh_disagreement: bool,
    /// Changes per chunk of a pull; few, so that a pull takes several chunks.
    pub(crate) chunk_changes: usize,
}

impl Options {
    /// Draws the options of a seed.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x5eed_0f0f);
        let is_reliable = random.random_bool(0.2);
        let millis = Duration::from_millis;
        let mut options = Self {
            replicas: random.random_range(5..=9),
            chaos: Duration::from_secs(random.random_range(5..=15)),
            write_interval: millis(random.random_range(5..=60)),
            keys: random.random_range(3..=80),
            loss: if is_reliable {
                0.0
            } else {
                random.random_range(0.0..0.3)
            },
            duplication: if is_reliable {
                0.0
            } else {
                random.random_range(0.0..0.2)
            },
            reordering: random.random_bool(0.5),
            delay_max: millis(random.random_range(1..=150)),
            commit_max: millis(random.random_range(1..=20)),
            commit_failure: if is_reliable {
                0.0
            } else {
                random.random_range(0.0..0.05)
            },
            crash_interval: millis(random.random_range(700..=6000)),
            partition_interval: millis(random.random_range(1000..=6000)),
            clock_spread: millis(random.random_range(0..=20_000)),
            clock_steps_back: 0.3,
            ttl: if random.random_bool(0.5) { 0.1 } else { 0.0 },
            disagreement: random.random_bool(0.2),
            chunk_changes: random.random_range(1..=40),
            tombstone_age: millis(random.random_range(500..=4_000)),
            absent_max: millis(random.random_range(1_500..=8_000)),
            snapshot_from: [20, 200, u64::MAX][random.random_range(0..3)],
            standing_every: random.random_range(1..=3),
            long_absence: 0.2,
            disk_loss: 0.2,
            wrong_clocks: random.random_range(0..=2),
            // An hour, or so little that the timestamp passes within the run.
            clock_error_max: millis([3_600_000, 6_000][random.random_range(0..2)]),
            clock_step_interval: millis(random.random_range(500..=5000)),
            clocks_stay_wrong: random.random_bool(0.5),
            mesh: match random.random_bool(0.5) {
                true => Mesh::default(),
                false => Mesh {
                    peers_max: random.random_range(2..=4),
                    rings_max: random.random_range(1..=3),
                },
            },
            mesh_disagreement: random.random_bool(0.1),
            link_delay: millis([0, 50, 1_000][random.random_range(0..3)]),
        };
        if options.mesh_disagreement {
            // It would not hear its supposed neighbours, and would fence them repeatedly. Real
            // nodes disagree for moments, not for days.
            options.absent_max = Duration::from_secs(3600);
        }
        options
    }
}
