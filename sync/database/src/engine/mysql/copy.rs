//! Creates MariaDB and MySQL data directories: new ones, and exact copies of a running server.
//!
//! MySQL is copied by its clone plugin and MariaDB by `mariadb-backup`. That program is a package of
//! its own, so a dump stands in for it wherever a dump is exact.

use std::process::Stdio;
use std::time::Duration;

use basic_database_types::{Code, Error};
use basic_os::paths;
use basic_writer::Node;
use tokio::io::AsyncRead;
use tokio::time::sleep;

use super::session::{Connection, UNLOGGED_SESSIONS};
use super::{Mysql, SOCKET, identifier, literal};
use crate::Result;
use crate::data::directory::Directory;
use crate::engine::{LOOPBACK, Source};
use crate::process::server::{Launch, Launcher, Process};
use crate::process::tool::{self, Tool};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The values of MySQL's `SET PERSIST`.
const PERSISTED_SETTINGS: &str = "mysqld-auto.cnf";
const USER_TABLES: &str =
    "SELECT DISTINCT CONCAT(table_schema, '.', table_name) FROM information_schema";
const NOT_SYSTEM: &str =
    "table_schema NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys')";

impl Mysql {
    pub(super) async fn create_server(
        &self,
        target: &Directory,
        node: &Node,
        launcher: &Launcher,
    ) -> Result<()> {
        self.refuse_outside_files()?;
        let url = self.config.endpoint();
        let (account, password) = (
            format!("{}@'127.0.0.1'", literal(url.user)),
            self.config.url.password()?,
        );
        let password = literal(&password.unwrap_or_default());
        // The installer's own administrators have no password.
        let others = "SELECT GROUP_CONCAT(QUOTE(user), '@', QUOTE(host)) FROM mysql.user WHERE user = 'root'";
        let sql = format!(
            "SET sql_mode = ''; SET @others = CONCAT('DROP USER ', ({others} AND (user, host) <> ({user}, '127.0.0.1')));
            CREATE USER IF NOT EXISTS {account}; ALTER USER {account} IDENTIFIED BY {password};
            GRANT ALL ON *.* TO {account} WITH GRANT OPTION; CREATE DATABASE IF NOT EXISTS {};
            GRANT PROXY ON ''@'' TO {account} WITH GRANT OPTION;
            PREPARE others FROM @others; EXECUTE others;",
            identifier(url.name),
            user = literal(url.user)
        );
        self.install(target).await?;
        self.offline(target, node, launcher, async |client| {
            client.feed(&sql).await.map(drop)
        })
        .await
    }

    pub(super) async fn copy_server(
        &self,
        mut source: Source<'_>,
        target: &Directory,
    ) -> Result<()> {
        self.refuse_outside_files()?;
        match source.snapshot.take() {
            Some(snapshot) => {
                let info = self.unpack(snapshot, target).await?;
                let gtids = info.split_whitespace().nth(2).unwrap_or_default();
                target.write(super::session::COPY_POSITION, gtids.as_bytes())
            }
            None if self.is_mariadb => self.load_dump(source, target).await,
            None => {
                self.clone_instance(source, target).await?;
                // A clone has no such file. Like the other settings, it is this host's own.
                let persisted = self.directory.read(PERSISTED_SETTINGS)?;
                persisted.map_or(Ok(()), |it| target.write(PERSISTED_SETTINGS, &it))
            }
        }
    }

    pub(super) fn refuse_outside_files(&self) -> Result<()> {
        refuse(
            &self.outside,
            "a new data directory would not match the files that are kept outside it by",
            "remove those options from this node's settings; the agent tries again by itself",
        )
    }

    /// Returns the position of the copy: a log file, an offset and the GTIDs.
    pub(super) async fn unpack(
        &self,
        mut snapshot: impl AsyncRead + Unpin,
        target: &Directory,
    ) -> Result<String> {
        target.create()?;
        let unpacker = self.snapshot_unpacker(target)?;
        let mut unpacking = unpacker.spawn(Stdio::piped(), Stdio::null())?;
        if let Some(mut input) = unpacking.process.child.stdin.take() {
            // An incomplete stream fails in the next two steps.
            let _ = tokio::io::copy(&mut snapshot, &mut input).await;
        }
        unpacking.finish().await?;
        self.prepare_snapshot(target).await
    }

    pub(super) fn snapshot_unpacker(&self, target: &Directory) -> Result<Tool> {
        let program = tool::find(&["mbstream"], Some(&self.program))?;
        let unpacker = Tool::new(&program, target.owner).args(["-x"]);
        Ok(unpacker.option("directory", target.path.display()))
    }

    /// Makes an unpacked snapshot consistent, and returns its position as [`Mysql::unpack`] does.
    pub(super) async fn prepare_snapshot(&self, target: &Directory) -> Result<String> {
        // The copy has the tables with a DATA DIRECTORY inside it, but still links to the source's files.
        for database in target.names()?.iter().map(|name| target.child(name)) {
            if database.path.is_dir() {
                let names = database.names()?;
                let mut links = names.iter().filter(|name| name.ends_with(".isl"));
                links.try_for_each(|name| database.remove(name))?;
            }
        }
        // backup-my.cnf names the plugin and the keys of an encrypted server.
        let prepare = Tool::new(
            &tool::find(&["mariadb-backup"], Some(&self.program))?,
            target.owner,
        )
        .option("defaults-file", target.join("backup-my.cnf").display())
        .args(["--prepare"]);
        prepare.option("target-dir", target.path.display()).run().await.map_err(|error| {
            error.next("the copy may have failed on the other node, whose agent logs the cause; this agent tries again by itself")
        })?;
        let names = ["mariadb_backup_binlog_info", "xtrabackup_binlog_info"];
        let info = names
            .iter()
            .find_map(|name| paths::read_to_string(target.join(name)).ok());
        info.ok_or_else(|| {
            Error::new(
                Code::Server,
                "mariadb-backup has not recorded the position of its copy",
            )
        })
    }

