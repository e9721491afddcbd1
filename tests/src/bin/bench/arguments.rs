//! The command line.

use clap::{Parser, ValueEnum};

use crate::database::Part;
use crate::peers::Program;

/// Benchmarks a cluster of agents against well-known programs on the same workload.
#[derive(Parser)]
#[command(name = "scripts/bench", version, after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Benchmarks to run [default: all but acceptance]
    #[arg(value_enum)]
    benches: Vec<Bench>,
    /// Number of rounds per benchmark; figures are medians over the rounds
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: Option<u16>,
    /// Number of nodes per cluster; each size in a comma-separated list is measured separately
    #[arg(short, long, value_name = "N,...", default_value = "3", value_delimiter = ',',
          value_parser = clap::value_parser!(u16).range(2..=50))]
    nodes: Vec<u16>,
    /// Run fewer and shorter rounds, for a rough estimate only
    #[arg(long)]
    pub(crate) quick: bool,
    /// Number of workers in each proxy, including nginx and HAProxy [default: one per core]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) workers: Option<u16>,
    /// Count the proxies' instructions per request instead, with valgrind (installed if missing)
    #[arg(long)]
    pub(crate) instructions: bool,
    /// Run only the proxy benchmark's tables whose title contains this text
    #[arg(long, value_name = "TEXT")]
    pub(crate) tables: Option<String>,
    /// Parts of the database bench [default: all]
    #[arg(long, value_name = "PART,...", value_enum, value_delimiter = ',')]
    pub(crate) parts: Vec<Part>,
    /// Table sizes for the database bench's copy and update [default: 100000,1000000]
    #[arg(long, value_name = "N,...", value_delimiter = ',',
          value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rows: Vec<u32>,
    /// Length of the acceptance run [default: 5, or 1 with --quick]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=240))]
    pub(crate) minutes: Option<u16>,
    /// Exit with 1 if the agent misses a goal that is printed with its figures
    #[arg(long)]
    pub(crate) check: bool,
    /// Print JSON, with every measurement
    #[arg(long)]
    pub(crate) json: bool,
    /// Measure only these programs
    #[arg(long, value_name = "NAME", value_enum)]
    only: Vec<Name>,
    /// First install missing comparison programs (from Debian; etcd from conda-forge if possible)
    #[arg(long)]
    install_peers: bool,
}

const EXAMPLES: &str = "\
Examples:
  scripts/bench --install-peers            everything, with all peers
  scripts/bench replication --rounds 9
  scripts/bench detection -n 3,10,30
  scripts/bench proxy --workers 1 --only basic-agent --only nginx --json
  scripts/bench proxy --instructions --check
  scripts/bench database --parts latency,copy --rows 100000
  scripts/bench acceptance --minutes 60 --check
  scripts/bench inventory                  the scan for the app's files, and the watcher; as root
  scripts/bench idle                       the CPU time of an idle agent under systemd; as root
  scripts/bench site                       a site on a cluster beside one plain host, and 1,000 users; as root
  scripts/bench scale                      1 to 5 active hosts, beside as many that are wired by hand; as root
  scripts/bench passthrough                memory for idle connections that are passed through; as root
  scripts/bench mirror                     the first copy of 200,000 files, beside rsync; as root
  scripts/bench reboot                     the first page after all hosts reboot with 300,000 files; as root
  BENCH_MINUTES=60 scripts/bench writer    failover after a kill and a cut, and stability; as root

Exit codes: 0 done, 1 failed, 2 wrong usage.";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bench {
    /// Time until a write on one node is visible on the others, compared with etcd
    Replication,
    /// Time until a published shared file reaches all listeners, compared with etcd
    Config,
    /// Bootstrap of an empty node from one with a million documents
    Bootstrap,
    /// Disk and memory usage per document and per tombstone
    Storage,
    /// Delivery of changes to a service, compared with direct POSTs
    Services,
    /// An idle agent's memory, and searches of a million log lines on each node
    Logs,
    /// Lag, throughput and cost of a link to a cluster with a round trip of 100 ms
    Links,
    /// Failure detection, graceful leave, cold start and idle cost, compared with serf
    Detection,
    /// Requests through the proxy, compared with nginx and HAProxy
    Proxy,
    /// Requests through the proxy during crashes, stalls, restarts and resizing, compared with
    /// nginx
    Failover,
    /// Replication of the app's MariaDB database on three nodes, compared with Galera
    Database,
    /// The whole product with 1,000 users and a node killed each minute; runs only when named
    Acceptance,
}

