//! Why the cluster does not adopt a path that the app writes to.

use std::fmt;
use std::path::PathBuf;

use basic_directories::ADOPTED_MAX;

/// Why a path is not adopted.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Obstacle {
    /// No snapshot has the path.
    HostsOwn,
    Settings,
    /// The path holds something that must not be copied with it.
    Holds(PathBuf),
    /// Page replication needs the writer record, and the topology `per-node` has that.
    NoPageReplication,
    /// The agent would switch the database of another program than the app to WAL mode.
    NotInWalMode,
    /// An embedded store is changed in place, and would be read whole for each response.
    OpenStore,
    InRelease,
    /// The directory cannot be adopted whole, and has as many adopted files as are allowed.
    ManyFiles,
    Name,
    Sandbox,
    Limit,
    Failure(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HostsOwn => f.write_str("it belongs to the host"),
            Self::Settings => f.write_str("it is among the server's settings"),
            Self::Holds(other) => write!(f, "it holds {}", other.display()),
            Self::NoPageReplication => {
                f.write_str("SQLite files cannot be replicated beside the topology \"per-node\"")
            }
            Self::NotInWalMode => f.write_str("its program does not use SQLite's WAL mode"),
            Self::OpenStore => f.write_str("it is a store that the app keeps open"),
            Self::InRelease => f.write_str("it is inside one release"),
            Self::ManyFiles => {
                f.write_str("it is one of many files in a directory that has other contents too")
            }
            Self::Name => f.write_str("its path is too long, has a colon, or is not UTF-8"),
            Self::Sandbox => f.write_str("the agent's unit may not write there"),
            Self::Limit => write!(f, "{ADOPTED_MAX} paths are adopted already"),
            Self::Failure(cause) => f.write_str(cause),
        }
    }
}
