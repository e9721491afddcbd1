//! The server's database: its schema and one connection that is reopened on demand.

use std::sync::Arc;
use std::time::Duration;

use basic_tests::harness::wait::wait_until;
use basic_tests::sql::{Connection, Rows};
use tokio::sync::Mutex;

/// The URL of a database that lives as long as its connection.
pub(crate) const IN_MEMORY: &str = "sqlite::memory:";
const CONNECTION_LIFETIME: Duration = Duration::from_secs(3);
/// How long the server waits at start-up for its database.
const START_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Database {
    url: String,
    generated_key: &'static str,
    connection: Arc<Mutex<Option<Connection>>>,
}

impl Database {
    /// Waits for the database and creates the `users` table unless it exists.
    pub(crate) async fn open(url: &str) -> anyhow::Result<Self> {
        let attempt = || async { migrate(url).await.map_err(|error| format!("{error:#}")) };
        let connection = wait_until("the database", START_TIMEOUT, attempt).await?;
        Ok(Self {
            url: url.to_owned(),
            generated_key: generated_key(&connection),
            connection: Arc::new(Mutex::new((url == IN_MEMORY).then_some(connection))),
        })
    }

    /// The engine's definition of a key column with generated ids.
    pub(crate) fn generated_key(&self) -> &'static str {
        self.generated_key
    }

    /// Runs in its own task, because a cancelled request would otherwise leave an unread result on
    /// the connection.
    pub(crate) async fn query(&self, sql: &str, parameters: &[&str]) -> anyhow::Result<Rows> {
        let (this, sql) = (self.clone(), sql.to_owned());
        let parameters: Vec<String> = parameters.iter().map(ToString::to_string).collect();
        let query = async move {
            let parameters: Vec<_> = parameters.iter().map(String::as_str).collect();
            this.run(&sql, &parameters).await
        };
        tokio::spawn(query).await?
    }

    async fn run(&self, sql: &str, parameters: &[&str]) -> anyhow::Result<Rows> {
        let mut slot = self.connection.lock().await;
        // The probe detects a restarted database without running a write twice.
        if let Some(connection) = slot.as_mut()
            && connection.query("SELECT ''", &[]).await.is_ok()
        {
            return connection.query(sql, parameters).await;
        }
        let connection = slot.insert(Connection::open(&self.url).await?);
        let expiring = Arc::clone(&self.connection);
        tokio::spawn(async move {
            tokio::time::sleep(CONNECTION_LIFETIME).await;
            *expiring.lock().await = None;
        });
        connection.query(sql, parameters).await
    }
}

fn generated_key(connection: &Connection) -> &'static str {
    match connection {
        Connection::Sqlite(_) => "INTEGER PRIMARY KEY AUTOINCREMENT",
        Connection::Mysql(_) => "BIGINT PRIMARY KEY AUTO_INCREMENT",
        Connection::Postgres(_) => "BIGSERIAL PRIMARY KEY",
    }
}

async fn migrate(url: &str) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(url).await?;
    let id = generated_key(&connection);
    let create = format!(
        "CREATE TABLE IF NOT EXISTS users (id {id}, username VARCHAR(255) NOT NULL UNIQUE, \
         email TEXT NOT NULL, phone TEXT NOT NULL, password_hash TEXT NOT NULL, \
         created_at TEXT NOT NULL)"
    );
    connection.query(&create, &[]).await?;
    Ok(connection)
}
