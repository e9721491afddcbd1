//! Three replicas with an application connection each, driven by hand in one thread.

use std::cell::Cell;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basic_os::program::Program;
use tempfile::TempDir;

use crate::engine::{self, Dialect, Engine, HasDialect, joined};
use crate::error::Result;
use crate::replica::{Audit, Delta, Replica, export};
use crate::schema::Table;
use crate::value::Value;
use crate::vector::Vector;
use crate::{Config, Conflict};

pub(super) struct Server {
    pub(super) dialect: Dialect,
    is_mariadb: bool,
    directory: TempDir,
    process: Option<Child>,
    url: String,
    databases: Cell<u32>,
}

pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) config: Arc<Config>,
    /// A connection like the agent's, which reads in UTC.
    reader: Box<dyn Engine>,
    app: App,
}

pub(super) type Snapshot = Vec<(String, Vec<Vec<Value>>)>;
pub(super) type App = Box<dyn FnMut(&str) -> Result<()>>;

pub(crate) fn config(url: &str, directory: &Path) -> Config {
    Config {
        node: "node".to_owned(),
        url: url.parse().unwrap(),
        install_url: None,
        shared: false,
        exclude: vec!["cache_*".to_owned()],
        writes_anywhere: false,
        require_majority: false,
        id_stride: true,
        pauses_on_migrations: false,
        apply_wait: Duration::from_secs(1),
        tombstone_age: Duration::ZERO,
        directory: directory.to_owned(),
    }
}

impl Server {
    pub(super) fn mysql() -> Self {
        Self::start(Dialect::Mysql, std::env::var_os("MYSQLD").is_none())
    }

    pub(super) fn mariadb() -> Self {
        Self::start(Dialect::Mysql, true)
    }

    pub(super) fn postgres() -> Self {
        Self::start(Dialect::Postgres, false)
    }

    pub(super) fn sqlite() -> Self {
        Self::start(Dialect::Sqlite, false)
    }

