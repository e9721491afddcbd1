//! Chooses the node for a passed connection, where the app runs on all nodes.
//!
//! It has a balancer of its own, which counts connections where the proxy's counts requests, and follows that one's strategy.
//! Without a chosen strategy, the weights come from the nodes' `loads`.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use basic_agent_cluster::operations::Strategies;
use basic_agent_config::{Affinity, Loaded};
use basic_balancer::{
    Admission, Ask, Balancer, Config, Endpoint, EndpointId, FailureKind, Outcome, OverloadConfig,
    Picked, Refusal, Spread, Strategy,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{SetOnce, watch};

use super::loads::{Candidate, Loads};

/// Most open connections are idle, so their number moves no visitor of ip-hash away before it is this high.
const CONNECTIONS_OF_OVERLOAD: u64 = 1024;

pub(super) struct Balancing {
    balancer: Balancer,
    /// An affinity cookie needs the requests, so the client's address takes its place.
    by_address: Spread,
    pub(super) loads: Loads,
    /// They are opened later.
    pub(super) strategies: SetOnce<(Strategies, watch::Receiver<Loaded>)>,
}

/// One connection to the chosen node, which counts until this is dropped.
pub(super) struct Choice {
    balancer: Balancer,
    picked: Picked,
    began: Instant,
}

/// A visitor's connection. It tells the balancer how long the visitor waits for each response.
pub(super) struct Timed {
    pub(super) stream: TcpStream,
    choice: Option<Choice>,
    asked: Option<Instant>,
}

impl Balancing {
    pub(super) fn new() -> Self {
        let config = Config {
            overload: OverloadConfig {
                in_flight_min: CONNECTIONS_OF_OVERLOAD,
                ..OverloadConfig::default()
            },
            // An unfit node refuses connections, so it could not relieve the others.
            panic_share: 0.0,
            ..Config::default()
        };
        Self {
            balancer: Balancer::new(config),
            by_address: Spread::new(Strategy::IpHash),
            loads: Loads::new(),
            strategies: SetOnce::new(),
        }
    }

    /// Brings the balancer up to date, before a connection's first attempt.
    pub(super) fn prepare(&self, candidates: &[Candidate]) {
        let is_chosen = self.strategies.get().is_some_and(|(strategies, settings)| {
            self.balancer.follow(strategies.balancer()) || strategies.is_chosen(&settings.borrow())
        });
        let fit = Vec::from_iter(candidates.iter().filter(|it| it.is_fit));
        let weights = match is_chosen || self.is_sticky() {
            true => fit.iter().map(|it| it.member.weight()).collect(),
            false => self.loads.weights(&fit),
        };
        let mut weights = weights.into_iter();
        let endpoint = |candidate: &Candidate| {
            let member = &candidate.member;
            let (admission, weight) = match candidate.is_fit {
                true => (Admission::Accepting, weights.next().unwrap_or_default()),
                false => (Admission::Refusing(Refusal::Administrative), 0),
            };
            Endpoint {
                id: EndpointId::new(member.id.as_str()),
                target: member.peer.into(),
                weight,
                local: member.is_self,
                near: candidate.is_near,
                admission,
            }
        };
        let mut endpoints = Vec::from_iter(candidates.iter().map(endpoint));
        endpoints.sort_by(|one, other| one.id.cmp(&other.id));
        self.balancer.set_endpoints(endpoints);
    }

    /// `None` once every fit node has been tried.
    pub(super) fn choose(&self, client: IpAddr, tried: &[EndpointId]) -> Option<Choice> {
        let began = Instant::now();
        let picked = self.balancer.next_attempt(Ask {
            now: began,
            tried,
            key: Some(Ask::key_of(client)),
            random: rand::random(),
            stay: None,
            is_repeatable: true,
            spread: self.is_sticky().then_some(&self.by_address),
        })?;
        Some(Choice {
            balancer: self.balancer.clone(),
            picked,
            began,
        })
    }

    fn is_sticky(&self) -> bool {
        let settings = self.strategies.get().map(|(_, settings)| settings.borrow());
        settings.is_some_and(|it| it.config.proxy.affinity != Affinity::None)
    }

    /// The nodes that are in slow start, each with the fraction of its weight that it has by now.
    pub(super) fn ramps(&self) -> impl Iterator<Item = (EndpointId, f64)> {
        let endpoints = self.balancer.snapshot(Instant::now()).into_iter();
        let growing = endpoints.filter(|it| it.share < 100);
        growing.map(|it| (it.endpoint.id, it.share as f64 / 100.0))
    }
}

impl Choice {
    pub(super) fn node(&self) -> &EndpointId {
        self.picked.id()
    }

    pub(super) fn note_accepted(&self) {
        self.note_response(self.began.elapsed());
    }

    /// A node that is only slow is not ejected while it serves other connections.
    pub(super) fn note_failure(&self, error: &io::Error) {
        let kind = match error.kind() {
            io::ErrorKind::TimedOut => FailureKind::Timeout,
            _ => FailureKind::Connect,
        };
        let text = error.to_string();
        let outcome = Outcome::Failed(kind, &text);
        self.balancer.record(Instant::now(), &self.picked, outcome);
    }

    /// The status is unknown, because the bytes are not read.
    fn note_response(&self, waited: Duration) {
        let outcome = Outcome::Answered {
            waited,
            status: 200,
        };
        self.balancer.record(Instant::now(), &self.picked, outcome);
    }
}

impl Timed {
    pub(super) fn new(stream: TcpStream, choice: Option<Choice>) -> Self {
        Self {
            stream,
            choice,
            asked: None,
        }
    }
}

impl AsyncRead for Timed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if polled.is_ready() && self.choice.is_some() {
            self.asked = Some(Instant::now());
        }
        polled
    }
}

impl AsyncWrite for Timed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some((asked, choice)) = self.asked.take().zip(self.choice.as_ref()) {
            choice.note_response(asked.elapsed());
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
