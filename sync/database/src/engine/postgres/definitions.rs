//! Reads the roles from `pg_dumpall`, and the database's locale, owner, privileges and settings from `pg_dump`.

use std::collections::BTreeMap;

use super::{Postgres, identifier};
use crate::Result;
use crate::engine::STANDBY_ACCOUNT;
use crate::engine::accounts::Account;
use crate::engine::script::Definitions;

impl Postgres {
    async fn print(&self, program: &str, database: &str, options: &[&str]) -> Result<String> {
        let settings = "-c standard_conforming_strings=on -c role=none".to_owned();
        let tool = self.relay_client(program)?.args(options.iter().copied());
        let tool = tool.args(["--quote-all-identifiers", "--encoding=UTF8"]);
        let tool = tool.variable("PGDATABASE", Some(database.to_owned()));
        tool.variable("PGOPTIONS", Some(settings)).run().await
    }

    pub(super) async fn read_accounts(&self) -> Result<Vec<Account>> {
        let own = self.config.endpoint().name;
        let roles = self.print("pg_dumpall", own, &["--roles-only"]).await?;
        Ok(accounts(&roles))
    }

    pub(super) async fn read_definitions(&self) -> Result<Definitions> {
        Ok(Definitions {
            accounts: self.read_accounts().await?,
            database: self.read_statements(self.config.endpoint().name).await?,
        })
    }

    /// See [`Definitions::database`].
    pub(super) async fn read_statements(&self, database: &str) -> Result<Vec<(String, String)>> {
        let options = ["--create", "--schema-only", "--exclude-schema=*"];
        let script = self.print("pg_dump", database, &options).await?;
        Ok(about_database(&script, &identifier(database)))
    }
}

fn accounts(script: &str) -> Vec<Account> {
    let mut accounts = BTreeMap::<&str, Account>::new();
    for mut words in statements(script) {
        // The grantor may be another server's first superuser.
        words.truncate(
            words
                .iter()
                .position(|word| *word == "GRANTED")
                .unwrap_or(usize::MAX),
        );
        let name = words
            .windows(2)
            .find(|pair| matches!(pair[0], "ROLE" | "TO" | "FROM"));
        let (Some(&[_, name]), false) = (name, matches!(words[..], ["SET", ..])) else {
            continue;
        };
        let (account, sql) = (accounts.entry(name).or_default(), words.join(" ") + ";");
        name.clone_into(&mut account.name);
        match words[..] {
            ["CREATE", ..] | ["ALTER", _, _, "WITH", ..] => account.create += &sql,
            ["ALTER", ..] => account.settings.push(sql),
            _ => account.grants.push(sql),
        }
    }
    // Every cluster has its own.
    accounts.remove(identifier(STANDBY_ACCOUNT).as_str());
    accounts.into_values().collect()
}

/// The statements that give the roles of `then` the attributes and memberships that they have `now`, and create the
/// newer ones.
pub(super) fn catch_up(then: &[Account], now: &[Account]) -> Vec<String> {
    let mut roles = Vec::new();
    // A membership may name a role that comes later.
    let mut grants = Vec::new();
    for account in now {
        let name = &account.name;
        let Some(old) = then.iter().find(|it| it.name == *name) else {
            roles.push(account.create.clone());
            grants.extend(account.grants.iter().chain(&account.settings).cloned());
            continue;
        };
        let attributes = account.create.strip_prefix(&format!("CREATE ROLE {name};"));
        if let Some(attributes) = attributes.filter(|_| old.create != account.create) {
            // The dump leaves these out where they have their defaults.
            let defaults = "PASSWORD NULL VALID UNTIL 'infinity' CONNECTION LIMIT -1";
            roles.push(format!("ALTER ROLE {name} {defaults};{attributes}"));
        }
        for sql in old.grants.iter().filter(|it| !account.grants.contains(it)) {
            let granted =
                (sql.strip_prefix("GRANT ")).and_then(|it| it.rsplit_once(&format!(" TO {name}")));
            roles.extend(granted.map(|(what, _)| format!("REVOKE {what} FROM {name};")));
        }
        let added = account.grants.iter().filter(|it| !old.grants.contains(it));
        grants.extend(added.cloned());
    }
    [roles, grants].concat()
}

