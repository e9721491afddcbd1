//! Agents with process and disk fault injection.
//!
//! Agents run without servers: the data API needs none, and half as many processes start twice as
//! fast. Their files are next to the executables, on a disk that supports syncs.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use basic_tests::harness::binaries::Binaries;
use basic_tests::harness::disk::{SmallDisk, SyncFault};
use basic_tests::harness::http::Client;
use basic_tests::harness::layout::{Layout, NodeLayout};
use basic_tests::harness::node::{Service, agent_command};
use basic_tests::harness::ports::free_layout;
use basic_tests::harness::process::Signal;
use basic_tests::harness::wait::wait_until;
use serde_json::Value;
use tempfile::TempDir;

/// The timeout for any wait. It guards against hangs and is not a performance bound.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// The agents. Dropping it kills them.
pub(crate) struct World {
    pub(crate) client: Client,
    agents: BTreeMap<u16, Service>,
    layout: Layout,
    binaries: Binaries,
    directory: Option<TempDir>,
}

/// Whether sync faults can be injected on this machine. If not, prints the reason.
///
/// # Panics
/// If they cannot and `CI` is set, because CI must not skip tests.
pub(crate) fn sync_faults() -> bool {
    or_skipped("faults at syncs", SyncFault::check()).is_some()
}

/// Mounts a small disk at a node's data directory. Skips or panics like [`sync_faults`].
pub(crate) fn small_disk(world: &World, number: u16, bytes: u64) -> Option<SmallDisk> {
    let place = world.layout(number).data_directory();
    or_skipped("a small disk", SmallDisk::mount(&place, bytes))
}

fn or_skipped<T, E: std::fmt::Display>(what: &str, outcome: Result<T, E>) -> Option<T> {
    match outcome {
        Ok(there) => Some(there),
        Err(error) if std::env::var_os("CI").is_none() => {
            eprintln!("skipped: no {what}: {error}");
            None
        }
        Err(error) => panic!("no {what}, and in CI a skip is a failure: {error}"),
    }
}

impl World {
    /// Writes the files for this many agents, without starting any.
    pub(crate) fn new(name: &str, agents: u16) -> Self {
        let binaries = Binaries::locate().unwrap();
        let beside = binaries.directory().join("../test-clusters");
        fs::create_dir_all(&beside).unwrap();
        let directory = tempfile::Builder::new()
            .prefix(&format!("{name}-"))
            .tempdir_in(beside.canonicalize().unwrap())
            .unwrap();
        let layout = free_layout(directory.path().to_owned(), agents).unwrap();
        layout.write().unwrap();
        Self {
            client: Client::default(),
            agents: BTreeMap::new(),
            layout,
            binaries,
            directory: Some(directory),
        }
    }

    /// Starts an agent, without waiting for it to respond.
    pub(crate) fn start(&mut self, number: u16) {
        self.start_by(number, |command| command);
    }

    /// Starts an agent with its command wrapped by `run_as`.
    pub(crate) fn start_by(&mut self, number: u16, run_as: impl FnOnce(Command) -> Command) {
        let layout = self.layout(number);
        let mut command = run_as(agent_command(&self.binaries, &layout));
        let agent = Service::start(&mut command, layout.agent_log()).unwrap();
        self.agents.insert(number, agent);
    }

    /// Sends SIGKILL to a running agent and waits until it has exited.
    pub(crate) async fn kill(&mut self, number: u16) {
        self.end(number, Signal::KILL).await;
    }

    /// Sends SIGTERM to an agent and waits until it has exited successfully.
    pub(crate) async fn stop(&mut self, number: u16) {
        let status = self.end(number, Signal::TERM).await;
        assert!(status.success(), "it stopped with {status}");
    }

    async fn end(&mut self, number: u16, signal: Signal) -> ExitStatus {
        let mut agent = self.agents.remove(&number).unwrap();
        assert!(agent.signal(signal).unwrap(), "it has ended by itself");
        agent.exit(LIMIT).await.unwrap()
    }

    /// Waits until an agent exits without being signalled by the test.
    pub(crate) async fn ended(&mut self, number: u16) -> ExitStatus {
        let mut agent = self.agents.remove(&number).unwrap();
        match agent.exit(LIMIT).await {
            Ok(status) => status,
            Err(error) => {
                self.agents.insert(number, agent);
                self.fail(&error.to_string(), number)
            }
        }
    }

