//! The proxy load generator: connections with one request in flight each.
//!
//! Back-to-back requests measure throughput; a fixed rate measures added latency without queueing.
//! Connections are either kept alive or opened per request. The client parses only the body length,
//! to keep its overhead small and equal for all contestants.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use basic_tests::harness::load::quantile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::backend::{CLOSING, end_of_head};

/// The timeout for a request and its response.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const BUFFER_BYTES: usize = 64 << 10;

/// The parameters of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// The number of concurrent connections.
    pub(crate) connections: u32,
    /// Whether connections are kept alive. Otherwise each request opens a new one.
    pub(crate) is_kept: bool,
    /// The total requests per second; `None` for as fast as possible.
    pub(crate) rate: Option<u32>,
    /// The size of each response body.
    pub(crate) body_bytes: usize,
}

/// When a load stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    After(Duration),
    /// After this many requests on each connection.
    Requests(u32),
}

/// The measurements of a load.
pub(crate) struct Outcome {
    /// Each request's latency, in ascending order.
    latencies: Vec<Duration>,
    /// The time from the first request to the last response.
    elapsed: Duration,
}

impl Load {
    /// Runs the load. Fails on any response other than 200.
    pub(crate) async fn run(self, target: SocketAddr, end: End) -> anyhow::Result<Outcome> {
        let start = Instant::now();
        let mut connections = JoinSet::new();
        for index in 0..self.connections {
            connections.spawn(self.connection(target, end, index, start));
        }
        let mut latencies = Vec::new();
        while let Some(finished) = connections.join_next().await {
            let connection = finished.context("a load task panicked")?;
            latencies.append(&mut connection.with_context(|| format!("the load on {target}"))?);
        }
        let elapsed = start.elapsed();
        latencies.sort_unstable();
        Ok(Outcome { latencies, elapsed })
    }

    async fn connection(
        self,
        target: SocketAddr,
        end: End,
        index: u32,
        start: Instant,
    ) -> anyhow::Result<Vec<Duration>> {
        let mut client = Client::new(target, self);
        let mut latencies = Vec::new();
        let interval = self
            .rate
            .map(|rate| Duration::from_secs(1) * self.connections / rate.max(1));
        // Stagger the connections over the interval, so that they do not send in bursts.
        let mut due = start + interval.unwrap_or_default() * index / self.connections.max(1);
        while !end.is_reached(start, latencies.len()) {
            if let Some(interval) = interval {
                tokio::time::sleep_until(due.into()).await;
                due += interval;
            }
            let latency = tokio::time::timeout(ANSWER_MAX, client.exchange());
            latencies.push(latency.await.context("no answer in time")??);
        }
        Ok(latencies)
    }
}

impl End {
    fn is_reached(self, start: Instant, requests: usize) -> bool {
        match self {
            End::After(duration) => start.elapsed() >= duration,
            End::Requests(count) => requests >= count as usize,
        }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.body_bytes {
            bytes if bytes >= 1 << 20 => write!(f, "{} MB", bytes >> 20)?,
            bytes => write!(f, "{} KB", bytes >> 10)?,
        }
        match self.is_kept {
            true => write!(f, ", {} kept connections", self.connections)?,
            false => write!(
                f,
                ", {} at once, each on a new connection",
                self.connections
            )?,
        }
        match self.rate {
            Some(rate) => write!(f, ", {rate} requests a second"),
            None => Ok(()),
        }
    }
}

/// Sends requests sequentially.
struct Client {
    target: SocketAddr,
    request: Vec<u8>,
    is_kept: bool,
    body_bytes: usize,
    /// The keep-alive connection for the next request, if one is open.
    stream: Option<TcpStream>,
    buffer: Vec<u8>,
}

impl Client {
    fn new(target: SocketAddr, load: Load) -> Self {
        let mut request = format!(
            "GET /{} HTTP/1.1\r\nhost: bench.example\r\nuser-agent: curl/8.5.0\r\naccept: */*",
            load.body_bytes
        )
        .into_bytes();
        request.extend_from_slice(if load.is_kept { b"\r\n\r\n" } else { CLOSING });
        Self {
            target,
            request,
            is_kept: load.is_kept,
            body_bytes: load.body_bytes,
            stream: None,
            buffer: vec![0; BUFFER_BYTES],
        }
    }

