//! A cluster that a test runs through `scripts/cluster`, as a user would.
//!
//! Each cluster has its own ports and its own directory under `target/test-clusters/`. Its
//! processes are stopped when the test ends. The directory is deleted if the test passed; otherwise
//! it is kept and its path is printed.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::harness::binaries::{self, Binaries, BinariesError, DIRECTORY_VARIABLE};
use crate::harness::layout::{Layout, NodeLayout};
use crate::harness::ports::{self, NoFreePorts};

/// A test's cluster. Dropping it runs `scripts/cluster down --kill`.
pub struct Cluster {
    layout: Layout,
    binaries: Binaries,
    /// Whether startup failed, in which case the logs are kept.
    failed: bool,
}

/// The exit code and output of a command.
#[derive(Clone, Debug)]
pub struct Output {
    /// The exit code; `None` if a signal terminated the command.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// An error from setting up a cluster or running a command on it.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The executables could not be found.
    #[error(transparent)]
    Binaries(#[from] BinariesError),
    /// No free port range was found.
    #[error(transparent)]
    Ports(#[from] NoFreePorts),
    /// A directory could not be created, or a process could not be started.
    #[error("{attempt}")]
    Io {
        /// The operation that failed.
        attempt: &'static str,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The command did not exit with code 0.
    #[error("scripts/cluster {arguments} ended with {:?}:\n{}{}", .output.code, .output.stdout, .output.stderr)]
    Command {
        /// The command's arguments.
        arguments: String,
        /// The command's exit code and output.
        output: Output,
    },
}

impl Cluster {
    /// Chooses ports and creates a directory for a cluster, without starting it.
    ///
    /// # Errors
    /// When an executable is missing, the directory cannot be created, or no ports are free.
    pub fn prepare(name: &str, nodes: u16) -> Result<Self, ClusterError> {
        let binaries = Binaries::locate()?;
        let directory = directory(&binaries, name).map_err(|source| ClusterError::Io {
            attempt: "cannot make a directory",
            source,
        })?;
        Ok(Self {
            layout: ports::free_layout(directory, nodes)?,
            binaries,
            failed: false,
        })
    }

    /// Calls [`prepare`](Self::prepare), then runs `scripts/cluster up`.
    ///
    /// # Errors
    /// When the cluster fails to start.
    pub async fn up(name: &str, nodes: u16) -> Result<Self, ClusterError> {
        let mut cluster = Self::prepare(name, nodes)?;
        let started = cluster.start().await;
        cluster.failed = started.is_err();
        started.map(|_| cluster)
    }

    /// Runs `scripts/cluster up` with the prepared size and ports, without a database.
    ///
    /// # Errors
    /// When the cluster fails to start.
    pub async fn start(&self) -> Result<Output, ClusterError> {
        let nodes = self.layout.len().to_string();
        let base_port = self.layout.base_port().to_string();
        self.command(&[
            "up",
            "-n",
            &nodes,
            "--base-port",
            &base_port,
            "--database",
            "none",
        ])
        .await
    }

    /// Runs a command of `scripts/cluster` that must succeed.
    ///
    /// # Errors
    /// When the command cannot be run or does not exit with code 0.
    pub async fn command(&self, arguments: &[&str]) -> Result<Output, ClusterError> {
        let output = self.attempt(arguments).await?;
        match output.code {
            Some(0) => Ok(output),
            _ => Err(ClusterError::Command {
                arguments: arguments.join(" "),
                output,
            }),
        }
    }

    /// Runs a command of `scripts/cluster` that may fail.
    ///
    /// # Errors
    /// When the command cannot be run.
    pub async fn attempt(&self, arguments: &[&str]) -> Result<Output, ClusterError> {
        let mut command = tokio::process::Command::from(self.script(arguments));
        let output = command.output().await.map_err(|source| ClusterError::Io {
            attempt: "cannot run scripts/cluster",
            source,
        })?;
        Ok(output.into())
    }

    /// The cluster's ports and files.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Node `number`, counted from 1.
    ///
    /// # Panics
    /// When the cluster has no such node, which is a bug in the test.
    pub fn node(&self, number: u16) -> NodeLayout {
        self.layout
            .node(number)
            .unwrap_or_else(|| panic!("the cluster has no node {number}"))
    }

    /// The URL of `path` on a node's API.
    ///
    /// # Panics
    /// When the cluster has no such node.
    pub fn api(&self, node: u16, path: &str) -> String {
        format!("http://{}{path}", self.node(node).api())
    }

    /// The URL of `path` on a node's proxy.
    ///
    /// # Panics
    /// When the cluster has no such node.
    pub fn proxy(&self, node: u16, path: &str) -> String {
        format!("http://{}{path}", self.node(node).proxy())
    }

    /// The URL of `path` on a node's server.
    ///
    /// # Panics
    /// When the cluster has no such node.
    pub fn app(&self, node: u16, path: &str) -> String {
        format!("http://{}{path}", self.node(node).app())
    }

    /// An address for an auxiliary server, distinct for each `number` below 10.
    ///
    /// The port is below the nodes' ports, in a range that only this cluster uses. An ephemeral
    /// port could be taken by another process while the server is down.
    pub fn beside(&self, number: u16) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.layout.base_port() + number))
    }

    /// The executables that the cluster runs.
    pub fn binaries(&self) -> &Binaries {
        &self.binaries
    }

    fn script(&self, arguments: &[impl AsRef<OsStr>]) -> Command {
        let mut command = Command::new(binaries::repository().join("scripts/cluster"));
        command
            .args(arguments)
            .arg("--dir")
            .arg(self.layout.directory())
            .env(DIRECTORY_VARIABLE, self.binaries.directory())
            .stdin(Stdio::null());
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A graceful leave takes several gossip rounds, and no test observes this one.
        let stopped = self.script(&["down", "--kill"]).output();
        if self.failed || std::thread::panicking() {
            eprintln!(
                "logs and data are kept in {}",
                self.layout.directory().display()
            );
        } else if stopped.is_ok_and(|output| matches!(output.status.code(), Some(0 | 3))) {
            // Exit code 3 means that nothing was running. A failed removal only wastes disk space.
            let _ = fs::remove_dir_all(self.layout.directory());
        }
    }
}

impl Output {
    /// The value of a `NAME=value` line in the output of `scripts/cluster env`.
    pub fn variable(&self, name: &str) -> Option<&str> {
        let values = self.stdout.lines().filter_map(|line| line.split_once('='));
        values
            .filter(|(key, _)| *key == name)
            .map(|(_, value)| value)
            .next()
    }
}

impl From<std::process::Output> for Output {
    fn from(output: std::process::Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Creates an empty directory under `test-clusters/`, a sibling of the executables' directory.
fn directory(binaries: &Binaries, name: &str) -> io::Result<PathBuf> {
    let beside = binaries
        .directory()
        .parent()
        .unwrap_or(binaries.directory());
    let directory = beside
        .join("test-clusters")
        .join(format!("{name}-{}", std::process::id()));
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir_all(&directory)?;
    directory.canonicalize()
}
