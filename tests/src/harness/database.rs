//! The database of each node in a local cluster.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};

use crate::harness::binaries::repository;
use crate::harness::layout::NodeLayout;
use crate::sql::Connection;

/// In a node's directory. An agent creates no server for an administrator without a password.
const PASSWORD_FILE: &str = "database.password";

/// Where the sample servers keep their users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// One SQLite file per node
    Sqlite,
    /// One MariaDB server per node
    Mariadb,
    /// One PostgreSQL server per node
    Postgres,
    /// In memory, not replicated
    #[default]
    None,
}

impl Engine {
    /// The URL of a node's database, with the password if its agent has created the server.
    pub fn url(self, node: &NodeLayout) -> Option<String> {
        let password = fs::read_to_string(node.directory().join(PASSWORD_FILE));
        self.url_with(
            node,
            &password.map_or(String::new(), |text| format!(":{text}")),
        )
    }

    /// `password` is empty, or begins with the colon.
    fn url_with(self, node: &NodeLayout, password: &str) -> Option<String> {
        let address = node.database();
        Some(match self {
            Self::Sqlite => format!("sqlite:{}/app.sqlite", node.directory().display()),
            Self::Mariadb => format!("mysql://root{password}@{address}/app"),
            Self::Postgres => format!("postgres://postgres{password}@{address}/postgres"),
            Self::None => return None,
        })
    }

    /// The command that runs a node's database server, if the engine has one.
    pub fn server_command(self, node: &NodeLayout) -> Option<Command> {
        let name = match self {
            Self::Mariadb => "mariadb",
            Self::Postgres => "postgres",
            Self::Sqlite | Self::None => return None,
        };
        let mut command = Command::new(repository().join("scripts/database-server"));
        command.arg(name).arg(node.directory().join(name));
        command.arg(node.database().port().to_string());
        Some(command)
    }

    /// Creates a node's database unless it exists.
    ///
    /// # Errors
    /// While the server does not accept connections.
    pub async fn create(self, node: &NodeLayout) -> anyhow::Result<()> {
        if self == Self::Mariadb {
            let mut server = Connection::open(&format!("mysql://root@{}", node.database())).await?;
            server
                .query("CREATE DATABASE IF NOT EXISTS app", &[])
                .await?;
        } else if let Some(url) = self.url(node) {
            Connection::open(&url).await?;
        }
        Ok(())
    }

    /// Appends the settings with which the agent creates and runs the node's server.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn configure_primary(self, node: &NodeLayout) -> io::Result<()> {
        // All nodes need the same password, and a restart must keep it.
        let password = blake3::hash(&fs::read(node.directory().join("../peer.secret"))?);
        let password_file = node.directory().join(PASSWORD_FILE);
        fs::write(&password_file, &password.to_hex()[..32])?;
        fs::set_permissions(&password_file, Permissions::from_mode(0o600))?;
        let password_file = serde_json::json!(password_file);
        let url = serde_json::json!(self.url_with(node, ""));
        let data_dir = serde_json::json!(server_home(node)?.join("database"));
        let command = match self {
            Self::Mariadb => r#"["mariadbd", "--no-defaults", "--character-set-server=utf8mb4"]"#,
            _ => "[]",
        };
        writeln!(
            File::options().append(true).open(node.config_file())?,
            "\n[database]\ntopology = \"primary\"\nurl = {url}\npassword_file = {password_file}\ndata_dir = {data_dir}\ncommand = {command}"
        )
    }

    /// Appends the database settings of the manual's Basic Server recipe to a node's `agent.toml`.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn configure(self, node: &NodeLayout) -> io::Result<()> {
        let Some(url) = self.url(node).map(serde_json::Value::from) else {
            return Ok(());
        };
        writeln!(
            File::options().append(true).open(node.config_file())?,
            "\n[database]\ntopology = \"per-node\"\nurl = {url}\nid_stride = false\n\n\
             # Logging in is a POST that writes nothing, so any node may serve it.\n\
             [routes.\"/api/v1/auth/login\"]\naccess = \"read\""
        )
    }
}

/// Where a node's database server may keep its data.
///
/// A root agent runs the server under the engine's own account, which cannot reach a clone in a private directory such
/// as /root. The data then lies in /var/tmp behind the link `relocated`, as with `scripts/database-server`.
fn server_home(node: &NodeLayout) -> io::Result<PathBuf> {
    let directory = node.directory().canonicalize()?;
    let is_private = |it: &Path| {
        it.metadata()
            .is_ok_and(|it| it.permissions().mode() & 0o001 == 0)
    };
    if !rustix::process::geteuid().is_root() || !directory.ancestors().any(is_private) {
        return Ok(directory);
    }
    let link = directory.join("relocated");
    if !link.exists() {
        let home = tempfile::Builder::new()
            .prefix("basic-cluster.")
            .permissions(Permissions::from_mode(0o755))
            .tempdir_in("/var/tmp")?;
        // The link dangles once the system has cleaned /var/tmp.
        let _ = fs::remove_file(&link);
        symlink(home.keep(), &link)?;
    }
    link.canonicalize()
}
