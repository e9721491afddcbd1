//! Gossip and peer port metrics: traffic sent, received and rejected.

use std::fmt;

use basic_membership::Diagnostics;
use basic_membership::diagnostics::Counters;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::monitor::Sources;
use basic_agent_cluster::instrumentation::Encoder;
use basic_peer::StatisticsSnapshot;

#[derive(Debug)]
pub(super) struct Gossip {
    gossip: Diagnostics,
    peer_port: StatisticsSnapshot,
}

impl Gossip {
    pub(super) fn of(sources: &Sources) -> Self {
        Self {
            gossip: sources.cluster.diagnostics(),
            peer_port: sources.peer_port.snapshot(),
        }
    }
}

impl Collector for Gossip {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        gauges(&mut encoder, &self.gossip)?;
        counters(&mut encoder, &self.gossip.counters)?;
        peer_port(&mut encoder, self.peer_port)
    }
}

fn gauges(encoder: &mut Encoder<'_>, gossip: &Diagnostics) -> fmt::Result {
    encoder.gauge(
        "gossip_tick_delay_seconds",
        "Delay of this node's last gossip tick; a delay means that the process stalled.",
        gossip.tick_delay.as_secs_f64(),
    )?;
    encoder.gauge(
        "gossip_tick_delay_max_seconds",
        "Longest gossip tick delay since startup.",
        gossip.tick_delay_max.as_secs_f64(),
    )?;
    encoder.flag(
        "gossip_removals_held",
        "Whether failure detection is suspended because this node stalled.",
        gossip.removals_held,
    )?;
    encoder.gauge_if_known(
        "gossip_last_inbound_age_seconds",
        "Time since another node last initiated gossip with this one; absent before the first exchange.",
        gossip.last_inbound.map(|age| age.as_secs_f64()),
    )?;
    encoder.gauge(
        "gossip_silent_seeds",
        "Seeds given by address that have never responded.",
        gossip.silent_seeds.len(),
    )?;
    encoder.gauge(
        "gossip_unresolved_seeds",
        "Seeds given by a name that does not resolve now.",
        gossip.unresolved_seeds.len(),
    )
}

fn counters(encoder: &mut Encoder<'_>, counters: &Counters) -> fmt::Result {
    let Counters {
        datagrams_sent,
        datagrams_received,
        bytes_sent,
        bytes_received,
        large_frames_sent,
        large_frames_received,
        frames_dropped,
        exchanges_received,
        rejected,
        members_crowded_out,
        heartbeats_refused,
        metadata_refused,
        gossip_restarts,
    } = counters;
    for (name, help, value) in [
        ("gossip_datagrams_sent", "Datagrams sent.", datagrams_sent),
        (
            "gossip_datagrams_received",
            "Datagrams received, refused ones included.",
            datagrams_received,
        ),
        ("gossip_sent_bytes", "Bytes in datagrams sent.", bytes_sent),
        (
            "gossip_received_bytes",
            "Bytes in datagrams received.",
            bytes_received,
        ),
        (
            "gossip_large_frames_sent",
            "Frames too large for a datagram, sent over TCP.",
            large_frames_sent,
        ),
        (
            "gossip_large_frames_received",
            "Frames too large for a datagram, received over TCP.",
            large_frames_received,
        ),
        (
            "gossip_frames_dropped",
            "Frames that could not be sent over UDP or TCP.",
            frames_dropped,
        ),
        (
            "gossip_exchanges_received",
            "Gossip exchanges initiated by other nodes.",
            exchanges_received,
        ),
        (
            "gossip_members_crowded_out",
            "Members reported by peers but ignored because the member limit was reached.",
            members_crowded_out,
        ),
        (
            "gossip_heartbeats_refused",
            "Members reported by peers with implausible heartbeats.",
            heartbeats_refused,
        ),
        (
            "gossip_metadata_refused",
            "Peer metadata values that could not be parsed.",
            metadata_refused,
        ),
        (
            "gossip_restarts",
            "Gossip restarts after a failure.",
            gossip_restarts,
        ),
    ] {
        encoder.counter(name, help, *value)?;
    }
    let refused = rejected.iter();
    encoder.counters(
        "gossip_frames_refused",
        "Frames rejected, by reason; reasons that never occurred are omitted.",
        refused.map(|(reason, count)| ([("reason", reason.as_str())], *count)),
    )
}

fn peer_port(encoder: &mut Encoder<'_>, counts: StatisticsSnapshot) -> fmt::Result {
    let StatisticsSnapshot {
        accepted,
        admitted,
        other_secret,
        other_cluster,
        not_an_agent,
        no_common_protocol,
        timed_out,
        turned_away,
        broken,
    } = counts;
    encoder.counter(
        "peer_port_accepted",
        "Connections that the peer port has accepted.",
        accepted,
    )?;
    encoder.counter(
        "peer_port_admitted",
        "Peer connections authenticated and dispatched to their protocol.",
        admitted,
    )?;
    let refused = [
        ("other-secret", other_secret),
        ("other-cluster", other_cluster),
        ("not-an-agent", not_an_agent),
        ("no-common-protocol", no_common_protocol),
        ("timed-out", timed_out),
        ("turned-away", turned_away),
        ("broken", broken),
    ];
    encoder.counters(
        "peer_port_refused",
        "Peer connections rejected, by reason.",
        refused.map(|(reason, count)| ([("reason", reason)], count)),
    )
}
