//! The command line.

use std::path::PathBuf;

use anyhow::Context;
use basic_tests::harness::binaries::{self, Binaries};
use basic_tests::harness::database::Engine;
use clap::{Args, Parser, Subcommand};

use crate::failure::Failure;
use crate::state;

/// The environment variable for the cluster's directory. The script sets it to `target/cluster`.
const DIRECTORY_VARIABLE: &str = "BASIC_CLUSTER_DIR";

/// Runs a cluster of agents and sample servers on this machine.
///
/// Node N, counted from 1, has ten ports starting at base + 10·N: the first is the
/// peer port, then API, proxy and the server itself. So node 1 has 9410 to 9413.
/// A database server takes the fifth port.
/// Its logs and data are in target/cluster/node-N/.
///
/// With `up --clusters 2`, a linked standby cluster takes the next ports, and
/// target/cluster/standby/. `status`, `env` and `down` cover both clusters.
#[derive(Parser)]
#[command(name = "scripts/cluster", bin_name = "scripts/cluster", version, verbatim_doc_comment, after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Directory of logs, data and state [default: $BASIC_CLUSTER_DIR, else target/cluster]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Act on the second cluster of `up --clusters 2`, even after its promotion
    #[arg(long, global = true)]
    pub(crate) standby: bool,
    #[command(subcommand)]
    pub(crate) task: Task,
}

const EXAMPLES: &str = "\
Examples:
  scripts/cluster up                     three nodes, ready for requests
  scripts/cluster up --database mariadb  the same with MariaDB instead of SQLite
  scripts/cluster up --topology primary  the same with PostgreSQL's own replication
  eval \"$(scripts/cluster env)\"          $API_1, $PROXY_1, $PID_1 …
  curl $PROXY_1/whoami                   one of the three servers responds
  scripts/cluster kill 2                 kill node 2's agent and server
  scripts/cluster restart 2              start them again
  scripts/cluster down
  scripts/cluster up --clusters 2        a primary and a standby: $STANDBY_API_1 …
  scripts/cluster logs 1 --standby       also kill, restart, stop, cont, leave

BASIC_CLUSTER_BINARIES=DIR runs the executables in DIR and builds nothing.
Exit codes: 0 success, 1 failure, 2 usage error, 3 not running.";

#[derive(Subcommand)]
pub(crate) enum Task {
    /// Start all nodes, and wait until they are ready
    Up(UpOptions),
    /// Stop everything; keep logs and data
    Down {
        /// Kill the processes instead of letting agents leave gracefully
        #[arg(long)]
        kill: bool,
    },
    /// Start a node's agent, server and database if they are down
    Restart {
        /// Number of the node, from 1
        node: u16,
    },
    /// Show every node: processes, ports, state
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a node's agent log
    Logs {
        /// Number of the node, from 1
        node: u16,
        /// Follow the log until interrupted
        #[arg(short, long)]
        follow: bool,
        /// Print the server's log instead of the agent's
        #[arg(long)]
        app: bool,
    },
    /// Kill a node's agent and server (SIGKILL)
    Kill(Target),
    /// Pause a node's agent and server (SIGSTOP)
    Stop(Target),
    /// Resume a paused node (SIGCONT)
    Cont(Target),
    /// Make a node's agent leave gracefully; its server keeps running
    Leave {
        /// Number of the node, from 1
        node: u16,
    },
    /// Print shell variables: eval "$(scripts/cluster env)"
    Env,
    /// Run the stand-in services in the foreground
    Services {
        /// Where to listen, such as 127.0.0.1:9419
        address: std::net::SocketAddr,
    },
}

/// The cluster to start.
#[derive(Args)]
pub(crate) struct UpOptions {
    /// Number of nodes
    #[arg(short, long, value_name = "N", default_value_t = 3)]
    pub(crate) nodes: u16,
    /// Number of clusters; the second is a standby, linked to the first
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    pub(crate) clusters: u8,
    /// Base port from which all node ports are derived
    #[arg(long, value_name = "PORT", default_value_t = 9400)]
    pub(crate) base_port: u16,
    /// Where the sample servers keep their users; a missing server is installed from Debian
    #[arg(
        long,
        value_name = "ENGINE",
        value_enum,
        default_value = "sqlite",
        default_value_if("topology", "primary", "postgres")
    )]
    pub(crate) database: Engine,
    /// Who replicates: the agents (per-node) or the database (primary, PostgreSQL by default)
    #[arg(long, value_parser = ["per-node", "primary"], default_value = "per-node")]
    pub(crate) topology: String,
    /// Also start a stand-in for each JobFirst service, and deliver users to them
    #[arg(long)]
    pub(crate) services: bool,
    /// Run the release build
    #[arg(long)]
    release: bool,
    /// First delete the logs and data of an earlier cluster
    #[arg(long)]
    pub(crate) fresh: bool,
}

/// A node, or one of its two processes.
#[derive(Args)]
pub(crate) struct Target {
    /// Number of the node, from 1
    pub(crate) node: u16,
    /// Signal only the node's server
    #[arg(long, conflicts_with = "agent")]
    pub(crate) app: bool,
    /// Signal only the node's agent
    #[arg(long)]
    pub(crate) agent: bool,
}

/// The cluster's directory when `--dir` is not given.
pub(crate) fn usual_directory() -> PathBuf {
    let named = std::env::var_os(DIRECTORY_VARIABLE).map(PathBuf::from);
    named.unwrap_or_else(|| PathBuf::from("target/cluster"))
}

impl Arguments {
    /// The cluster's directory. It is absolute because it is passed to the cluster's processes.
    pub(crate) fn directory(&self) -> Result<PathBuf, Failure> {
        let directory = self.dir.clone().unwrap_or_else(usual_directory);
        let absolute = std::path::absolute(&directory)
            .with_context(|| format!("{} cannot be used as --dir", directory.display()))?;
        Ok(match self.standby {
            true => state::standby_directory(&absolute),
            false => absolute,
        })
    }
}

impl UpOptions {
    /// The executables to run: those next to this one, or the release build's.
    pub(crate) fn binaries(&self) -> Result<Binaries, Failure> {
        let found = match self.release && std::env::var_os(binaries::DIRECTORY_VARIABLE).is_none() {
            // Cargo keeps target/debug and target/release side by side.
            true => {
                let development = binaries::directory_of_this_build().context(MISSING)?;
                Binaries::in_directory(development.with_file_name("release"))
            }
            false => Binaries::locate(),
        };
        // Each sample server starts in its own directory, where a relative path would not lead to them.
        let directory =
            std::path::absolute(found.context(MISSING)?.directory()).context(MISSING)?;
        Ok(Binaries::assume(directory))
    }
}

const MISSING: &str = "cannot find the executables";