    fn start(dialect: Dialect, is_mariadb: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("sqlite:{}", directory.path().display());
        let mut server = Self {
            dialect,
            is_mariadb,
            directory,
            process: None,
            url,
            databases: Cell::new(0),
        };
        let (engine, user, option) = match dialect {
            Dialect::Sqlite => return server,
            Dialect::Postgres => ("postgres", "postgres", "--fsync=off"),
            Dialect::Mysql => (
                if server.is_mariadb() {
                    "mariadb"
                } else {
                    "mysql"
                },
                "root",
                "--innodb-flush-log-at-trx-commit=0",
            ),
        };
        let address = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let log = server.directory.path().join("log");
        let keys = server.directory.path().join("keys");
        let mut command = Program::new(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../scripts/database-server"
        ))
        .command();
        command
            .arg(engine)
            .arg(server.directory.path())
            .args([&address.port().to_string(), option]);
        command.env(
            "DATABASE_TEMPLATES",
            concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/../../target/tmp/database-templates"
            ),
        );
        if server.is_mariadb() {
            std::fs::write(&keys, format!("1;{0}\n2;{0}\n", "ab".repeat(32))).unwrap();
            command.arg("--plugin-load-add=file_key_management");
            command.arg(format!("--file-key-management-filename={}", keys.display()));
        }
        server.process = Some(
            command
                .stdout(Stdio::null())
                .stderr(std::fs::File::create(&log).unwrap())
                .spawn()
                .unwrap(),
        );
        server.url = format!("{engine}://{user}@{address}");
        let deadline = Instant::now() + Duration::from_secs(180);
        while let Err(error) = server.admin() {
            let running = server
                .process
                .as_mut()
                .unwrap()
                .try_wait()
                .unwrap()
                .is_none();
            assert!(
                running && Instant::now() < deadline,
                "{error}\n{}",
                std::fs::read_to_string(&log).unwrap()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        server
    }

    pub(super) fn is_mariadb(&self) -> bool {
        self.is_mariadb
    }

    /// The variant for MySQL, PostgreSQL or SQLite.
    pub(super) fn pick<T>(&self, mysql: T, postgres: T, sqlite: T) -> T {
        match self.dialect {
            Dialect::Mysql => mysql,
            Dialect::Postgres => postgres,
            Dialect::Sqlite => sqlite,
        }
    }

    /// A new database that has run `sql`.
    #[track_caller]
    pub(super) fn node(&self, sql: &str) -> Node {
        let name = format!("db{}", self.databases.replace(self.databases.get() + 1));
        if self.process.is_some() {
            self.admin()
                .unwrap()
                .batch(&format!("CREATE DATABASE {name}"))
                .unwrap();
        }
        let directory = self.directory.path().join(format!("{name}.agent"));
        std::fs::create_dir(&directory).unwrap();
        let config = Arc::new(config(&format!("{}/{name}", self.url), &directory));
        let (app, reader) = (app(&config), engine::connect(&config.url).unwrap());
        let mut node = Node {
            replica: Replica::open(config.clone()).unwrap(),
            config,
            reader,
            app,
        };
        node.sql(if sql.is_empty() { "BEGIN; COMMIT" } else { sql });
        node
    }

    /// A database that has run `sql`, and two empty ones that have joined it.
    #[track_caller]
    pub(super) fn cluster(&self, sql: &str) -> [Node; 3] {
        self.cluster_with(sql, false)
    }

    #[track_caller]
    fn cluster_with(&self, sql: &str, is_fenced: bool) -> [Node; 3] {
        let mut nodes = [self.node(sql), self.node(""), self.node("")];
        for node in &mut nodes {
            node.replica.policy.is_fenced = is_fenced;
        }
        nodes[0].replica.found(0).unwrap();
        for index in 1..3 {
            let copy = nodes[index - 1].delta(&Vector::default());
            nodes[index].replica.join(copy, false).unwrap();
        }
        converge(&mut nodes);
        nodes
    }

    /// Like [`Server::cluster`], but they follow migrations. The first is the writer.
    #[track_caller]
    pub(super) fn following(&self, sql: &str) -> [Node; 3] {
        follow_migrations(self.cluster(sql))
    }

    /// Like [`Server::following`], but they replicate tables without a key.
    #[track_caller]
    pub(super) fn fenced(&self, sql: &str) -> [Node; 3] {
        follow_migrations(self.cluster_with(sql, true))
    }

    /// The application's schema according to the engine's own tool, in sorted lines.
    pub(super) fn schema_dump(&self, node: &Node) -> Vec<String> {
        let url = &node.config.url;
        let (port, name) = (url.port.to_string(), url.name.as_str());
        let text = match self.dialect {
            Dialect::Mysql => output(
                "mariadb-dump",
                &[
                    "--no-defaults",
                    "-h127.0.0.1",
                    "-uroot",
                    "-P",
                    &port,
                    "--no-data",
                    "--routines",
                    "--compact",
                    name,
                ],
            ),
            Dialect::Postgres => output(
                "pg_dump",
                &[
                    "-h127.0.0.1",
                    "-Upostgres",
                    "-p",
                    &port,
                    "--schema-only",
                    name,
                ],
            ),
            Dialect::Sqlite => {
                let rows = engine::connect(url)
                    .unwrap()
                    .query("SELECT sql FROM sqlite_master", &[]);
                joined(rows.unwrap().concat(), "\n", |sql| sql.text())
            }
        };
        let is_own = |line: &&str| {
            line.contains("_basic_agent")
                || line.starts_with(['\\', '-'])
                || line.contains("AUTO_INCREMENT=")
        };
        let mut lines: Vec<_> = text
            .lines()
            .filter(|line| !is_own(line))
            .map(|line| line.trim_end_matches(';').replace(name, ""))
            .collect();
        lines.sort();
        lines.dedup();
        lines
    }

    fn admin(&self) -> Result<Box<dyn Engine>> {
        engine::connect(&format!("{}/{}", self.url, self.dialect.as_str()).parse()?)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let signal = self.pick("KILL", "QUIT", "");
        if let Some(process) = &mut self.process {
            Program::new("sh")
                .command()
                .args(["-c", &format!("kill -{signal} {}", process.id())])
                .status()
                .unwrap();
            process.wait().unwrap();
        }
    }
}

