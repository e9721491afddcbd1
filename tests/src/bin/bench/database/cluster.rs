//! Three MariaDB servers, replicated by agents or by Galera.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use basic_tests::harness::binaries::Binaries;
use basic_tests::harness::database::Engine;
use basic_tests::harness::http::Client;
use basic_tests::harness::layout::{Layout, NodeLayout};
use basic_tests::harness::node::{agent_command, app_command};
use basic_tests::harness::wait::wait_until;
use basic_tests::sql::Connection;
use serde_json::json;

use super::{NODES, TIMEOUT};
use crate::peers::galera;
use crate::service::Contestant;

const START_TIMEOUT: Duration = Duration::from_secs(120);
pub(super) const ITEM_COLUMNS: &str =
    "(id BIGINT PRIMARY KEY AUTO_INCREMENT, amount INT NOT NULL, note VARCHAR(100) NOT NULL)";

pub(crate) struct Cluster {
    pub(super) galera: bool,
    pub(crate) nodes: Vec<NodeLayout>,
    /// TOML appended to the configuration of each agent that starts.
    pub(crate) settings: String,
    pub(super) agents: Vec<Contestant>,
    apps: Vec<Contestant>,
    servers: Vec<Contestant>,
    layout: Layout,
    client: Client,
}

impl Cluster {
    /// Starts the databases and apps, and creates the table `items` on the first node.
    pub(crate) async fn start(layout: Layout, galera: bool) -> anyhow::Result<Self> {
        layout.write()?;
        let mut cluster = Self {
            galera,
            nodes: layout.iter().collect(),
            settings: String::new(),
            agents: Vec::new(),
            apps: Vec::new(),
            servers: Vec::new(),
            layout,
            client: Client::default(),
        };
        for node in cluster.layout.iter() {
            let server = cluster.start_server(&node).await?;
            cluster.servers.push(server);
            let app = cluster.start_app(&node).await?;
            cluster.apps.push(app);
        }
        let create = format!("CREATE TABLE items {ITEM_COLUMNS}");
        cluster.connect(0).await?.query(&create, &[]).await?;
        Ok(cluster)
    }

    async fn start_server(&self, node: &NodeLayout) -> anyhow::Result<Contestant> {
        let mut command = Engine::Mariadb.server_command(node).context("no server")?;
        command.args([
            "--innodb-flush-log-at-trx-commit=1",
            "--innodb-buffer-pool-size=1G",
        ]);
        if self.galera {
            command.args(galera::options(&self.layout, node));
        }
        let server = Contestant::start(&mut command, &node.database_log())?;
        let created = || async {
            server.check_alive("mariadbd")?;
            Engine::Mariadb.create(node).await
        };
        wait_until("MariaDB", START_TIMEOUT, created).await?;
        Ok(server)
    }

    async fn start_app(&self, node: &NodeLayout) -> anyhow::Result<Contestant> {
        let mut command = app_command(&Binaries::locate()?, node);
        command.arg("--database").args(Engine::Mariadb.url(node));
        let app = Contestant::start(&mut command, &node.app_log())?;
        let health = format!("http://{}/health", node.app());
        wait_until("the app", START_TIMEOUT, || self.client.get(&health)).await?;
        Ok(app)
    }

    /// Starts the next node's agent and waits until its database is caught up.
    pub(crate) async fn add_agent(&mut self) -> anyhow::Result<()> {
        let agent = self.start_agent(&self.nodes[self.agents.len()]).await?;
        self.agents.push(agent);
        Ok(())
    }

    /// Starts all processes of a killed node and waits until its database is caught up.
    pub(crate) async fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        self.servers[node] = self.start_server(&self.nodes[node]).await?;
        self.apps[node] = self.start_app(&self.nodes[node]).await?;
        self.agents[node] = self.start_agent(&self.nodes[node]).await?;
        Ok(())
    }

    async fn start_agent(&self, node: &NodeLayout) -> anyhow::Result<Contestant> {
        let seeds = [self.nodes[0].peer().to_string()];
        fs::write(
            node.config_file(),
            node.settings(&self.layout.secret_file(), &seeds) + &self.settings,
        )?;
        Engine::Mariadb.configure(node)?;
        let mut command = agent_command(&Binaries::locate()?, node);
        let agent = Contestant::start(&mut command, &node.agent_log())?;
        let url = format!("http://{}/readyz", node.api());
        let ready_or_dead = || async {
            if agent.check_alive("basic-agent").is_ok() {
                let response = self.client.get(&url).await?;
                ensure!(response.status == 200, "{}", response.text());
            }
            anyhow::Ok(())
        };
        wait_until(&url, TIMEOUT, ready_or_dead).await?;
        agent.check_alive("basic-agent")?;
        Ok(agent)
    }

    pub(super) async fn connect(&self, node: usize) -> anyhow::Result<Connection> {
        Connection::open(&Engine::Mariadb.url(&self.nodes[node]).context("no URL")?).await
    }

    /// Connects to every node but `writer`.
    pub(super) async fn replicas(&self, writer: usize) -> anyhow::Result<Vec<Connection>> {
        let others = (0..usize::from(NODES)).filter(|node| *node != writer);
        futures_util::future::try_join_all(others.map(|node| self.connect(node))).await
    }

    /// The node that takes writes.
    pub(crate) async fn writer(&self) -> anyhow::Result<usize> {
        if self.galera {
            return Ok(0);
        }
        let url = format!("http://{}/v1/database", self.nodes[0].api());
        let chosen = || async {
            let status = self.client.get(&url).await?.json();
            let writer = self
                .nodes
                .iter()
                .position(|node| status["writer"] == node.id());
            writer.with_context(|| status.to_string())
        };
        Ok(wait_until("a writer", START_TIMEOUT, chosen).await?)
    }

    /// Registers a user through a node's proxy, or with Galera directly at its app.
    pub(super) async fn register(&self, node: usize, name: &str) -> anyhow::Result<()> {
        let node = &self.nodes[node];
        let address = if self.galera {
            node.app()
        } else {
            node.proxy()
        };
        let url = format!("http://{address}/api/v1/auth/register");
        let user = json!({ "username": name, "email": "a@example.org", "password": "secret" });
        let response = self.client.post_json(&url, &user).await?;
        ensure!(response.status == 200, "{url}: {}", response.text());
        Ok(())
    }

    /// Kills all processes of a node.
    pub(crate) fn kill(&self, node: usize) -> anyhow::Result<()> {
        for processes in [&self.agents, &self.apps, &self.servers] {
            processes.get(node).map(Contestant::kill).transpose()?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The data is discarded, so a clean shutdown would only cost time.
        for node in 0..self.nodes.len() {
            let _ = self.kill(node);
            // scripts/database-server moves data that the server's user could not reach.
            if let Ok(data) = fs::read_link(self.nodes[node].directory().join("mariadb/relocated"))
            {
                let _ = fs::remove_dir_all(data);
            }
        }
    }
}
