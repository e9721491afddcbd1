//! `status`, `env` and `logs`: the read-only commands.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, anyhow};
use basic_tests::harness::layout::{Layout, NodeLayout};
use basic_tests::harness::link::{self, End};
use basic_tests::harness::process::{Activity, ProcessId};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::output;
use crate::probe::Probe;
use crate::state::{Processes, State};

/// A snapshot of a node's status.
pub(crate) struct NodeStatus {
    layout: NodeLayout,
    processes: Processes,
    /// The agent's own membership state, and the number of members that it considers active.
    view: Result<(String, usize), String>,
    ready: Result<(), String>,
}

impl NodeStatus {
    pub(crate) fn number(&self) -> u16 {
        self.layout.number()
    }

    /// Whether both processes are running and the agent is ready.
    pub(crate) fn is_up(&self) -> bool {
        let runs = |process| activity(process) == Some(Activity::Running);
        runs(self.processes.agent) && runs(self.processes.app) && self.ready.is_ok()
    }

    fn state(&self) -> String {
        match (activity(self.processes.agent), &self.view) {
            (None, _) => "down".to_owned(),
            (Some(Activity::Stopped), _) => "paused".to_owned(),
            (_, Err(_)) => "no response".to_owned(),
            (_, Ok((state, active))) => format!("{state}, sees {active} active"),
        }
    }

    fn json(&self) -> Value {
        let url = |address| format!("http://{address}");
        let process = |process: Option<ProcessId>| json!({ "pid": alive(process).map(|process| process.pid), "state": described(process) });
        json!({
            "node": self.number(),
            "id": self.layout.id(),
            "agent": process(self.processes.agent),
            "app": process(self.processes.app),
            "peer_address": self.layout.peer(),
            "api_url": url(self.layout.api()),
            "proxy_url": url(self.layout.proxy()),
            "app_url": url(self.layout.app()),
            "directory": self.layout.directory(),
            "ready": self.ready.is_ok(),
            "not_ready_because": self.ready.as_ref().err(),
            "state": self.view.as_ref().ok().map(|(state, _)| state),
            "members_active": self.view.as_ref().ok().map(|(_, active)| active),
        })
    }
}

/// `status`: exits with 0 if every node is up, otherwise with 1.
pub(crate) async fn status(directory: &Path, as_json: bool) -> Result<(), Failure> {
    let report = Report::with_standby(directory).await?;
    output::line(match as_json {
        true => serde_json::to_string_pretty(&report.json)?,
        false => report.text,
    });
    match report.down {
        None => Ok(()),
        Some(node) => Err(Failure::Failed(anyhow!("{node} is not up"))),
    }
}

/// The status of a cluster, as text and as JSON.
pub(crate) struct Report {
    pub(crate) text: String,
    json: Value,
    /// The first node that is not up.
    down: Option<String>,
}

impl Report {
    /// The cluster in `directory`, followed by its standby if it has one.
    pub(crate) async fn with_standby(directory: &Path) -> Result<Self, Failure> {
        let mut report = Self::of(&State::load(directory)?).await;
        if let Some(standby) = State::find_standby(directory)? {
            let standby = Self::of(&standby).await;
            report.text += &format!("\n\nSecond cluster (--standby):\n{}", standby.text);
            report.json["standby"] = standby.json;
            let down = standby.down.map(|node| format!("{node} of the standby"));
            report.down = report.down.or(down);
        }
        Ok(report)
    }

    async fn of(state: &State) -> Self {
        let nodes = observe(state).await;
        let mut text = table(&nodes).trim_end().to_owned();
        let all: Vec<Value> = nodes.iter().map(NodeStatus::json).collect();
        let mut json = json!({ "directory": state.layout.directory(), "nodes": all });
        if let Some(node) = nodes.iter().find(|node| node.view.is_ok())
            && let Ok(Some(link)) = End::direct(node.layout.api()).status().await
        {
            let [state, role] = ["state", "role"].map(|key| link[key].as_str().unwrap_or_default());
            text += &format!("\nLink {}: {state}, role {role}", link::NAME);
            json["link"] = link;
        }
        let down = nodes.iter().find(|node| !node.is_up());
        let down = down.map(|node| format!("node {}", node.number()));
        Self { text, json, down }
    }
}

/// Queries all nodes concurrently.
pub(crate) async fn observe(state: &State) -> Vec<NodeStatus> {
    let probe = Probe::new();
    let ask = |layout: NodeLayout| {
        let probe = &probe;
        let processes = state.processes(&layout);
        async move {
            let (ready, view) = tokio::join!(probe.ready(&layout), probe.view(&layout));
            let view = view.map(|view| (view.own_state, view.active));
            NodeStatus {
                layout,
                processes,
                view,
                ready,
            }
        }
    };
    futures_util::future::join_all(state.layout.iter().map(ask)).await
}