    /// Waits until an agent responds or exits, and returns whether it responded.
    pub(crate) async fn answers_before_it_ends(&self, number: u16) -> bool {
        self.wait(number, "an answer or the end", || async {
            match (self.status(number).await, self.runs(number)) {
                (Ok(_), _) => Ok(true),
                (Err(_), false) => Ok(false),
                (Err(error), true) => Err(error),
            }
        })
        .await
    }

    pub(crate) fn runs(&self, number: u16) -> bool {
        let agent = self.agents.get(&number);
        agent.is_some_and(|agent| agent.id().is_alive())
    }

    /// Deletes a stopped agent's data directory.
    pub(crate) fn erase(&self, number: u16) {
        let data = self.layout(number).data_directory();
        if data.exists() {
            fs::remove_dir_all(data).unwrap();
        }
    }

    /// Waits until an agent serves a read, and returns the time taken.
    pub(crate) async fn wait_answering(&self, number: u16) -> Duration {
        let start = Instant::now();
        let url = format!("{}/v1/data/any?limit=1", self.api(number));
        self.wait(number, "an answer", || async {
            let answer = self.client.get(&url).await.map_err(|e| e.to_string())?;
            match answer.status.as_u16() {
                200 => Ok(()),
                status => Err(format!("{status}: {}", answer.text())),
            }
        })
        .await;
        start.elapsed()
    }

    /// Waits until these agents have equal digests, and returns the time taken.
    pub(crate) async fn wait_converged(&self, numbers: &[u16]) -> Duration {
        let start = Instant::now();
        let first = numbers.first().copied().unwrap_or(1);
        self.wait(first, "equal digests", || async {
            let mut digests = Vec::new();
            for number in numbers {
                let status = self.status(*number).await?;
                digests.push(status["sync"]["digest"].to_string());
            }
            digests.dedup();
            match digests.as_slice() {
                [one] if one.len() > 2 => Ok(()),
                differ => Err(format!("the digests are {differ:?}")),
            }
        })
        .await;
        start.elapsed()
    }

    /// Waits until a finding with this code is present or absent, as `wanted` says. Returns the
    /// finding, or null.
    pub(crate) async fn wait_for_finding(&self, number: u16, code: &str, wanted: bool) -> Value {
        let awaited = format!("the finding {code} (there: {wanted})");
        self.wait(number, &awaited, || async {
            let status = self.status(number).await?;
            let findings = status["findings"].as_array();
            let mut findings = findings.into_iter().flatten();
            let found = findings.find(|finding| finding["code"] == code).cloned();
            match found.is_some() == wanted {
                true => Ok(found.unwrap_or_default()),
                false => Err(format!("the findings are {}", status["findings"])),
            }
        })
        .await
    }

    /// An agent's `/v1/status`.
    pub(crate) async fn status(&self, number: u16) -> Result<Value, String> {
        let url = format!("{}/v1/status", self.api(number));
        let answer = self.client.get(&url).await;
        Ok(answer.map_err(|error| error.to_string())?.json())
    }

    /// Waits for a condition. On timeout, fails with the last lines of the agent's log.
    pub(crate) async fn wait<T, F: Future<Output = Result<T, String>>>(
        &self,
        number: u16,
        awaited: &str,
        condition: impl FnMut() -> F,
    ) -> T {
        match wait_until(awaited, LIMIT, condition).await {
            Ok(found) => found,
            Err(error) => self.fail(&error.to_string(), number),
        }
    }

    /// An agent's ports and files.
    pub(crate) fn layout(&self, number: u16) -> NodeLayout {
        self.layout.node(number).unwrap()
    }

    /// The base URL of an agent's API.
    pub(crate) fn api(&self, number: u16) -> String {
        format!("http://{}", self.layout(number).api())
    }

    fn fail(&self, error: &str, number: u16) -> ! {
        let log = self.layout(number).agent_log();
        let output = fs::read_to_string(log).unwrap_or_default();
        let lines: Vec<&str> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(30)..].join("\n");
        panic!("{error}\nthe agent of node {number} said last:\n{last}");
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        if let Some(directory) = self.directory.take() {
            eprintln!("logs and data are kept in {}", directory.keep().display());
        }
    }
}
