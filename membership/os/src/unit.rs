//! `[app] unit`: starts, watches and stops a systemd service through `systemctl`.
//!
//! `systemctl start --wait` would need a D-Bus daemon, which servers may lack, so the state is polled.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long systemd may take to respond, and killed processes to exit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A service, and the sockets that would start it again.
#[derive(Clone, Debug)]
pub struct Unit {
    name: String,
    sockets: Vec<String>,
}

impl Unit {
    pub async fn find(name: &str) -> Self {
        let triggers = property(name, "TriggeredBy").await.unwrap_or_default();
        let sockets = triggers
            .split_whitespace()
            .filter(|unit| unit.ends_with(".socket"));
        Self {
            name: name.to_owned(),
            sockets: sockets.map(str::to_owned).collect(),
        }
    }

    /// Returns its main process, or 0.
    pub(crate) async fn start(&self) -> io::Result<i32> {
        // The agent has a backoff of its own, so systemd's limit on starts must not apply.
        let _ = self.change(&["reset-failed"]).await;
        self.change(&["start"]).await?;
        Ok(property(&self.name, "MainPID").await?.parse().unwrap_or(0))
    }

    /// Whether it runs or is about to, as between the two halves of a restart.
    pub async fn is_active(&self) -> io::Result<bool> {
        let state = property(&self.name, "ActiveState,Job").await?;
        Ok(!matches!(state.as_str(), "inactive" | "failed"))
    }

    /// Waits until it has ended without being restarted. Returns its exit code.
    pub(crate) async fn exit(&self) -> i32 {
        while self.is_active().await.unwrap_or(true) {
            sleep(POLL_INTERVAL).await;
        }
        let code = property(&self.name, "ExecMainStatus").await;
        code.ok().and_then(|code| code.parse().ok()).unwrap_or(1)
    }

    /// Stops it in its own way, and kills it after `limit`.
    pub async fn stop(&self, limit: Duration) {
        if !matches!(timeout(limit, self.change(&["stop"])).await, Ok(Ok(()))) {
            self.kill().await;
        }
    }

    pub(crate) async fn kill(&self) {
        let killing = async {
            // With a stop job queued, `Restart=` does not start it again.
            let _ = self.change(&["stop", "--no-block"]).await;
            let _ = systemctl(&["kill", "--signal=KILL", "--", &self.name]).await;
            self.change(&["stop"]).await
        };
        let _ = timeout(RESPONSE_TIMEOUT, killing).await;
    }

    async fn change(&self, words: &[&str]) -> io::Result<()> {
        let units = self.sockets.iter().chain([&self.name]).map(String::as_str);
        let words = Vec::from_iter(words.iter().copied().chain(["--"]).chain(units));
        systemctl(&words).await.map(drop)
    }
}

/// Signals a service's main process, which systemd may have replaced since the start.
pub fn signal(name: &str, signal: i32) -> io::Result<()> {
    let status = std::process::Command::new("systemctl")
        .args([
            "kill",
            "--kill-who=main",
            &format!("--signal={signal}"),
            "--",
            name,
        ])
        .status()?;
    match status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("systemctl cannot signal {name}"))),
    }
}

async fn property(unit: &str, name: &str) -> io::Result<String> {
    let words = ["show", "--value", "--property", name, "--", unit];
    timeout(RESPONSE_TIMEOUT, systemctl(&words)).await?
}

async fn systemctl(words: &[&str]) -> io::Result<String> {
    let mut command = Command::new("systemctl");
    command.arg("--no-ask-password").args(words);
    let output = command
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(io::Error::other(text(&output.stderr))),
    }
}
