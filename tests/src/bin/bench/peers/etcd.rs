//! etcd: a key-value store replicated by Raft.
//!
//! A write goes through the leader and is acknowledged once a majority has it on disk. The leader
//! is therefore node 0 here, which gives writes etcd's shortest path. Writes and watches use the
//! native gRPC interface; only leader discovery uses the JSON gateway. All settings are defaults.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use basic_tests::harness::http::Client;
use basic_tests::harness::wait::wait_until;
use futures_util::future::try_join_all;
use prost::Message;
use serde_json::json;

use crate::peers::Program;
use crate::peers::grpc::Channel;
use crate::replication::Store;
use crate::service::Contestant;
use crate::sightings::Watch;
use crate::workspace::Workspace;

const READY_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Etcd {
    members: Vec<Contestant>,
    /// One channel per member, starting with the leader's.
    channels: Vec<Channel>,
}

impl Etcd {
    /// Starts a cluster and waits until it has elected a leader.
    pub(crate) async fn start(
        workspace: &Workspace,
        name: &str,
        nodes: u16,
    ) -> anyhow::Result<Etcd> {
        let program = Program::Etcd.find().context("etcd is not installed")?;
        let layout = workspace.layout(name, nodes)?;
        let url = |address: SocketAddr| format!("http://{address}");
        let members = layout
            .iter()
            .map(|node| format!("{}={}", node.id(), url(node.peer())));
        let initial_cluster = members.collect::<Vec<_>>().join(",");
        let mut members = Vec::new();
        for node in layout.iter() {
            let mut command = Command::new(&program);
            command
                .args(["--name", &node.id()])
                .arg("--data-dir")
                .arg(node.directory())
                .args(["--listen-peer-urls", &url(node.peer())])
                .args(["--initial-advertise-peer-urls", &url(node.peer())])
                .args(["--listen-client-urls", &url(node.api())])
                .args(["--advertise-client-urls", &url(node.api())])
                .args(["--initial-cluster", &initial_cluster])
                .args(["--initial-cluster-token", name])
                .args(["--logger", "zap", "--log-level", "warn"]);
            let log = layout.directory().join(format!("{}.log", node.id()));
            members.push(Contestant::start(&mut command, &log)?);
        }
        let mut addresses: Vec<_> = layout.iter().map(|node| node.api()).collect();
        let client = Client::default();
        let leader = wait_until("etcd to elect a leader", READY_MAX, || async {
            for member in &members {
                member.check_alive("etcd")?;
            }
            let mut leader = None;
            for (index, address) in addresses.iter().enumerate() {
                let url = format!("http://{address}/v3/maintenance/status");
                let status = client.post_json(&url, &json!({})).await?.json();
                let elected = status["leader"].as_str().context("no leader yet")?;
                if status["header"]["member_id"].as_str() == Some(elected) {
                    leader = Some(index);
                }
            }
            leader.context("no leader yet")
        });
        let leader = leader.await?;
        addresses.swap(0, leader);
        let channels = try_join_all(addresses.into_iter().map(Channel::open)).await?;
        Ok(Etcd { members, channels })
    }

    fn channel(&self, node: usize) -> anyhow::Result<&Channel> {
        self.channels.get(node).context("there is no such node")
    }
}

impl Store for Etcd {
    async fn put(&self, node: usize, key: &str, document: String) -> anyhow::Result<()> {
        let put = PutRequest {
            key: key.to_owned(),
            value: document,
        };
        self.channel(node)?.call("/etcdserverpb.KV/Put", &put).await
    }

    async fn watch(&self, node: usize) -> anyhow::Result<Watch> {
        // In etcd, a zero byte as both key and range end selects every key.
        let create_request = Some(WatchCreateRequest {
            key: vec![0],
            range_end: vec![0],
        });
        // Each watch gets its own connection, as with the agent.
        let channel = Channel::open(self.channel(node)?.address).await?;
        let (first, lines) = channel
            .stream(
                "/etcdserverpb.Watch/Watch",
                &WatchRequest { create_request },
            )
            .await?;
        anyhow::ensure!(
            WatchResponse::decode(first)?.created,
            "etcd did not create the watch"
        );
        Ok(Watch { node, lines, keys })
    }

    fn processor_time(&self) -> anyhow::Result<Duration> {
        self.members.iter().map(Contestant::processor_time).sum()
    }
}

/// The keys in one message of a watch.
fn keys(message: &[u8]) -> anyhow::Result<Vec<String>> {
    let events = WatchResponse::decode(message)?.events.into_iter();
    Ok(events.filter_map(|event| Some(event.kv?.key)).collect())
}

// The fields of etcd's rpc.proto and kv.proto that the benches use.

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create_request: Option<WatchCreateRequest>,
}

#[derive(Message)]
struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
}

#[derive(Message)]
struct WatchResponse {
    #[prost(bool, tag = "3")]
    created: bool,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_from_a_message_with_several_events() {
        let message = b"\x5a\x06\x12\x04\x0a\x02k1\x5a\x06\x12\x04\x0a\x02k2";
        assert_eq!(keys(message).unwrap(), ["k1", "k2"]);
        assert!(keys(b"\x18\x01").unwrap().is_empty());
        assert!(keys(&message[..5]).is_err());
    }
}