    /// Sends one request and returns the time until the response was complete.
    async fn exchange(&mut self) -> anyhow::Result<Duration> {
        // With keep-alive, connection setup is excluded from latency, even for the first request.
        if self.is_kept && self.stream.is_none() {
            self.stream = Some(connect(self.target).await?);
        }
        let sent = Instant::now();
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => connect(self.target).await?,
        };
        stream.write_all(&self.request).await?;
        self.read_answer(&mut stream).await?;
        let latency = sent.elapsed();
        if self.is_kept {
            self.stream = Some(stream);
        } else {
            // Wait for the server to close. The side that closes first enters TIME_WAIT, and the
            // client would run out of ephemeral ports.
            let more = stream.read(&mut self.buffer).await?;
            anyhow::ensure!(more == 0, "more than the answer");
        }
        Ok(latency)
    }

    async fn read_answer(&mut self, stream: &mut TcpStream) -> anyhow::Result<()> {
        let mut filled = 0;
        let end = loop {
            let read = stream.read(&mut self.buffer[filled..]).await?;
            anyhow::ensure!(read > 0, "the connection was closed");
            filled += read;
            if let Some(end) = end_of_head(&self.buffer[..filled]) {
                break end;
            }
        };
        let head = &self.buffer[..end];
        anyhow::ensure!(
            head.starts_with(b"HTTP/1.1 200 "),
            "answered with {:?}",
            String::from_utf8_lossy(head)
        );
        let length = content_length(head).context("an answer without Content-Length")?;
        anyhow::ensure!(length == self.body_bytes, "a body of {length} bytes");
        let mut body = filled - end;
        while body < length {
            let read = stream.read(&mut self.buffer).await?;
            anyhow::ensure!(read > 0, "the body broke off");
            body += read;
        }
        anyhow::ensure!(body == length, "more than the answer");
        Ok(())
    }
}

async fn connect(target: SocketAddr) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(target).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Outcome {
    /// The number of completed requests.
    pub(crate) fn requests(&self) -> usize {
        self.latencies.len()
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.requests() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The latency at quantile `share`, from 0 to 1.
    pub(crate) fn latency(&self, share: f64) -> Duration {
        quantile(&self.latencies, share)
    }
}

/// The `Content-Length` in a response head.
pub(crate) fn content_length(head: &[u8]) -> Option<usize> {
    let head = std::str::from_utf8(head).ok()?;
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = fields.find(|(name, _)| name.eq_ignore_ascii_case("content-length"))?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::backend::Backend;
    use crate::lines::tests::answering;

    const LOAD: Load = Load {
        connections: 3,
        is_kept: true,
        rate: None,
        body_bytes: 100_000,
    };

    async fn backend() -> (SocketAddr, Backend) {
        let free = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = free.local_addr().unwrap();
        drop(free);
        (address, Backend::start(address).await.unwrap())
    }

    #[tokio::test]
    async fn a_load_counts_the_backends_responses() {
        let (target, _backend) = backend().await;
        let end = End::After(Duration::from_millis(50));
        let outcome = LOAD.run(target, end).await.unwrap();
        assert!(outcome.requests() >= 3 && outcome.per_second() > 0.0);
        assert!(outcome.latency(0.5) <= outcome.latency(1.0));
    }

    #[tokio::test]
    async fn every_connection_sends_its_number_of_requests() {
        let (target, _backend) = backend().await;
        for is_kept in [true, false] {
            let load = Load { is_kept, ..LOAD };
            let outcome = load.run(target, End::Requests(5)).await.unwrap();
            assert_eq!(outcome.requests(), 15);
        }
    }

    #[tokio::test]
    async fn a_response_of_another_length_fails_the_load() {
        let body = "x".repeat(99);
        let target = answering("200 OK\r\ncontent-length: 99", vec![body]).await;
        let load = Load {
            connections: 1,
            body_bytes: 100,
            ..LOAD
        };
        assert!(load.run(target, End::Requests(1)).await.is_err());
    }

    #[test]
    fn a_load_describes_its_parameters() {
        assert_eq!(
            Load {
                body_bytes: 16 << 10,
                ..LOAD
            }
            .to_string(),
            "16 KB, 3 kept connections"
        );
        let load = Load {
            rate: Some(2000),
            is_kept: false,
            body_bytes: 1 << 20,
            ..LOAD
        };
        assert_eq!(
            load.to_string(),
            "1 MB, 3 at once, each on a new connection, 2000 requests a second"
        );
    }

    #[test]
    fn content_length_is_found_in_any_spelling() {
        let head = b"HTTP/1.1 200 OK\r\nServer: x\r\nCONTENT-length:  12 \r\n\r\n";
        assert_eq!(content_length(head), Some(12));
        assert_eq!(content_length(b"HTTP/1.1 200 OK\r\n\r\n"), None);
    }
}
