//! `dev`: a local cluster of the user's own server, in the foreground.

mod recipe;

use std::io::{self, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use basic_agent_config::{HttpUrl, PeerSecret, write_secret};
use basic_agent_setup::node::NO_DATABASE;
use basic_agent_types::autopilot::{AppProcesses, ProcessState};
use basic_agent_types::jobs::WriterStatus;
use basic_database_types::DatabaseUrl;
use basic_os::process::Process;
use clap::{Args, value_parser};
use futures_util::future::{join_all, select_all};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;
use toml_edit::DocumentMut;

use crate::CliError;
use crate::client::{Client, Target};
use crate::launch::{self, LaunchError};
use crate::output::Output;
use crate::table::{Cell, Table};

/// How long an agent may take to drain and to stop its app.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const NO_DATABASE_CHOICE: &str = "it is unknown whether the app has a database, and each node would serve its own data\n  next: give --database URL, such as sqlite:{node}.db, or --database none if the app has none or all nodes already share one";
const DISMISS: &str = "app.dismiss=";
const NODES_MAX: u16 = 16;
/// How many standbys a writer keeps in sync.
const STANDBYS_MAX: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of `dev`.
#[derive(Debug, Args)]
pub(super) struct Dev {
    /// The number of nodes.
    #[arg(short, long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: u16,
    /// The apps' ports, one for each node, such as 8080,8180,8280 [default: see --base-port]
    #[arg(long, value_name = "PORTS", value_delimiter = ',', value_parser = value_parser!(u16).range(1..), conflicts_with = "nodes")]
    app_ports: Vec<u16>,
    /// A node's configuration file, from which the health check, the balancing strategy and the routes are taken.
    ///
    /// The command names the settings that it leaves out, such as units, directories and the database.
    #[arg(long, value_name = "FILE")]
    recipe: Option<PathBuf>,
    /// The database to replicate, such as sqlite:{node}.db. Without a placeholder, all nodes share it. `none` says that
    /// the app has no database to replicate.
    #[arg(long, value_name = "URL")]
    database: Option<String>,
    /// How the database is replicated [default: primary]
    ///
    /// With primary and SQLite, the app runs only on the writer. With a server, each agent runs one in --dir and relays at
    /// the port {database_port}, as in postgres://app@127.0.0.1:{database_port}/app. A new server needs a password for that
    /// account: give --set database.password_file=FILE.
    #[arg(long, value_parser = ["per-node", "primary", "shared"], requires = "database")]
    topology: Option<String>,
    /// The app's health check path [default: only connect to its port]
    #[arg(long, value_name = "PATH")]
    health: Option<String>,
    /// The first port. Each node uses five (peer, API, proxy, app, database), and the next node starts ten higher.
    #[arg(long, value_name = "PORT", default_value_t = 9400, value_parser = value_parser!(u16).range(1..=65000))]
    base_port: u16,
    /// The directory of the agents' data, and of agent.toml with further settings for all nodes.
    #[arg(long, default_value = "basic-agent-dev")]
    dir: String,
    /// A setting for all nodes. May be repeated.
    #[arg(long, value_name = "TABLE.KEY=VALUE")]
    set: Vec<String>,
    /// The server and its arguments. {port}, {node} and {database_port} are replaced, and the variable PORT is set.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

struct Node {
    name: String,
    peer: u16,
    api: u16,
    proxy: u16,
    app: u16,
    database: u16,
}

/// The configuration that all agents share.
struct Settings {
    file: String,
    /// Whether a recipe says how to check the app's health.
    has_probe: bool,
    /// The entries of `[app] dismiss` in the file.
    dismissed: Vec<String>,
}

impl Dev {
    pub(super) async fn execute(self, output: &mut Output) -> Result<(), CliError> {
        let mut interrupt = signal(SignalKind::interrupt()).map_err(CliError::Runtime)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(CliError::Runtime)?;
        let nodes = self.nodes()?;
        let is_set = |setting: &String| setting.starts_with("database.url=");
        if self.database.is_none() && nodes.len() > 1 && !self.set.iter().any(is_set) {
            return Err(CliError::Agent(NO_DATABASE_CHOICE.into()));
        }
        self.prepare(&nodes)?;
        let settings = self.settings(output)?;
        let mut agents = Vec::new();
        let outcome = tokio::select! {
            outcome = self.run(&nodes, &settings, &mut agents, output) => outcome,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
        };
        join_all(agents.into_iter().map(Process::stop)).await;
        outcome
    }

    fn nodes(&self) -> Result<Vec<Node>, CliError> {
        let node = |index| Node::new(index, self.base_port);
        if self.app_ports.is_empty() {
            return Ok((0..self.nodes).map(node).collect());
        } else if self.app_ports.len() > NODES_MAX.into() {
            let message = format!("--app-ports takes at most {NODES_MAX} ports");
            return Err(CliError::Agent(message.into()));
        }
        let ports = (0..).zip(&self.app_ports);
        Ok(Vec::from_iter(
            ports.map(|(index, &app)| Node { app, ..node(index) }),
        ))
    }

    /// With a recipe, writes a file that has both its settings and those of agent.toml.
    fn settings(&self, output: &mut Output) -> Result<Settings, CliError> {
        let own = format!("{}/agent.toml", self.dir);
        let mut settings = read_toml(own.as_ref())?;
        let Some(recipe) = &self.recipe else {
            return Ok(Settings {
                file: own,
                has_probe: false,
                dismissed: dismissed(&settings),
            });
        };
        let left_out = recipe::apply(&read_toml(recipe)?, &mut settings);
        if !left_out.is_empty() {
            output.remark(format!(
                "these settings of {} are left out, because they are for a real host: {}",
                recipe.display(),
                left_out.join(", ")
            ));
        }
        let file = format!("{}/with-recipe.toml", self.dir);
        let text = format!("# `dev --recipe` writes this file at each start.\n{settings}");
        fs::write(&file, text).map_err(|error| LaunchError::Directory(self.dir.clone(), error))?;
        Ok(Settings {
            file,
            has_probe: recipe::has_probe(&settings),
            dismissed: dismissed(&settings),
        })
    }

    fn prepare(&self, nodes: &[Node]) -> Result<(), CliError> {
        // All ports are held at once, so that one that is given twice is refused.
        let mut listeners = Vec::new();
        for node in nodes {
            launch::check(&[node.substitute(&self.command[0])])?;
            for port in [node.peer, node.api, node.proxy, node.app] {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
                listeners.push(listener.map_err(|error| LaunchError::Port(port, error))?);
            }
        }
        let directory = Path::new(&self.dir);
        // Naming a file keeps the agents from reading a real node's basic-agent.toml.
        fs::create_dir_all(directory)
            .and_then(|()| {
                fs::File::options()
                    .append(true)
                    .create(true)
                    .open(directory.join("agent.toml"))
            })
            .map_err(|error| LaunchError::Directory(self.dir.clone(), error))?;
        let secret = directory.join("peer.secret");
        if !secret.exists() {
            write_secret(&secret, &PeerSecret::random()?)?;
        }
        Ok(())
    }

    async fn run(
        &self,
        nodes: &[Node],
        settings: &Settings,
        agents: &mut Vec<Process>,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let existing = self.existing_nodes();
        if existing > nodes.len() {
            output.remark(format!(
                "{} has the data of {existing} nodes, and these may wait for the others; delete it to start a new cluster",
                self.dir
            ));
        }
        // The first app creates and seeds its database alone; the others get a copy. Nodes that have run before
        // start together, because they wait for each other.
        for started in [&nodes[..existing.clamp(1, nodes.len())], nodes] {
            for node in &started[agents.len()..] {
                output.remark(format!(
                    "starting {}; its app must listen on 127.0.0.1:{}",
                    node.name, node.app
                ));
                agents.push(
                    self.spawn(node, nodes, settings)
                        .map_err(|error| LaunchError::Spawn("an agent".to_owned(), error))?,
                );
            }
            let exits = select_all(agents.iter_mut().map(|agent| Box::pin(agent.wait())));
            tokio::select! {
                ready = await_ready(started, started.len() == nodes.len()) => ready?,
                (code, ..) = exits => return Err(LaunchError::Agent(code).into()),
            }
        }
        self.announce(nodes, output)?;
        // Killing a node is a fair experiment, so the others keep running.
        match join_all(agents.iter_mut().map(Process::wait))
            .await
            .into_iter()
            .max()
        {
            Some(code @ 1..) => Err(LaunchError::Agent(code).into()),
            _ => Ok(()),
        }
    }

    /// The number of nodes that have a data directory from an earlier run.
    fn existing_nodes(&self) -> usize {
        let has_data = |number: &usize| Path::new(&self.dir).join(format!("n{number}")).is_dir();
        (1..).take_while(has_data).count()
    }

    /// The SQLite files of the other nodes. They lie among the app's files, and change while it runs, so an agent would
    /// take them for databases of its own app that nothing replicates.
    fn databases_beside(&self, node: &Node, nodes: &[Node]) -> io::Result<Vec<String>> {
        let mut given = self.set.iter().rev();
        let given = given.find_map(|setting| setting.strip_prefix("database.url="));
        let mut files = Vec::new();
        for other in nodes.iter().filter(|other| other.name != node.name) {
            let url = given.or(self.database.as_deref());
            // The agent reports an invalid URL.
            let url = url.and_then(|url| other.substitute(url).parse::<DatabaseUrl>().ok());
            if let Some(file) = url.as_ref().and_then(DatabaseUrl::sqlite_path) {
                files.push(std::path::absolute(file)?.to_string_lossy().into_owned());
            }
        }
        Ok(files)
    }

    fn spawn(&self, node: &Node, nodes: &[Node], shared: &Settings) -> io::Result<Process> {
        let Node {
            name,
            peer,
            api,
            proxy,
            app,
            ..
        } = node;
        let dir = &self.dir;
        let mut settings = vec![
            "node.cluster=dev".to_owned(),
            format!("node.id={name}"),
            format!("node.data_dir={dir}/{name}"),
            format!("peer.secret_file={dir}/peer.secret"),
            format!("peer.listen=127.0.0.1:{peer}"),
            format!("peer.seeds=127.0.0.1:{}", self.base_port),
            format!("api.listen=127.0.0.1:{api}"),
            format!("proxy.listen=127.0.0.1:{proxy}"),
            "log.level=warn,basic_agent::agent=info".to_owned(),
            "proxy.shutdown_timeout=5s".to_owned(),
            format!("app.url=http://127.0.0.1:{app}"),
        ];
        if let Some(path) = &self.health {
            settings.push(format!("app.health={path}"));
        } else if !shared.has_probe {
            settings.push("app.probe=tcp".to_owned());
        }
        if let Some(url) = self.database.as_ref().filter(|url| *url != NO_DATABASE) {
            settings.push(format!("database.url={}", node.substitute(url)));
            let implied = (node.substitute(url) == *url).then_some("shared");
            let topology = self.topology.as_deref().or(implied);
            settings.extend(topology.map(|topology| format!("database.topology={topology}")));
            if topology.map_or(url.contains("{database_port}"), |name| name == "primary") {
                settings.push(format!("database.data_dir={dir}/{name}-database"));
            }
        }
        settings.extend(self.set.iter().map(|setting| node.substitute(setting)));
        let mut dismissed = self.databases_beside(node, nodes)?;
        if !dismissed.is_empty() {
            let given = settings.extract_if(.., |setting| setting.starts_with(DISMISS));
            match given.last() {
                Some(setting) => dismissed.push(setting[DISMISS.len()..].to_owned()),
                None => dismissed.extend_from_slice(&shared.dismissed),
            }
            settings.push(format!("{DISMISS}{}", dismissed.join(",")));
        }
        let binary = env::current_exe()?.to_string_lossy().into_owned();
        let mut words = vec![
            binary,
            "run".to_owned(),
            format!("--config={}", shared.file),
        ];
        words.extend(settings.iter().map(|setting| format!("--set={setting}")));
        words.push("--".to_owned());
        words.extend(self.command.iter().map(|word| node.substitute(word)));
        let prefix = format!("{name} | ");
        Process::spawn(
            &words,
            vec![("PORT".to_owned(), app.to_string())],
            STOP_TIMEOUT,
            move |line| {
                let _ = io::stderr().write_all(&[prefix.as_bytes(), line, b"\n"].concat());
            },
        )
    }

    fn announce(&self, nodes: &[Node], output: &mut Output) -> Result<(), CliError> {
        let url = |port| format!("http://127.0.0.1:{port}");
        let mut table = Table::new(&["NODE", "PROXY", "API", "APP"]);
        for node in nodes {
            table.row(
                [
                    node.name.clone(),
                    url(node.proxy),
                    url(node.api),
                    url(node.app),
                ]
                .map(Cell::new)
                .into(),
            );
        }
        let (table, dashboard) = (table.render(output), url(nodes[0].api));
        output.text(&format!("\n{table}\ndashboard: {dashboard}/\nThe cluster is ready. Send requests to any proxy; Ctrl-C stops it.\n"))?;
        Ok(())
    }
}

impl Node {
    fn new(index: u16, base_port: u16) -> Self {
        let peer = base_port + 10 * index;
        Self {
            name: format!("n{}", index + 1),
            peer,
            api: peer + 1,
            proxy: peer + 2,
            app: peer + 3,
            database: peer + 4,
        }
    }

    fn substitute(&self, text: &str) -> String {
        text.replace("{port}", &self.app.to_string())
            .replace("{database_port}", &self.database.to_string())
            .replace("{node}", &self.name)
    }
}

fn read_toml(path: &Path) -> Result<DocumentMut, CliError> {
    let unusable = |cause: &dyn std::fmt::Display| {
        CliError::Agent(format!("cannot read {}: {cause}", path.display()).into())
    };
    let text = fs::read_to_string(path).map_err(|error| unusable(&error))?;
    text.parse().map_err(|error| unusable(&error))
}

fn dismissed(settings: &DocumentMut) -> Vec<String> {
    let entries = settings.get("app").and_then(|app| app.get("dismiss"));
    let entries = entries.and_then(|entries| entries.as_array());
    let texts = entries
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.as_str());
    texts.map(str::to_owned).collect()
}

/// Whether the app runs only on the writer, and the other nodes are ready to take over.
async fn has_standbys(client: &Client, nodes: usize) -> Result<bool, CliError> {
    let writer: WriterStatus = client.get(Target::new("/v1/writer")).await?.json()?;
    let standbys = writer.status.failover.standbys.len();
    Ok(writer.app_on_writer && standbys >= STANDBYS_MAX.min(nodes - 1))
}

/// Waits until every app runs and, with `serving`, until every proxy uses all of them.
async fn await_ready(nodes: &[Node], serving: bool) -> Result<(), CliError> {
    for node in nodes {
        let client = Client::new(HttpUrl::of_listener((Ipv4Addr::LOCALHOST, node.api).into()));
        loop {
            let apps: AppProcesses = match client.get(Target::new("/v1/apps")).await {
                Err(error) if error.is_unreachable() => AppProcesses::default(),
                response => response?.json()?,
            };
            let mut ready = 0;
            for app in apps.nodes {
                match app.state {
                    ProcessState::Running if app.serving || !serving => ready += 1,
                    ProcessState::Backoff | ProcessState::CrashLoop => {
                        return Err(
                            LaunchError::App(app.node, app.error.unwrap_or_default()).into()
                        );
                    }
                    _ => {}
                }
            }
            if ready >= nodes.len() || ready > 0 && has_standbys(&client, nodes.len()).await? {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
