//! Which paths belong to a snapshot. No IO.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use basic_agent_site::server::WebServer;
use serde::{Deserialize, Serialize};

/// The name under which a file is written. It is fixed, so that crashes leave at most one in a directory, and the next attempt removes that.
pub(super) const TEMPORARY: &str = ".basic-agent-mirror";
/// The host's own trees. No setting and no snapshot can bring them, or a directory above them, into the mirror.
const HOSTS_TREES: &[&str] = &[
    "/boot",
    "/dev",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/var/lib/docker",
    "/var/lib/dpkg",
    "/var/log",
    "/var/spool",
    "/var/tmp",
    "/root/.ssh",
];
/// The same for these names in `/etc`, with any extension. A copy of a crontab would run its jobs on every host.
const HOSTS_SETTINGS: &[&str] = &[
    "NetworkManager",
    "cloud",
    "cron",
    "crontab",
    "crypttab",
    "firewalld",
    "fstab",
    "group",
    "gshadow",
    "hostname",
    "hosts",
    "iptables",
    "machine-id",
    "netplan",
    "network",
    "nftables",
    "pam",
    "passwd",
    "resolv.conf",
    "shadow",
    "ssh",
    "ssl/certs/ca-certificates",
    "sudoers",
    "sysctl",
    "systemd/network",
    "ufw",
];
/// People's logins, if a tree is a home directory.
const LOGIN_NAMES: [&str; 4] = [".ssh", ".bash_history", ".lesshst", ".viminfo"];

/// All paths are absolute, and have no link above their last name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scope {
    /// Trees and single files. One that does not exist is deleted on the other hosts.
    pub roots: BTreeSet<PathBuf>,
    /// Of a root and an exclusion, the one that is nearer to a path decides.
    pub(crate) excluded: BTreeSet<PathBuf>,
    /// Directories without their content. A host that has one keeps it as it is.
    pub(crate) directories: BTreeSet<PathBuf>,
    /// The web server, which must accept its files.
    pub(crate) server: Option<WebServer>,
    /// The roots that the web server's settings name, such as its keys.
    pub(crate) server_files: BTreeSet<PathBuf>,
    /// The images of a Compose project.
    pub images: Option<super::Images>,
    /// The mail relays that the first host starts at boot. Another host starts them when it first runs the app.
    pub(crate) relays: BTreeSet<String>,
    /// It is scanned only once, so its hashes are not cached.
    pub(crate) is_transient: bool,
}

impl Scope {
    pub(crate) fn contains(&self, path: &Path) -> bool {
        for above in path.ancestors() {
            if !self.admits(above) {
                return false;
            } else if self.roots.contains(above) {
                return true;
            }
        }
        false
    }

    /// Like [`Scope::contains`], for a path whose directory is known to belong.
    pub(super) fn admits(&self, path: &Path) -> bool {
        !self.excluded.contains(path) && !path.file_name().is_some_and(is_local)
    }

    /// Whether a path is a directory above a root. A snapshot has its owner and its mode, which protect the root.
    pub(crate) fn leads_through(&self, path: &Path) -> bool {
        self.is_above_root(path)
            || self
                .wanted_directories()
                .any(|directory| directory.starts_with(path))
    }

    /// Whether a path of an index is there only for one of the `directories`, and so may differ between the hosts.
    pub(super) fn is_hosts_directory(&self, path: &Path) -> bool {
        !self.contains(path) && !self.is_above_root(path)
    }

    pub(super) fn wanted_directories(&self) -> impl Iterator<Item = &PathBuf> {
        let is_excluded = |path: &Path| path.ancestors().any(|above| self.excluded.contains(above));
        self.directories
            .iter()
            .filter(move |path| !is_excluded(path))
    }

    fn is_above_root(&self, path: &Path) -> bool {
        self.roots
            .iter()
            .any(|root| root != path && root.starts_with(path) && !self.excluded.contains(root))
    }

    /// The first root that belongs to the host.
    pub fn forbidden(&self) -> Option<&PathBuf> {
        self.roots.iter().find(|root| is_hosts(root))
    }
}

pub(super) fn is_hosts(root: &Path) -> bool {
    let text = format!("{}/", root.display());
    let is_setting = |name: &str| {
        HOSTS_SETTINGS.iter().any(|start| {
            name.strip_prefix(start)
                .is_some_and(|rest| rest.starts_with(['/', '.', '-']))
                || start.starts_with(name)
        })
    };
    HOSTS_TREES
        .iter()
        .any(|tree| root.starts_with(tree) || Path::new(tree).starts_with(root))
        || text.strip_prefix("/etc/").is_some_and(is_setting)
        || matches!(&*text, "/home/" | "/etc/systemd/system/")
        || root
            .iter()
            .any(|name| name == ".ssh" || name.to_string_lossy().starts_with("basic-agent"))
}

/// Whether a program makes it anew wherever it runs. Directories named `cache` or `log` are not among these, because
/// libraries have such names too, and a wrong guess would lose their code.
pub(super) fn is_disposable(name: &OsStr) -> bool {
    name == "__pycache__" || name.to_string_lossy().starts_with(TEMPORARY)
}

/// Whether a file is a log or the like, which a scan leaves out. A directory with such a name may hold code.
pub(crate) fn is_output(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let unrotated = name
        .trim_end_matches(".gz")
        .trim_end_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '-');
    // LevelDB's `000003.log` is data.
    let is_log = unrotated
        .strip_suffix(".log")
        .is_some_and(|stem| !stem.bytes().all(|byte| byte.is_ascii_digit()));
    // certbot keeps its lock in the web server's directory while its timer runs, for up to eight minutes.
    let is_lock = name == ".certbot.lock" || name.ends_with(".pid") || name.ends_with(".swp");
    is_log || is_lock || name == "nohup.out"
}

/// The agent's own files and the copies that it saves are each host's own too.
fn is_local(name: &OsStr) -> bool {
    let text = name.to_string_lossy();
    is_disposable(name)
        || text.contains("basic-agent")
        || basic_os::saved::is_displaced(&text)
        || text
            .rsplit_once(".saved-")
            .is_some_and(|(_, time)| time.starts_with(|c: char| c.is_ascii_digit()))
        || LOGIN_NAMES.contains(&&*text)
}
