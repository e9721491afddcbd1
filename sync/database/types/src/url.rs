//! Database URLs as people write them: with unescaped passwords, or as Go DSNs.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use crate::error::{Code, Error, Result};

/// The address and credentials of a database. Formatting never shows the password.
#[derive(Clone, PartialEq, Eq)]
pub struct DatabaseUrl {
    pub scheme: Scheme,
    pub user: String,
    pub password: Option<String>,
    password_file: Option<PathBuf>,
    /// A host name, or an absolute path for a Unix socket.
    pub host: String,
    pub port: u16,
    /// The database's name, or SQLite's file.
    pub name: String,
    pub tls: bool,
    pub ca_file: Option<PathBuf>,
}

/// The engine that a URL names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Mysql,
    Postgres,
    Sqlite,
}

impl Scheme {
    fn as_str(self) -> &'static str {
        match self {
            Self::Mysql => "mysql",
            Self::Postgres => "postgres",
            Self::Sqlite => "sqlite",
        }
    }
}

/// The parts of a server's URL.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint<'a> {
    /// PostgreSQL, rather than MySQL or MariaDB.
    pub is_postgres: bool,
    /// A host name, or the path of a Unix socket.
    pub host: &'a str,
    /// The TCP port.
    pub port: u16,
    /// The account.
    pub user: &'a str,
    /// The database.
    pub name: &'a str,
}

impl DatabaseUrl {
    /// Its parts; `None` for SQLite.
    pub fn endpoint(&self) -> Option<Endpoint<'_>> {
        (self.scheme != Scheme::Sqlite).then_some(Endpoint {
            is_postgres: self.scheme == Scheme::Postgres,
            host: &self.host,
            port: self.port,
            user: &self.user,
            name: &self.name,
        })
    }

    /// The path of a SQLite database.
    pub fn sqlite_path(&self) -> Option<&str> {
        (self.scheme == Scheme::Sqlite).then_some(&self.name)
    }

    /// Reads the password from this file at every connection.
    pub fn with_password_file(self, password_file: Option<PathBuf>) -> Self {
        Self {
            password_file,
            ..self
        }
    }

    /// The same account and database on a server at this port of 127.0.0.1.
    pub fn on_loopback(self, port: u16) -> Self {
        let host = "127.0.0.1".to_owned();
        Self { host, port, ..self }
    }

    /// The password, from its file if there is one. Never log it.
    pub fn password(&self) -> Result<Option<String>> {
        let Some(path) = &self.password_file else {
            return Ok(self.password.clone());
        };
        let text = basic_os::text::read(path).map_err(|error| {
            Error::new(
                Code::Authentication,
                format!("cannot read {}: {error}", path.display()),
            )
        })?;
        Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()))
    }

    fn new(scheme: Scheme) -> Self {
        Self {
            scheme,
            user: String::new(),
            password: None,
            password_file: None,
            host: "127.0.0.1".to_owned(),
            port: if scheme == Scheme::Postgres {
                5432
            } else {
                3306
            },
            name: String::new(),
            tls: false,
            ca_file: None,
        }
    }

    /// Parses `user:password@address/name?options`. The password ends at the last `@`.
    fn server(scheme: Scheme, text: &str, escaped: bool) -> Result<Self> {
        let unescape = |text: &str| match percent_decode_str(text).decode_utf8() {
            Ok(plain) if escaped => plain.into_owned(),
            _ => text.to_owned(),
        };
        let mut url = Self::new(scheme);
        let (credentials, rest) = text.rsplit_once('@').unwrap_or(("", text));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        url.user = unescape(user);
        url.password = (!password.is_empty()).then(|| unescape(password));
        let (location, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (address, name) = location.rsplit_once('/').unwrap_or((location, ""));
        url.name = unescape(name);
        let wrapped = address
            .strip_suffix(')')
            .and_then(|address| address.split_once('('));
        let mut host = wrapped.map_or(address, |(_, address)| address);
        if let Some((name, port)) = host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
            url.set("port", port)?;
            host = name;
        }
        url.set("host", &unescape(host.trim_matches(['[', ']'])))?;
        for (key, value) in options
            .split('&')
            .filter_map(|option| option.split_once('='))
        {
            url.set(key, &unescape(value))?;
        }
        Ok(url)
    }

    /// Parses PostgreSQL's `host=... dbname=...` form.
    fn keywords(mut text: &str) -> Result<Self> {
        let mut url = Self::new(Scheme::Postgres);
        while let Some((key, rest)) = text.split_once('=') {
            let (value, rest) = match rest.strip_prefix('\'') {
                Some(quoted) => quoted
                    .split_once('\'')
                    .ok_or_else(|| invalid("has an unclosed quote"))?,
                None => rest.split_once(' ').unwrap_or((rest, "")),
            };
            url.set(key.trim(), value)?;
            text = rest;
        }
        Ok(url)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<()> {
        match key.to_ascii_lowercase().replace(['-', '_'], "").as_str() {
            _ if value.is_empty() => {}
            "host" | "socket" => self.host = value.to_owned(),
            "port" => self.port = value.parse().map_err(|_| invalid("has an invalid port"))?,
            "user" => self.user = value.to_owned(),
            "password" => self.password = Some(value.to_owned()),
            "dbname" => self.name = value.to_owned(),
            "sslrootcert" | "sslca" => (self.tls, self.ca_file) = (true, Some(value.into())),
            "sslmode" | "ssl" | "tls" | "usessl" | "requiressl" => {
                let plain = [
                    "0",
                    "false",
                    "disable",
                    "disabled",
                    "allow",
                    "prefer",
                    "preferred",
                ];
                self.tls = !plain.contains(&value.to_ascii_lowercase().as_str());
            }
            "sslcert" | "sslkey" => {
                return Err(invalid(
                    "names a client certificate, which is not supported",
                ));
            }
            // Options of the application's driver, such as parseTime or charset.
            _ => {}
        }
        Ok(())
    }
}