/// The programs that `--only` can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Name {
    /// The agent itself
    BasicAgent,
    /// For replication
    Etcd,
    /// For failure detection
    Serf,
    /// For the proxy
    Nginx,
    /// For the proxy
    Haproxy,
    /// For the database
    Galera,
}

impl Arguments {
    /// The selected benches, deduplicated and in a fixed order.
    pub(crate) fn benches(&self) -> impl Iterator<Item = Bench> {
        let all = Bench::value_variants().iter().copied();
        all.filter(|bench| match self.benches.as_slice() {
            [] => *bench != Bench::Acceptance,
            named => named.contains(bench),
        })
    }

    /// The cluster sizes to measure. A bench whose workload does not depend on the size runs once.
    pub(crate) fn sizes(&self, bench: Bench) -> &[u16] {
        match bench {
            Bench::Proxy
            | Bench::Failover
            | Bench::Bootstrap
            | Bench::Storage
            | Bench::Services
            | Bench::Acceptance
            | Bench::Database => self.nodes.get(..1).unwrap_or_default(),
            Bench::Replication | Bench::Logs | Bench::Links | Bench::Config | Bench::Detection => {
                &self.nodes
            }
        }
    }

    /// The number of rounds: `--rounds` if given, otherwise `quick` with `--quick`, or `usual`.
    pub(crate) fn rounds(&self, usual: u16, quick: u16) -> u16 {
        self.rounds
            .unwrap_or(if self.quick { quick } else { usual })
    }

    /// The table sizes of the database bench.
    pub(crate) fn rows(&self) -> &[u32] {
        match self.rows.as_slice() {
            [] if self.quick => &[20_000],
            [] => &[100_000, 1_000_000],
            rows => rows,
        }
    }

    /// Whether to measure the agent.
    pub(crate) fn wants_ours(&self) -> bool {
        self.wants(Name::BasicAgent)
    }

    /// Whether to measure this peer, if it is installed.
    pub(crate) fn wants_peer(&self, program: Program) -> bool {
        self.wants(match program {
            Program::Etcd => Name::Etcd,
            Program::Serf => Name::Serf,
            Program::Nginx => Name::Nginx,
            Program::Haproxy => Name::Haproxy,
            Program::Galera => Name::Galera,
        })
    }

    fn wants(&self, name: Name) -> bool {
        self.only.is_empty() || self.only.contains(&name)
    }
}

impl Bench {
    /// The bench's name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Bench::Replication => "replication",
            Bench::Config => "config",
            Bench::Bootstrap => "bootstrap",
            Bench::Storage => "storage",
            Bench::Services => "services",
            Bench::Logs => "logs",
            Bench::Links => "links",
            Bench::Detection => "detection",
            Bench::Proxy => "proxy",
            Bench::Failover => "failover",
            Bench::Database => "database",
            Bench::Acceptance => "acceptance",
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_definitions_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn every_size_is_measured_but_the_proxy_once() {
        let arguments = Arguments::parse_from(["bench", "-n", "3,10,30"]);
        assert_eq!(arguments.sizes(Bench::Detection), [3, 10, 30]);
        assert_eq!(arguments.sizes(Bench::Proxy).len(), 1);
        assert!(Arguments::try_parse_from(["bench", "-n", "3,1"]).is_err());
    }

    #[test]
    fn all_benchmarks_run_once_if_none_is_named() {
        let names = |line: &[&str]| {
            let arguments = Arguments::parse_from(line);
            arguments.benches().map(Bench::name).collect::<Vec<_>>()
        };
        assert_eq!(
            names(&["bench"]),
            [
                "replication",
                "config",
                "bootstrap",
                "storage",
                "services",
                "logs",
                "links",
                "detection",
                "proxy",
                "failover",
                "database"
            ]
        );
        assert_eq!(
            names(&["bench", "proxy", "detection", "proxy"]),
            ["detection", "proxy"]
        );
    }
}
