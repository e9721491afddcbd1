//! Peer discovery when the seeds are gone.

use std::net::SocketAddr;
use std::time::Instant;

use basic_tests::harness::network::Family;
use basic_tests::harness::wait::wait_until;

use crate::world::{LIMIT, World};

/// Nodes 1 and 2 are the seeds of every node.
const SEEDS: [u16; 2] = [1, 2];
const LIVING: [u16; 3] = [3, 4, 5];

#[tokio::test]
async fn a_sixth_node_joins_through_a_live_member_and_rejoins_by_its_roster_without_seeds() {
    let Some(mut world) = World::up(Family::V4, 5, 6).await else {
        return;
    };
    kill_seeds(&mut world).await;

    // A new node, configured with the two dead seeds and one live member.
    let seeds = [1, 2, 4].map(|number| world.layout(number).peer());
    world.configure(6, &seeds);
    let start = Instant::now();
    world.start(6);
    world.wait_all_active(&[3, 4, 5, 6]).await;
    eprintln!("a new node is active after {:.2?}", start.elapsed());
    world.write(3, "before").await;
    world.wait_for_document(6, "before").await;

    // It has a roster now, and restarts with only the dead seeds.
    world.kill(6);
    for observer in LIVING {
        world.wait_for_state(observer, 6, "failed").await;
    }
    world.configure(6, &seeds[..2]);
    let start = Instant::now();
    world.start(6);
    world.wait_all_active(&[3, 4, 5, 6]).await;
    eprintln!("by its roster it is back after {:.2?}", start.elapsed());
    world.write(6, "after").await;
    world.wait_for_document(4, "after").await;
}

#[tokio::test]
async fn a_restarted_cluster_reforms_although_no_seed_is_at_its_address() {
    let Some(mut world) = World::up(Family::V4, 5, 6).await else {
        return;
    };
    let all = world.numbers();
    world.write(1, "before").await;
    for number in &all {
        world.wait_for_document(*number, "before").await;
    }
    for number in &all {
        wait_for_roster(&world, *number, &all).await;
    }
    // No node has ever run on the sixth host.
    let gone: [SocketAddr; 1] = [world.layout(6).peer()];
    for number in &all {
        world.kill(*number);
        world.configure(*number, &gone);
    }
    let start = Instant::now();
    for number in &all {
        world.start(*number);
    }
    world.wait_all_active(&all).await;
    eprintln!("all five are active again after {:.2?}", start.elapsed());
    world.write(5, "after").await;
    let keys = ["before", "after"].map(str::to_owned);
    world.wait_converged(&all, &keys).await;
}

/// Waits until a node's roster file lists all these members. A member can be visible in the API
/// before it is persisted.
async fn wait_for_roster(world: &World, number: u16, members: &[u16]) {
    let file = world.layout(number).data_directory().join("roster.json");
    let written = || async {
        let text = std::fs::read_to_string(&file).map_err(|error| error.to_string())?;
        let names = |member: &u16| text.contains(&format!("\"n{member}\""));
        members.iter().all(names).then_some(()).ok_or(text)
    };
    let awaited = format!("the roster of node {number} to name all");
    wait_until(awaited, LIMIT, written).await.unwrap();
}

async fn kill_seeds(world: &mut World) {
    for seed in SEEDS {
        world.kill(seed);
    }
    for observer in LIVING {
        for seed in SEEDS {
            world.wait_for_state(observer, seed, "failed").await;
        }
    }
}