fn follow_migrations(mut nodes: [Node; 3]) -> [Node; 3] {
    for (index, node) in nodes.iter_mut().enumerate() {
        node.replica.policy.follows = true;
        node.replica.policy.writer = (index > 0).then(Default::default);
    }
    nodes
}

fn output(program: &str, arguments: &[&str]) -> String {
    Program::new(program).args(arguments).run().unwrap()
}

/// An ordinary connection, in another time zone than the agent's. `AUTO` stands for a generated key.
pub(super) fn app(config: &Config) -> App {
    let (session, auto) = match config.url.dialect() {
        Dialect::Mysql => (
            "SET @basic_agent_applying = NULL, foreign_key_checks = 1, time_zone = '+08:00', sql_mode = 'STRICT_ALL_TABLES,ANSI_QUOTES,NO_AUTO_VALUE_ON_ZERO'",
            " BIGINT AUTO_INCREMENT PRIMARY KEY,",
        ),
        Dialect::Postgres => (
            "RESET ALL; SET timezone = 'Asia/Shanghai'; SET datestyle = 'German'",
            " BIGSERIAL PRIMARY KEY,",
        ),
        Dialect::Sqlite => {
            let db = rusqlite::Connection::open(&config.url.name).unwrap();
            db.execute_batch(
                "PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; PRAGMA foreign_keys = ON",
            )
            .unwrap();
            return Box::new(move |sql| {
                Ok(db
                    .execute_batch(&sql.replace(" AUTO,", " INTEGER PRIMARY KEY AUTOINCREMENT,"))?)
            });
        }
    };
    let mut db = engine::connect(&config.url).unwrap();
    db.batch(session).unwrap();
    Box::new(move |sql| db.batch(&sql.replace(" AUTO,", auto)))
}

impl Node {
    #[track_caller]
    pub(super) fn sql(&mut self, sql: &str) {
        self.try_sql(sql)
            .map_err(|error| format!("{error} in {sql:.200}"))
            .unwrap();
    }

    pub(super) fn try_sql(&mut self, sql: &str) -> Result<()> {
        (self.app)(sql)
    }

    /// Writes without firing triggers.
    pub(super) fn tamper(&mut self, sql: &str) {
        self.reader
            .batch(&format!(
                "{}; {sql}; COMMIT",
                self.config.url.dialect().begin(engine::Mode::Apply)
            ))
            .unwrap();
    }

    /// Rows separated by spaces, and their values by commas.
    #[track_caller]
    pub(super) fn query(&mut self, sql: &str) -> String {
        joined(self.reader.query(sql, &[]).unwrap(), " ", |row| {
            joined(&row, ",", Value::text)
        })
    }

    pub(super) fn export(&mut self, base: &Vector) -> tempfile::SpooledTempFile {
        let recent = self
            .replica
            .recent
            .lock()
            .export(&self.config, base)
            .unwrap();
        recent.unwrap_or_else(|| export(&mut *self.reader, &self.config, base, None).unwrap())
    }

    pub(super) fn delta(&mut self, base: &Vector) -> Delta {
        Delta::open(self.export(base), self.config.url.dialect()).unwrap()
    }

    pub(super) fn capture(&mut self) -> Result<()> {
        self.replica
            .inspect()
            .and_then(|()| self.replica.capture().map(drop))
    }

    /// Saves the rows of the agent's tables and of `tables`, like a dump.
    pub(super) fn snapshot(&mut self, tables: &[&str]) -> Snapshot {
        let own =
            ["outbox", "shadow", "links", "state"].map(|name| self.config.url.dialect().own(name));
        let names = own
            .into_iter()
            .chain(tables.iter().map(|name| (*name).to_owned()));
        let read = |name| {
            let rows = self.reader.query(&format!("SELECT * FROM {name}"), &[]);
            (name, rows.unwrap())
        };
        names.map(read).collect()
    }

    /// Puts those rows in place of the current ones while the agent is stopped.
    pub(super) fn load(&mut self, snapshot: &Snapshot) {
        let dialect = self.config.url.dialect();
        self.reader
            .batch(dialect.begin(engine::Mode::Apply))
            .unwrap();
        for (name, rows) in snapshot {
            self.reader.batch(&format!("DELETE FROM {name}")).unwrap();
            if !rows.is_empty() {
                let mut insert = dialect.sql(format!("INSERT INTO {name} "));
                self.reader.execute(insert.rows(rows)).unwrap();
            }
        }
        self.reader.batch("COMMIT").unwrap();
        self.restart();
    }

