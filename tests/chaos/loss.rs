//! A network that randomly drops one frame in five.

use std::time::Duration;

use basic_tests::harness::network::Family;

use crate::watcher::{Watcher, counted};
use crate::world::{World, assert_none_lost};

/// Frames dropped per thousand.
const LOST: u16 = 200;
/// The default duration. [`SECONDS_VARIABLE`] overrides it.
const LASTING: Duration = Duration::from_secs(20);
/// The client timeout. One packet in a few thousand is lost five times in a row. TCP's backoff then
/// delays the retransmission by six seconds, and the next one by twelve.
const PATIENCE: Duration = Duration::from_secs(40);
/// The environment variable that sets the duration in seconds.
const SECONDS_VARIABLE: &str = "CHAOS_LOSS_SECONDS";

#[tokio::test]
async fn no_node_is_falsely_declared_failed_at_20_percent_packet_loss() {
    let lasting = match std::env::var(SECONDS_VARIABLE) {
        Ok(seconds) => Duration::from_secs(seconds.parse().expect("a number of seconds")),
        Err(_) => LASTING,
    };
    let Some(world) = World::up(Family::V4, 5, 5).await else {
        return;
    };
    let all = world.numbers();
    let watcher = Watcher::start(&world, &all);
    world.network.lose(LOST).unwrap();
    let load = world.get_load(1).per_second(20).timeout(PATIENCE).start();
    let mut keys = Vec::new();
    for number in &all {
        let key = format!("n{number}");
        world.write_locally(*number, &key).await;
        keys.push(key);
    }
    tokio::time::sleep(lasting).await;
    let converged = world.wait_converged(&all, &keys).await;

    let changes = watcher.changes();
    eprintln!(
        "{lasting:?} with {} % loss: {} frames lost, states changed: {:?}, documents equal {converged:.2?} after that",
        LOST / 10,
        world.network.dropped().unwrap(),
        counted(&changes),
    );
    assert!(world.network.dropped().unwrap() > 0, "nothing was lost");
    watcher.assert_nobody_failed();
    world.network.heal().unwrap();
    assert_none_lost("through node 1", &load.stop().await);
}