impl DatabaseUrl {
    /// Parses a URL that may lack a user: it locates a database, and may not suffice to log in.
    pub fn parse_location(text: &str) -> Result<Self> {
        let text = text.trim();
        let (prefix, rest) = text.split_once(':').unwrap_or_default();
        let url = match (
            prefix.to_ascii_lowercase().as_str(),
            rest.strip_prefix("//"),
        ) {
            ("sqlite" | "sqlite3", path) => {
                let path = path.unwrap_or(rest);
                let name = path
                    .split_once('?')
                    .map_or(path, |(path, _)| path)
                    .to_owned();
                Self {
                    name,
                    ..Self::new(Scheme::Sqlite)
                }
            }
            ("mysql" | "mariadb", Some(rest)) => Self::server(Scheme::Mysql, rest, true)?,
            ("postgres" | "postgresql", Some(rest)) => Self::server(Scheme::Postgres, rest, true)?,
            (_, None) if text.contains("dbname=") => Self::keywords(text)?,
            _ if ["@tcp(", "@unix(", "@/"]
                .iter()
                .any(|mark| text.contains(mark)) =>
            {
                Self::server(Scheme::Mysql, text, false)?
            }
            _ => {
                return Err(invalid(
                    "does not start with mysql://, postgres:// or sqlite:",
                ));
            }
        };
        if url.name.is_empty() || url.name.ends_with(":memory:") {
            return Err(invalid("names no database"));
        }
        Ok(url)
    }
}

impl FromStr for DatabaseUrl {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let url = Self::parse_location(text)?;
        if url.user.is_empty() && url.scheme != Scheme::Sqlite {
            return Err(invalid("names no user"));
        }
        Ok(url)
    }
}

fn invalid(cause: &str) -> Error {
    Error::new(Code::Invalid, format!("the database URL {cause}"))
        .next("write mysql://USER@HOST:PORT/NAME, postgres://USER@HOST:PORT/NAME or sqlite:PATH")
}

impl fmt::Display for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            user,
            host,
            port,
            name,
            ..
        } = self;
        match self.scheme {
            Scheme::Sqlite => write!(f, "sqlite:{name}"),
            scheme => write!(f, "{}://{user}@{host}:{port}/{name}", scheme.as_str()),
        }
    }
}

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