pub(crate) fn table(nodes: &[NodeStatus]) -> String {
    let heading = [
        "NODE", "AGENT", "SERVER", "PEER", "API", "PROXY", "APP", "STATE",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(nodes.iter().map(|node| {
        let state = node.state();
        vec![
            node.layout.id(),
            described(node.processes.agent),
            described(node.processes.app),
            node.layout.peer().to_string(),
            format!("http://{}", node.layout.api()),
            format!("http://{}", node.layout.proxy()),
            format!("http://{}", node.layout.app()),
            if node.is_up() {
                output::good(&state)
            } else {
                output::bad(&state)
            },
        ]
    }));
    output::table(&rows)
}

/// `env`: prints variable assignments for a shell to evaluate.
pub(crate) fn environment(directory: &Path) -> Result<(), Failure> {
    let state = State::load(directory)?;
    output::line(format!(
        "BASIC_AGENT={}",
        shell_word(&state.binaries.agent())
    ));
    variables(&state, "");
    if let Some(standby) = State::find_standby(directory)? {
        variables(&standby, "STANDBY_");
    }
    Ok(())
}

fn variables(state: &State, prefix: &str) {
    let line = |assignment: String| output::line(format!("{prefix}{assignment}"));
    for node in state.layout.iter() {
        let number = node.number();
        let processes = state.processes(&node);
        let pid = |process| alive(process).map_or(String::new(), |process| process.pid.to_string());
        line(format!("API_{number}=http://{}", node.api()));
        line(format!("PROXY_{number}=http://{}", node.proxy()));
        line(format!("APP_{number}=http://{}", node.app()));
        line(format!("PEER_{number}={}", node.peer()));
        line(format!(
            "DATA_{number}={}",
            shell_word(&node.data_directory())
        ));
        if let Some(url) = state.engine.url(&node) {
            line(format!("DATABASE_{number}={}", shell_word(Path::new(&url))));
        }
        if processes.services.is_some() {
            line(format!(
                "SERVICES=http://{}",
                crate::services::address(&node)
            ));
        }
        if processes.database.is_some() {
            line(format!("DATABASE_PID_{number}={}", pid(processes.database)));
        }
        line(format!("PID_{number}={}", pid(processes.agent)));
        line(format!("APP_PID_{number}={}", pid(processes.app)));
    }
}

/// `logs N`: prints a log, even after the cluster was taken down.
pub(crate) fn logs(directory: &Path, number: u16, follow: bool, app: bool) -> Result<(), Failure> {
    let layout = match State::find(directory)? {
        Some(state) => state.layout,
        None => Layout::new(directory.to_owned(), 1, number)
            .map_err(|error| Failure::Usage(error.to_string()))?,
    };
    let node = layout.node(number).ok_or_else(|| {
        Failure::Usage(format!(
            "there is no node {number}: the cluster has {}",
            layout.len()
        ))
    })?;
    let log = if app {
        node.app_log()
    } else {
        node.agent_log()
    };
    let mut file = File::open(&log).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Failure::NotRunning(format!("there is no {}", log.display())),
        _ => anyhow::Error::from(error)
            .context(format!("cannot read {}", log.display()))
            .into(),
    })?;
    if follow {
        // `exec` returns only if it failed.
        let error = Command::new("tail")
            .args(["-n", "100", "-F"])
            .arg(&log)
            .exec();
        return Err(Failure::Failed(
            anyhow::Error::from(error).context("cannot run tail"),
        ));
    }
    match io::copy(&mut file, &mut io::stdout()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error)
            .context("cannot print the log")
            .map_err(Failure::Failed),
        _ => Ok(()),
    }
}

fn activity(process: Option<ProcessId>) -> Option<Activity> {
    process?.activity()
}

fn alive(process: Option<ProcessId>) -> Option<ProcessId> {
    process.filter(|process| process.is_alive())
}

fn described(process: Option<ProcessId>) -> String {
    match (process, activity(process)) {
        (Some(process), Some(Activity::Running)) => process.pid.to_string(),
        (Some(process), Some(Activity::Stopped)) => format!("{} paused", process.pid),
        _ => "down".to_owned(),
    }
}

/// Quotes a path as one POSIX shell word.
fn shell_word(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_a_quote_stays_one_shell_word() {
        assert_eq!(shell_word(Path::new("/it's here")), r"'/it'\''s here'");
    }
}
