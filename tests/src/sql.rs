//! A minimal SQL client for SQLite, MariaDB and PostgreSQL. All values are text.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mysql_async::prelude::Queryable;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
const MYSQL_DUPLICATE_ENTRY: u16 = 1062;

/// The rows of a result.
pub type Rows = Vec<Vec<String>>;

/// One connection in autocommit mode.
pub enum Connection {
    /// `sqlite:PATH`
    Sqlite(Arc<Mutex<rusqlite::Connection>>),
    /// `mysql://…`
    Mysql(mysql_async::Conn),
    /// `postgres://…`
    Postgres(tokio_postgres::Client),
}

impl Connection {
    /// Connects to a database.
    ///
    /// # Errors
    /// When the URL is invalid or the database is unavailable.
    pub async fn open(url: &str) -> anyhow::Result<Self> {
        match url.split_once(':') {
            Some(("sqlite", path)) => {
                let sqlite = rusqlite::Connection::open(path)?;
                sqlite.busy_timeout(BUSY_TIMEOUT)?;
                let mut connection = Self::Sqlite(Arc::new(Mutex::new(sqlite)));
                connection.query("PRAGMA journal_mode = WAL", &[]).await?;
                Ok(connection)
            }
            Some(("mysql" | "mariadb", rest)) => {
                let options = mysql_async::Opts::from_url(&format!("mysql:{rest}"))?;
                let options = mysql_async::OptsBuilder::from_opts(options).prefer_socket(false);
                Ok(Self::Mysql(mysql_async::Conn::new(options).await?))
            }
            Some(("postgres", _)) => {
                let (client, driver) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
                tokio::spawn(driver);
                Ok(Self::Postgres(client))
            }
            _ => anyhow::bail!("a database URL starts with sqlite:, mysql:// or postgres://"),
        }
    }

    /// Runs one statement, with a `?` for each parameter.
    ///
    /// # Errors
    /// When the statement fails or returns a value that is not text.
    pub async fn query(&mut self, sql: &str, parameters: &[&str]) -> anyhow::Result<Rows> {
        let mut sql = sql.to_owned();
        let parameters: Vec<String> = parameters.iter().copied().map(str::to_owned).collect();
        match self {
            Self::Sqlite(connection) => {
                let connection = Arc::clone(connection);
                tokio::task::spawn_blocking(move || -> anyhow::Result<Rows> {
                    let connection = connection.lock().unwrap_or_else(PoisonError::into_inner);
                    let mut statement = connection.prepare(&sql)?;
                    let columns = statement.column_count();
                    let rows = statement
                        .query_map(rusqlite::params_from_iter(parameters), |row| {
                            (0..columns).map(|i| row.get::<_, String>(i)).collect()
                        })?;
                    Ok(rows.collect::<Result<Rows, _>>()?)
                })
                .await?
            }
            Self::Mysql(connection) => {
                let rows: Vec<mysql_async::Row> = match parameters.is_empty() {
                    true => connection.query(sql).await?,
                    false => connection.exec(sql, parameters).await?,
                };
                let text = mysql_async::from_value_opt::<String>;
                let rows = rows
                    .into_iter()
                    .map(|row| row.unwrap().into_iter().map(text).collect());
                Ok(rows.collect::<Result<Rows, _>>()?)
            }
            Self::Postgres(client) => {
                for number in 1..=parameters.len() {
                    sql = sql.replacen('?', &format!("${number}"), 1);
                }
                let typed: Vec<_> = parameters
                    .iter()
                    .map(|text| (text as _, Type::TEXT))
                    .collect();
                let rows = client.query_typed(&sql, &typed).await?;
                let rows = rows.iter().map(|row| {
                    (0..row.len())
                        .map(|i| row.try_get::<_, String>(i))
                        .collect()
                });
                Ok(rows.collect::<Result<Rows, _>>()?)
            }
        }
    }
}

/// Whether a statement failed because it violated a unique key.
pub fn is_duplicate(error: &anyhow::Error) -> bool {
    if let Some(rusqlite::Error::SqliteFailure(error, _)) = error.downcast_ref() {
        return error.extended_code.get() == rusqlite::ffi::SQLITE_CONSTRAINT_UNIQUE;
    }
    if let Some(mysql_async::Error::Server(error)) = error.downcast_ref() {
        return error.code == MYSQL_DUPLICATE_ENTRY;
    }
    error.downcast_ref().and_then(tokio_postgres::Error::code) == Some(&SqlState::UNIQUE_VIOLATION)
}