    pub(super) fn restart(&mut self) {
        let policy = self.replica.policy.clone();
        self.replica = Replica::open(self.config.clone()).unwrap();
        self.replica.policy = policy;
    }

    /// The content of all files with saved rows.
    pub(super) fn saved(&self) -> String {
        let files = std::fs::read_dir(&self.config.directory).unwrap();
        files
            .map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap())
            .collect()
    }

    pub(super) fn conflicts(&mut self) -> Vec<Conflict> {
        let mut items = self.replica.conflicts("").unwrap().items;
        items.sort_by_key(|conflict| conflict.table.clone());
        items
    }

    pub(super) fn withheld(&mut self) -> Vec<String> {
        self.conflicts()
            .iter()
            .map(|one| format!("{} {} {}", one.table, one.key["id"], one.reason))
            .collect()
    }

    /// The structure and rows of every table. Rows are not read through the agent's expressions.
    fn dump(&mut self) -> Vec<String> {
        let (dialect, mut lines) = (self.config.url.dialect(), Vec::new());
        for table in self.replica.catalog.replicable() {
            let Table { name, options, .. } = table;
            let mut columns: Vec<_> = table.columns.iter().collect();
            columns.sort_by_key(|column| &column.name);
            lines.extend(columns.iter().map(|c| {
                format!(
                    "{name} {options} {:?}",
                    (
                        &c.name,
                        &c.data_type,
                        c.nullable,
                        &c.default,
                        c.auto,
                        c.increment,
                        c.sequence_options,
                        &c.labels
                    )
                )
            }));
            lines.extend(
                table
                    .parts
                    .iter()
                    .map(|part| format!("{name} {}", part.name)),
            );
            let names = dialect.names(&columns);
            let values = if dialect == Dialect::Postgres {
                format!("ROW({names})::text")
            } else {
                names
            };
            let show = |value: &Value| match value.bytes() {
                long if long.len() > 2000 => blake3::hash(long).to_string(),
                _ => value.json().to_string(),
            };
            let mut add = |row: Vec<Value>| {
                lines.push(format!("{name} {}", joined(&row, ",", show)));
                Ok(())
            };
            self.reader
                .stream(
                    &format!("SELECT {values} FROM {}", dialect.table(table)),
                    &[],
                    &mut add,
                )
                .unwrap();
        }
        lines.extend(
            self.conflicts()
                .iter()
                .map(|conflict| format!("{conflict:?}")),
        );
        lines.extend(self.replica.catalog.objects.keys().cloned());
        assert!(
            !self.replica.lacks_objects(),
            "{:#?}",
            self.replica.problems()
        );
        lines.sort();
        lines
    }
}

pub(super) fn pull(nodes: &mut [Node], to: usize, from: usize) -> Result<()> {
    let base = nodes[to].replica.head.vector.clone();
    let delta = nodes[from].delta(&base);
    nodes[to].replica.apply(delta)
}

/// Replicates until nothing is left, and checks that all databases are equal and free of drift.
#[track_caller]
pub(super) fn converge(nodes: &mut [Node]) {
    for round in 0.. {
        assert!(round < 10, "replication does not come to rest");
        for node in nodes.iter_mut() {
            node.capture().unwrap();
        }
        if nodes
            .iter()
            .all(|node| node.replica.head.vector == nodes[0].replica.head.vector)
        {
            break;
        }
        for from in 0..nodes.len() {
            pull(nodes, (from + 1) % nodes.len(), from).unwrap();
        }
    }
    let expected = nodes[0].dump();
    for node in nodes {
        let mut audit = Audit::default();
        node.replica.audit(&mut audit, Duration::MAX).unwrap();
        assert_eq!(audit.differences, []);
        let dump = node.dump();
        assert_eq!(
            dump.iter().zip(&expected).find(|(own, other)| own != other),
            None
        );
        assert_eq!(dump.len(), expected.len());
    }
}