/// The statements that name the database, each split around that name.
fn about_database(script: &str, name: &str) -> Vec<(String, String)> {
    let split = |words: Vec<&str>| {
        let at = words
            .windows(2)
            .position(|pair| pair == ["DATABASE", name])?;
        Some((words[..=at].join(" "), words[at + 2..].join(" ")))
    };
    statements(script).into_iter().filter_map(split).collect()
}

/// The words of each statement. These programs double a quote inside quotes, and never escape it.
fn statements(script: &str) -> Vec<Vec<&str>> {
    let (mut statements, mut words, mut rest) = (Vec::new(), Vec::new(), script.trim_start());
    while !rest.is_empty() {
        let length = if rest.starts_with("--") || rest.starts_with('\\') {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with(';') {
            statements.push(std::mem::take(&mut words));
            1
        } else {
            let mut quote = None;
            let end = rest.find(|c: char| {
                match quote {
                    Some(open) if c == open => quote = None,
                    None if c == '\'' || c == '"' => quote = Some(c),
                    _ => {}
                }
                quote.is_none() && (c == ';' || c.is_whitespace())
            });
            let length = end.unwrap_or(rest.len());
            words.push(&rest[..length]);
            length
        };
        rest = rest[length..].trim_start();
    }
    statements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_stay_text() {
        let script = r#"\restrict key
            SET client_encoding = 'UTF8';
            -- User Config "it's"
            CREATE ROLE "a; TO ""b";
            ALTER ROLE "a; TO ""b" WITH LOGIN;
            ALTER ROLE "a; TO ""b" SET "x.y" TO E'it''s;
-- \\';
            GRANT "c" TO "a; TO ""b" GRANTED BY "postgres";"#;
        let name = r#""a; TO ""b""#;
        let expected = Account {
            name: name.to_owned(),
            user: None,
            create: format!("CREATE ROLE {name};ALTER ROLE {name} WITH LOGIN;"),
            grants: vec![format!("GRANT \"c\" TO {name};")],
            settings: vec![format!(
                "ALTER ROLE {name} SET \"x.y\" TO E'it''s;\n-- \\\\';"
            )],
        };
        assert_eq!(accounts(script), [expected]);
    }

    #[test]
    fn a_rollback_revives_no_password_and_no_membership() {
        let same = r#"CREATE ROLE "c"; ALTER ROLE "c" WITH LOGIN;"#;
        let then = accounts(&format!(
            r#"{same} CREATE ROLE "a"; ALTER ROLE "a" WITH LOGIN PASSWORD 'old'; GRANT "c" TO "a" WITH ADMIN OPTION;"#
        ));
        let now = accounts(&format!(
            r#"{same} CREATE ROLE "a"; ALTER ROLE "a" WITH NOLOGIN; CREATE ROLE "b"; GRANT "b" TO "a";"#
        ));
        let expected = [
            r#"ALTER ROLE "a" PASSWORD NULL VALID UNTIL 'infinity' CONNECTION LIMIT -1;ALTER ROLE "a" WITH NOLOGIN;"#,
            r#"REVOKE "c" FROM "a";"#,
            r#"CREATE ROLE "b";"#,
            r#"GRANT "b" TO "a";"#,
        ];
        assert_eq!(catch_up(&then, &now), expected);
        assert!(catch_up(&now, &now).is_empty());
    }

    #[test]
    fn only_the_databases_own_name_is_replaced() {
        let script = r#"COMMENT ON DATABASE "app" IS ' DATABASE "app" '; CREATE EXTENSION "app";"#;
        let parts = (
            "COMMENT ON DATABASE".to_owned(),
            r#"IS ' DATABASE "app" '"#.to_owned(),
        );
        assert_eq!(about_database(script, "\"app\""), [parts]);
    }
}
