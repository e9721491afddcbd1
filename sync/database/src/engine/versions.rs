//! The oldest servers that the topology can run. No IO.

use basic_database_types::{Code, Error};

use crate::Result;

/// PostgreSQL has had `wal_keep_size` and `max_slot_wal_keep_size` since this version.
const POSTGRES_MIN: u32 = 13;
/// MySQL's options and statements have had `replica` and `source` in their names since this version.
const MYSQL_MIN: [u32; 3] = [8, 0, 26];
/// MariaDB has had `SHOW REPLICA STATUS`, and programs whose names begin with `mariadb`, since this version.
const MARIADB_MIN: [u32; 3] = [10, 5, 2];

/// Takes a server's version as `SELECT VERSION()` returns it, or as `--version` prints it after `Ver`.
///
/// # Errors
/// If the agent cannot run that MariaDB or MySQL.
pub fn require_mysql(version: &str) -> Result<()> {
    let (product, oldest) = if version.contains("MariaDB") {
        ("MariaDB", MARIADB_MIN)
    } else {
        ("MySQL", MYSQL_MIN)
    };
    let mut parts = version.trim_start().split(|c: char| !c.is_ascii_digit());
    let mut number = || parts.next()?.parse::<u32>().ok();
    let (Some(major), Some(minor), Some(patch)) = (number(), number(), number()) else {
        let message = format!("the database server has the unknown version {version:?}");
        return Err(Error::new(Code::Unsupported, message).next("use MariaDB or MySQL"));
    };
    if [major, minor, patch] >= oldest {
        return Ok(());
    }
    let needed = oldest.map(|number| number.to_string()).join(".");
    Err(too_old(
        &format!("{product} {major}.{minor}.{patch}"),
        &needed,
    ))
}

/// Takes a text that begins with the server's major version.
///
/// # Errors
/// If the agent cannot run that PostgreSQL.
pub fn require_postgres(version: &str) -> Result<()> {
    let major = version
        .split(|c: char| !c.is_ascii_digit())
        .next()
        .unwrap_or_default();
    if major.parse().is_ok_and(|major: u32| major >= POSTGRES_MIN) {
        return Ok(());
    }
    Err(too_old(
        &format!("PostgreSQL {version}"),
        &POSTGRES_MIN.to_string(),
    ))
}

fn too_old(server: &str, needed: &str) -> Error {
    let message = format!(
        "the database server is {server}, and the topology primary needs {needed} or later"
    );
    Error::new(Code::Unsupported, message).next("upgrade the server first")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_server_is_refused_with_the_version_that_is_needed() {
        let refusal = |version| require_mysql(version).unwrap_err().message;
        assert!(
            refusal("5.7.44-log").contains("MySQL 5.7.44, and the topology primary needs 8.0.26")
        );
        assert!(refusal("8.0.25 for Linux on x86_64").contains("8.0.26"));
        assert!(refusal("10.3.39-MariaDB-0ubuntu0.20.04.2").contains("10.5.2"));
        assert!(refusal("").contains("unknown version"));
        for version in [
            "8.0.26",
            "8.0.43-0ubuntu0.22.04.1",
            "9.7.4-2",
            "10.11.6-MariaDB",
        ] {
            require_mysql(version).unwrap();
        }
    }

    #[test]
    fn postgresql_needs_version_13() {
        let refusal = require_postgres("12.22 (Ubuntu 12.22-0ubuntu0.20.04.4)").unwrap_err();
        assert!(refusal.message.contains("needs 13"));
        require_postgres("13")
            .and(require_postgres("18beta1"))
            .unwrap();
    }
}
