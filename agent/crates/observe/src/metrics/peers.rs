//! Per-peer metrics: replication lag in both directions, and connection state.

use std::fmt;

use basic_sync::net::{LinkStatus, PeerLag};
use basic_sync::protocol::{PeerStatus, Trust};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::monitor::Sources;
use crate::status::replication::trust_name;
use basic_agent_cluster::instrumentation::Encoder;

/// Maximum number of peers with their own series.
pub(super) const PEERS_MAX: usize = 1024;

const TRUSTS: [Trust; 5] = [
    Trust::Unknown,
    Trust::Full,
    Trust::Fenced,
    Trust::Stale,
    Trust::Foreign,
];

#[derive(Debug)]
pub(super) struct Peers {
    /// The total number of peers.
    total: usize,
    /// The peers with their own series. In a cluster too large for a full mesh, most peers have no
    /// direct link and nothing to report.
    near: Vec<PeerLag>,
}

impl Peers {
    pub(super) fn of(sources: &Sources) -> Self {
        Self::new(sources.replica.lags())
    }

    pub(super) fn new(lags: Vec<PeerLag>) -> Self {
        let total = lags.len();
        let near = lags.into_iter();
        let near = near.filter(|lag| lag.status.as_ref().is_none_or(|known| known.near));
        Self {
            total,
            near: near.take(PEERS_MAX).collect(),
        }
    }

    /// One series per peer whose value is known.
    fn each<V>(
        &self,
        read: impl Fn(&PeerLag) -> Option<V>,
    ) -> impl Iterator<Item = ([(&'static str, &str); 1], V)> {
        let near = self.near.iter();
        near.filter_map(move |lag| Some(([("peer", lag.peer.as_str())], read(lag)?)))
    }

    /// One series per peer, read from its replication status.
    fn known<V>(
        &self,
        read: impl Fn(&PeerStatus) -> Option<V>,
    ) -> impl Iterator<Item = ([(&'static str, &str); 1], V)> {
        self.each(move |lag| read(lag.status.as_ref()?))
    }

    /// One series per peer, read from its connection status.
    fn link<V>(
        &self,
        read: impl Fn(&LinkStatus) -> V,
    ) -> impl Iterator<Item = ([(&'static str, &str); 1], V)> {
        self.each(move |lag| lag.link.as_ref().map(&read))
    }

    fn lags(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        encoder.gauges(
            "peer_behind_writes",
            "Writes that a peer has and this node lacks; absent until the peer reports its progress.",
            self.known(|known| known.heard.then_some(known.behind)),
        )?;
        encoder.gauges(
            "peer_behind_seconds",
            "Time since this node learned of the oldest write missing from a peer; 0 if none is missing.",
            self.each(|lag| {
                let known = lag.status.as_ref().filter(|known| known.heard)?;
                match known.behind {
                    0 => Some(0.0),
                    _ => Some(lag.behind_for?.as_secs_f64()),
                }
            }),
        )?;
        encoder.gauges(
            "peer_unacknowledged_writes",
            "Writes of this node that a peer has not acknowledged.",
            self.known(|known| Some(known.unacknowledged)),
        )?;
        encoder.gauges(
            "peer_unacknowledged_seconds",
            "Age of the oldest unacknowledged write; 0 if there is none, absent if it predates this node's last restart.",
            self.each(|lag| match lag.status.as_ref()?.unacknowledged {
                0 => Some(0.0),
                _ => Some(lag.unacknowledged_for?.as_secs_f64()),
            }),
        )?;
        encoder.gauges(
            "peer_silent_seconds",
            "Time since a peer last reported its progress; a healthy peer reports every second.",
            self.each(|lag| Some(lag.silent_for?.as_secs_f64())),
        )?;
        encoder.gauges(
            "peer_caught_up",
            "Whether this node has caught up with a peer at least once since they connected.",
            self.known(|known| Some(u32::from(known.caught_up))),
        )
    }

    fn links(&self, encoder: &mut Encoder<'_>) -> fmt::Result {
        encoder.gauges(
            "peer_linked",
            "Whether a peer is connected.",
            self.each(|lag| {
                let up = lag.link.as_ref().map(|link| link.up);
                let linked = up.or_else(|| Some(lag.status.as_ref()?.linked))?;
                Some(u32::from(linked))
            }),
        )?;
        encoder.gauges(
            "peer_queue_messages",
            "Messages queued for a peer.",
            self.link(|link| link.queued.messages),
        )?;
        encoder.gauges(
            "peer_queue_bytes",
            "Bytes of writes queued for pushing to a peer.",
            self.link(|link| link.queued.ring_bytes),
        )?;
        encoder.counters(
            "peer_frames_lost",
            "Frames dropped because a peer was too slow; it pulled their contents instead.",
            self.link(|link| link.frames_lost),
        )?;
        encoder.gauges(
            "peer_error",
            "Whether the last attempt to connect to a peer failed; sync status shows why.",
            self.link(|link| u32::from(link.last_error.is_some())),
        )
    }
}

impl Collector for Peers {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encoder = Encoder::new(encoder);
        encoder.gauge("peers", "Known peers.", self.total)?;
        encoder.gauge(
            "peers_listed",
            "Peers with their own series: those that this node connects to directly, at most 1024.",
            self.near.len(),
        )?;
        self.lags(&mut encoder)?;
        self.links(&mut encoder)?;
        let trusts = self.near.iter().flat_map(|lag| {
            let present = lag
                .status
                .as_ref()
                .map_or(Trust::Unknown, |known| known.trust);
            let series = move |trust| {
                let labels = [("peer", lag.peer.as_str()), ("trust", trust_name(trust))];
                (labels, u32::from(trust == present))
            };
            TRUSTS.map(series)
        });
        encoder.gauges(
            "peer_trust",
            "Replica status of a peer, which determines whether its writes are accepted: 1 for the current status.",
            trusts,
        )
    }
}
