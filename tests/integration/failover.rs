//! Nodes die under load, and clients of the other nodes do not notice.
//!
//! GETs can be retried on another node, so none may fail. A POST may fail if its node dies, but
//! must never be delivered twice.

use std::collections::HashMap;
use std::time::Duration;

use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::load::{Load, Report, RunningLoad};

use crate::support::{member, wait_for_state};

/// How long the load runs before and after the fault.
const BEFORE: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(10);

/// Clients that read and write through the proxy of one node.
struct Clients {
    gets: RunningLoad,
    posts: RunningLoad,
}

impl Clients {
    fn of(cluster: &Cluster, node: u16) -> Self {
        let gets = Load::get(&cluster.proxy(node, "/whoami")).unwrap();
        let posts = Load::post(&cluster.proxy(node, "/count")).unwrap();
        Self {
            gets: gets.per_second(100).start(),
            posts: posts.per_second(50).start(),
        }
    }

    async fn stop(self, what: &str) -> Traffic {
        let (gets, posts) = tokio::join!(self.gets.stop(), self.posts.stop());
        eprintln!("{what}\nGET: {gets}\nPOST: {posts}");
        Traffic { gets, posts }
    }
}

/// The load reports for one proxy's clients.
struct Traffic {
    gets: Report,
    posts: Report,
}

async fn traffic_around(cluster: &Cluster, blow: &[&str]) -> Traffic {
    let blow_and_wait = async {
        cluster.command(blow).await.unwrap();
        tokio::time::sleep(AFTER).await;
    };
    traffic_during(cluster, &blow.join(" "), blow_and_wait).await
}

async fn traffic_during(
    cluster: &Cluster,
    what: &str,
    happens: impl Future<Output = ()>,
) -> Traffic {
    let clients = Clients::of(cluster, 1);
    tokio::time::sleep(BEFORE).await;
    happens.await;
    clients.stop(what).await
}

impl Traffic {
    fn assert_no_get_was_lost(&self) {
        let failures = self.gets.failures();
        assert!(
            failures.is_empty(),
            "{} GETs were lost: {failures:?}",
            failures.len()
        );
        // Node 2 must have served requests before the fault, or the test proves nothing.
        assert!(
            self.gets.answers_by_node().contains_key("n2"),
            "{}",
            self.gets
        );
    }

    /// Servers log request ids to a file, so killed servers are counted too.
    fn assert_no_post_came_twice(&self, cluster: &Cluster) {
        assert!(!self.posts.outcomes.is_empty());
        let mut arrivals: HashMap<String, usize> = HashMap::new();
        for node in cluster.layout().iter() {
            let sent = std::fs::read_to_string(node.counts_file()).unwrap();
            for id in sent.lines() {
                *arrivals.entry(id.to_owned()).or_default() += 1;
            }
        }
        for outcome in &self.posts.outcomes {
            let count = arrivals.get(&outcome.id).copied().unwrap_or(0);
            assert!(
                count <= 1,
                "{} was sent {count} times: {outcome:?}",
                outcome.id
            );
            let succeeded = outcome
                .reply
                .as_ref()
                .is_ok_and(|reply| reply.status == 200);
            assert!(count == 1 || !succeeded, "{outcome:?} never arrived");
        }
    }
}

#[tokio::test]
async fn killing_a_node_loses_no_get() {
    let cluster = Cluster::up("kill-node", 3).await.unwrap();
    let traffic = traffic_around(&cluster, &["kill", "2"]).await;
    traffic.assert_no_get_was_lost();
    traffic.assert_no_post_came_twice(&cluster);
    for observer in [1, 3] {
        wait_for_state(&cluster, observer, "n2", "failed").await;
    }
}

#[tokio::test]
async fn killing_only_the_server_of_a_node_loses_no_get() {
    let cluster = Cluster::up("kill-server", 3).await.unwrap();
    let traffic = traffic_around(&cluster, &["kill", "2", "--app"]).await;
    traffic.assert_no_get_was_lost();
    traffic.assert_no_post_came_twice(&cluster);

    // Agent liveness and app health are reported separately.
    let client = Client::default();
    let node = member(&client, &cluster.api(1, ""), "n2").await.unwrap();
    assert_eq!(node["app"]["healthy"], false, "{node}");
    assert_ne!(node["state"], "failed", "{node}");

    cluster.command(&["restart", "2"]).await.unwrap();
    wait_for_server(&cluster, 1, "n2").await;
}

/// A paused server's sockets still accept connections and requests, but it never responds.
#[tokio::test]
async fn stopping_the_server_of_a_node_loses_no_get_with_retry_stalled() {
    let cluster = Cluster::up("stop-server", 3).await.unwrap();
    let file = cluster.node(1).config_file();
    let route = "\n[routes.\"/whoami\"]\nretry_stalled = true\n";
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + route).unwrap();
    cluster.command(&["kill", "1"]).await.unwrap();
    cluster.command(&["restart", "1"]).await.unwrap();
    wait_for_server(&cluster, 1, "n2").await;
    let traffic = traffic_around(&cluster, &["stop", "2", "--app"]).await;
    traffic.assert_no_get_was_lost();
    cluster.command(&["cont", "2", "--app"]).await.unwrap();
    wait_for_server(&cluster, 1, "n2").await;
    traffic.assert_no_post_came_twice(&cluster);
}