    async fn load_dump(&self, source: Source<'_>, target: &Directory) -> Result<()> {
        let connection = Connection::open(self, LOOPBACK, source.port).await?;
        let inexact = format!(
            "{USER_TABLES}.columns WHERE {NOT_SYSTEM} AND data_type = 'float' UNION {USER_TABLES}.tables WHERE {NOT_SYSTEM} \
            AND (table_type = 'SYSTEM VERSIONED' OR engine NOT IN ('InnoDB', 'MyISAM', 'MEMORY', 'CSV')) LIMIT 5"
        );
        refuse(
            &connection.column(&inexact).await?,
            "a dump would round the FLOAT values, or lose the history or the consistency, of",
            "install mariadb-backup on every node",
        )?;
        self.install(target).await?;
        let dump = self.dumper(LOOPBACK, source.port)?.args([
            "--all-databases",
            "--single-transaction",
            "--master-data=1",
            "--gtid",
            "--ignore-table=mysql.gtid_slave_pos",
        ]);
        self.offline(target, source.node, source.launcher, async |client| {
            // The snapshot covers neither schema changes nor MyISAM. Closing the connection ends the block.
            connection.column("BACKUP STAGE START").await?;
            connection.column("BACKUP STAGE BLOCK_DDL").await?;
            dump.pipe(&client).await
        })
        .await
    }

    async fn clone_instance(&self, source: Source<'_>, target: &Directory) -> Result<()> {
        let connection = Connection::open(self, LOOPBACK, source.port).await?;
        refuse(
            &connection.column(UNLOGGED_SESSIONS).await?,
            "the copy would lack the later writes of the sessions with sql_log_bin = 0, whose ids are",
            "wait until they have ended, as after loading a dump; the agent tries again by itself",
        )?;
        refuse_other_engines(&connection).await?;
        let scratch = target.parent().child("scratch");
        let sql = format!(
            "SET sql_mode = ''; SET GLOBAL clone_valid_donor_list = '127.0.0.1:{port}';
            CLONE INSTANCE FROM {}@'127.0.0.1':{port} IDENTIFIED BY {} DATA DIRECTORY = {};",
            literal(self.config.endpoint().user),
            literal(&self.config.url.password()?.unwrap_or_default()),
            literal(&target.path.display().to_string()),
            port = source.port
        );
        self.install(&scratch).await?;
        self.offline(&scratch, source.node, source.launcher, async |client| {
            client.feed(&sql).await.map(drop)
        })
        .await
    }

    /// Creates the system tables, with an account `root` that has no password.
    async fn install(&self, target: &Directory) -> Result<()> {
        target.create()?;
        let installer = match self.is_mariadb {
            true => self
                .server(&tool::find(&["mariadb-install-db"], Some(&self.program))?)
                .args([
                    "--auth-root-authentication-method=normal",
                    "--skip-test-db",
                    "--skip-name-resolve",
                ]),
            false => self.server(&self.program).args(["--initialize-insecure"]),
        };
        let installer = installer
            .args(["--skip-log-bin"])
            .args(super::own_tmpdir(target))
            .option("datadir", target.path.display());
        installer.run().await.map(drop)
    }

    /// Runs a server that only `work` can reach, with the client that it is given.
    async fn offline(
        &self,
        directory: &Directory,
        node: &Node,
        launcher: &Launcher,
        work: impl AsyncFnOnce(Tool) -> Result<()>,
    ) -> Result<()> {
        let options = [
            "--skip-networking",
            "--skip-log-bin",
            "--max-allowed-packet=1G",
            "--innodb-flush-log-at-trx-commit=0",
        ];
        let server = Process::start(
            launcher,
            Launch::new(self.server_in(directory, node).args(options), false),
        );
        let client = self
            .client()?
            .args(["--user=root"])
            .option("socket", SOCKET)
            .in_directory(&directory.path);
        let working = async {
            while client.feed("DO 1").await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
            work(client).await
        };
        let outcome = tokio::select! {
            outcome = working => outcome,
            exit = server.exit() => Err(exit),
        };
        outcome.and(server.stop().await)?;
        super::TRACES
            .iter()
            .try_for_each(|name| directory.remove(name))
    }
}

pub(super) async fn refuse_other_engines(connection: &Connection) -> Result<()> {
    let others = format!(
        "{USER_TABLES}.tables WHERE {NOT_SYSTEM} AND engine NOT IN ('InnoDB', 'MEMORY') LIMIT 5"
    );
    refuse(
        &connection.column(&others).await?,
        "MySQL copies only InnoDB tables, so the copy would lack the rows of",
        "convert them with ALTER TABLE ... ENGINE = InnoDB; the agent tries again by itself",
    )
}

fn refuse(tables: &[String], message: &str, next: &str) -> Result<()> {
    match tables.is_empty() {
        true => Ok(()),
        false => Err(Error::new(
            Code::Unsupported,
            format!("{message} {}", tables.join(", ")),
        )
        .next(next)),
    }
}
