//! Connections, values and errors of the PostgreSQL driver.

use std::collections::{BTreeSet, HashMap};
use std::pin::pin;

use basic_database_types::{Code, DatabaseUrl, Error};
use bytes::BytesMut;
use futures_util::TryStreamExt;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{Format, FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{FORMATS, Postgres, SQL};
use crate::engine::{Blocking, Engine, KEEPALIVE, Sink, with_grants};
use crate::error::Result;
use crate::value::Value;

/// The lock timeout is below `deadlock_timeout`, so the agent yields before the application must.
/// Sequential scans are off because statistics lag behind a table that one transaction fills.
const SESSION: &str = "SET search_path = public; SET standard_conforming_strings = on; SET lock_timeout = '500ms'; \
    SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0; SET row_security = off; \
    SET enable_seqscan = off; SET jit = off; SET check_function_bodies = off; SET client_min_messages = error; \
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('idle_session_timeout', 'transaction_timeout')";
/// The statement cache is emptied when its SQL text exceeds this size.
const CACHE_BYTES_MAX: usize = 256 << 10;

type Failure = Box<dyn std::error::Error + Send + Sync>;

impl Postgres {
    pub(in crate::engine) fn connect(url: &DatabaseUrl) -> Result<Self> {
        let mut config = tokio_postgres::Config::new();
        config
            .host(&url.host)
            .port(url.port)
            .user(&url.user)
            .dbname(&url.name);
        config
            .password(url.password()?.unwrap_or_default())
            .application_name("basic-agent")
            .keepalives_idle(KEEPALIVE);
        config.ssl_mode(if url.tls {
            SslMode::Require
        } else {
            SslMode::Disable
        });
        let runtime = Blocking::new()?;
        let connect = || {
            runtime.connect(async {
                let (client, connection) = config.connect(tls(url)?).await?;
                tokio::spawn(connection);
                Ok(client)
            })
        };
        let client = connect();
        let (roles, owners) = Default::default();
        let client = client.map_err(|error| with_grants(error, &grants(url, &owners)))?;
        runtime.run(check_version(&client))?;
        // A server that has no second connection to spare is given the benefit of the doubt.
        if let Ok(other) = connect() {
            runtime.run(check_own_session(&client, &other))?;
        }
        let mut db = Self {
            client,
            statements: HashMap::new(),
            runtime,
            url: url.clone(),
            roles,
            owners,
            snapshot: String::new(),
        };
        db.batch(&format!("{SESSION}; {}", FORMATS.join("; ")))?;
        Ok(db)
    }

    pub(super) fn run(&mut self, sql: &str, params: &[Value], sink: Sink<'_>) -> Result<u64> {
        self.runtime.run(async {
            if !self.statements.contains_key(sql) {
                if self.statements.keys().map(String::len).sum::<usize>() > CACHE_BYTES_MAX {
                    self.statements.clear();
                }
                self.statements
                    .insert(sql.to_owned(), self.client.prepare(sql).await?);
            }
            let mut rows = pin!(self.client.query_raw(&self.statements[sql], params).await?);
            while let Some(row) = rows.try_next().await? {
                sink(
                    (0..row.len())
                        .map(|index| row.try_get(index))
                        .collect::<Result<_, _>>()?,
                )?;
            }
            Ok(rows.rows_affected().unwrap_or(0))
        })
    }
}

/// The first value of a statement that leaves nothing behind in the session.
async fn simple_value(client: &Client, sql: &str) -> Result<String> {
    let value = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    Ok(client
        .simple_query(sql)
        .await?
        .iter()
        .find_map(value)
        .unwrap_or_default())
}

async fn check_version(client: &Client) -> Result<()> {
    let version = simple_value(client, "SHOW server_version").await?;
    crate::engine::check_version("PostgreSQL", &version, [12, 0])
}

/// A pooler that shares sessions would hand the agent's settings and locks to the application.
/// It gives two idle clients the same backend, or one client changing backends.
async fn check_own_session(client: &Client, other: &Client) -> Result<()> {
    let sql = "SELECT pg_backend_pid()";
    let own = simple_value(client, sql).await?;
    for _ in 0..3 {
        if simple_value(other, sql).await.is_ok_and(|pid| pid == own)
            || simple_value(client, sql).await? != own
        {
            let error = Error::new(
                Code::Unsupported,
                "a connection pooler shares its sessions between clients",
            );
            return Err(
                error.next("set [database] url to the server itself, or to a pool in session mode")
            );
        }
    }
    Ok(())
}

pub(super) fn grants(url: &DatabaseUrl, owners: &BTreeSet<String>) -> Vec<String> {
    let database = format!("CONNECT, CREATE ON DATABASE {}", SQL.quote(&url.name));
    let fixed = [
        database,
        "ALL ON SCHEMA public".to_owned(),
        "SET ON PARAMETER session_replication_role".to_owned(),
    ];
    let all = fixed
        .into_iter()
        .chain(owners.iter().map(|owner| SQL.quote(owner)));
    all.map(|what| format!("GRANT {what} TO {}", SQL.quote(&url.user)))
        .collect()
}

fn tls(url: &DatabaseUrl) -> Result<MakeRustlsConnect> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(match &url.ca_file {
        Some(path) => std::fs::read(path)
            .map(|bytes| basic_os::text::pem(&bytes))
            .map_err(rustls::pki_types::pem::Error::Io)
            .and_then(|text| CertificateDer::pem_slice_iter(&text).collect())
            .map_err(|error| {
                Error::new(
                    Code::Connection,
                    format!("cannot read {}: {error}", path.display()),
                )
            })?,
        None if url.tls => rustls_native_certs::load_native_certs().certs,
        None => Vec::new(),
    });
    #[expect(deprecated, reason = "it chooses ring, the only provider in the build")]
    let config = rustls::ClientConfig::builder().with_root_certificates(roots);
    Ok(MakeRustlsConnect::new(config.with_no_client_auth()))
}

/// Values are sent as text, which the server parses as the column's type. Only bytea is binary.
impl ToSql for Value {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Failure> {
        match self {
            Self::Null => return Ok(IsNull::Yes),
            Self::Int(_) => out.extend_from_slice(self.text().as_bytes()),
            _ => out.extend_from_slice(self.bytes()),
        }
        Ok(IsNull::No)
    }

    fn encode_format(&self, _: &Type) -> Format {
        if matches!(self, Self::Blob(_)) {
            Format::Binary
        } else {
            Format::Text
        }
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

impl FromSql<'_> for Value {
    fn from_sql(kind: &Type, raw: &[u8]) -> Result<Self, Failure> {
        Ok(match *kind {
            Type::INT2 => Self::Int(i16::from_sql(kind, raw)?.into()),
            Type::INT4 => Self::Int(i32::from_sql(kind, raw)?.into()),
            Type::INT8 => Self::Int(i64::from_sql(kind, raw)?.into()),
            Type::BYTEA => Self::blob(raw),
            Type::TEXT | Type::VARCHAR => Self::Text(raw.into()),
            _ => return Err(format!("unexpected type {kind}").into()),
        })
    }

    fn from_sql_null(_: &Type) -> Result<Self, Failure> {
        Ok(Self::Null)
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