#[tokio::test]
async fn killing_only_the_agent_of_a_node_loses_no_get() {
    let cluster = Cluster::up("kill-agent", 3).await.unwrap();
    let traffic = traffic_around(&cluster, &["kill", "2", "--agent"]).await;
    traffic.assert_no_get_was_lost();
    traffic.assert_no_post_came_twice(&cluster);
    wait_for_state(&cluster, 1, "n2", "failed").await;
}

#[tokio::test]
async fn restarting_all_servers_in_turn_loses_nothing() {
    let cluster = Cluster::up("rolling-restart", 3).await.unwrap();
    let client = Client::default();
    let order = async |id: &str, order: &str| {
        let url = cluster.api(1, &format!("/v1/members/{id}/{order}"));
        let answer = client.post_json(&url, &serde_json::json!({})).await;
        assert_eq!(answer.unwrap().status, 200, "{order} {id}");
    };
    let all_restart = async {
        for number in 1..=3 {
            let id = format!("n{number}");
            order(&id, "drain").await;
            // Its in-flight requests finish within milliseconds.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let number = number.to_string();
            cluster.command(&["kill", &number, "--app"]).await.unwrap();
            cluster.command(&["restart", &number]).await.unwrap();
            order(&id, "undrain").await;
            wait_for_server(&cluster, 1, &id).await;
        }
    };
    let traffic = traffic_during(&cluster, "all servers restart", all_restart).await;
    traffic.assert_no_get_was_lost();
    // No POST was in flight on a server when it was killed.
    let failures = traffic.posts.failures();
    assert!(failures.is_empty(), "{failures:?}");
    traffic.assert_no_post_came_twice(&cluster);
}

/// Restarts the agents, and therefore the proxies, as well as the servers.
#[tokio::test]
async fn restarting_all_nodes_in_turn_loses_nothing() {
    let cluster = Cluster::up("rolling-nodes", 3).await.unwrap();
    let mut clients = HashMap::from([1, 2].map(|node| (node, Clients::of(&cluster, node))));
    tokio::time::sleep(BEFORE).await;
    let mut reports = Vec::new();
    for (number, refuge) in [(1, 3), (2, 1), (3, 2)] {
        // Clients know several proxies, and move to another before theirs restarts.
        clients.insert(refuge, Clients::of(&cluster, refuge));
        let moved = clients.remove(&number).unwrap();
        let what = format!("through node {number}, until it restarts");
        reports.push(moved.stop(&what).await);
        restart_node(&cluster, number).await;
    }
    for (number, last) in clients {
        let what = format!("through node {number}, until all have restarted");
        reports.push(last.stop(&what).await);
    }
    for traffic in reports {
        traffic.assert_no_get_was_lost();
        // No POST was in flight on a node when it was stopped.
        let failures = traffic.posts.failures();
        assert!(failures.is_empty(), "{failures:?}");
        traffic.assert_no_post_came_twice(&cluster);
    }
}

#[tokio::test]
async fn growing_to_five_nodes_and_shrinking_to_two_loses_no_get() {
    let cluster = Cluster::up("resize", 5).await.unwrap();
    for newcomer in ["4", "5"] {
        cluster.command(&["leave", newcomer]).await.unwrap();
    }
    let grow_and_shrink = async {
        for newcomer in ["4", "5"] {
            cluster.command(&["restart", newcomer]).await.unwrap();
            wait_for_server(&cluster, 1, &format!("n{newcomer}")).await;
        }
        for leaver in ["5", "4", "3"] {
            cluster.command(&["leave", leaver]).await.unwrap();
        }
    };
    let traffic = traffic_during(&cluster, "3, 5 and 2 nodes", grow_and_shrink).await;
    traffic.assert_no_get_was_lost();
    // The servers keep running after their agents have left.
    traffic.assert_no_post_came_twice(&cluster);
}

/// Restarts a node's agent and server gracefully, and waits until all nodes route to it again.
async fn restart_node(cluster: &Cluster, number: u16) {
    let id = cluster.node(number).id();
    let number = number.to_string();
    cluster.command(&["leave", &number]).await.unwrap();
    // The server is idle by now. If it still had a request, the test would report it as lost.
    cluster.command(&["kill", &number, "--app"]).await.unwrap();
    cluster.command(&["restart", &number]).await.unwrap();
    for observer in 1..=cluster.layout().len() {
        wait_for_state(cluster, observer, &id, "active").await;
        wait_for_server(cluster, observer, &id).await;
    }
}

/// Waits until the proxy of node `observer` routes requests to this node.
async fn wait_for_server(cluster: &Cluster, observer: u16, id: &str) {
    let client = Client::default();
    let url = cluster.proxy(observer, "/whoami");
    basic_tests::harness::wait::wait_until(
        format!("{id} to answer through node {observer}"),
        crate::support::LIMIT,
        || async {
            let answer = client.get(&url).await.map_err(|error| error.to_string())?;
            match answer.header("basic-node") {
                Some(node) if node == id => Ok(()),
                other => Err(format!("{other:?} answered")),
            }
        },
    )
    .await
    .unwrap();
}
