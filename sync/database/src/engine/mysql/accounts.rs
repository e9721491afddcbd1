//! Reads the accounts with `SHOW CREATE USER` and `SHOW GRANTS`. MySQL's dump program has no option for them.
//! Also copies them between two servers of one version.

use mysql_async::Value;

use super::session::Connection;
use super::{ACCOUNT, identifier, literal};
use crate::Result;
use crate::engine::accounts::Account;

/// Every server has its own.
const BUILT_IN: [&str; 5] = [
    ACCOUNT,
    "mariadb.sys",
    "mysql.sys",
    "mysql.session",
    "mysql.infoschema",
];
/// The user, the host, whether it is a MariaDB role, and whether its password has expired by any rule.
const MARIADB: &str = "SELECT user, host, JSON_EXTRACT(priv, '$.is_role') <=> 'true', changed = 0 \
    OR (days > 0 AND changed + days * 86400 < UNIX_TIMESTAMP()) FROM (SELECT user, host, priv, \
    JSON_VALUE(priv, '$.password_last_changed') + 0 AS changed, \
    IFNULL(NULLIF(JSON_VALUE(priv, '$.password_lifetime') + 0, -1), @@default_password_lifetime) AS days \
    FROM mysql.global_priv) AS accounts ORDER BY 1, 2";
const MYSQL: &str = "SELECT user, host, 0, password_expired = 'Y' OR (days > 0 AND password_last_changed + INTERVAL days DAY < NOW()) \
    FROM (SELECT *, IFNULL(password_lifetime, @@default_password_lifetime) AS days FROM mysql.user) AS accounts ORDER BY 1, 2";

/// The grant tables, of which the first lists the accounts.
const MARIADB_TABLES: &str =
    "global_priv db tables_priv columns_priv procs_priv proxies_priv roles_mapping";
const MYSQL_TABLES: &str = "user db tables_priv columns_priv procs_priv proxies_priv global_grants \
    default_roles role_edges password_history";

impl Connection {
    /// Replaces the rows of each account of `source` in the grant tables, which take effect with the next start. Returns
    /// the names of the accounts that only this server has.
    pub(super) async fn copy_accounts_from(&self, source: &Self) -> Result<Vec<String>> {
        let tables = self.either(MARIADB_TABLES, MYSQL_TABLES);
        let list = format!(
            "SELECT user, host FROM mysql.{}",
            self.either("global_priv", "user")
        );
        let now = source.table::<2>(&list).await?;
        let mut dropped = self.table::<2>(&list).await?;
        dropped.retain(|account| !now.contains(account));
        let pair = |[user, host]: &[String; 2]| format!("({}, {})", literal(user), literal(host));
        let current = Vec::from_iter(now.iter().map(pair)).join(", ");
        for table in tables.split_whitespace() {
            let key = match table {
                "role_edges" => "to_user, to_host",
                _ => "user, host",
            };
            let sql = format!("DELETE FROM mysql.{table} WHERE ({key}) IN ({current})");
            self.run(&sql).await?;
            for row in source.rows(&format!("SELECT * FROM mysql.{table}")).await? {
                let values = Vec::from_iter(row.unwrap().iter().map(exact)).join(", ");
                let sql = format!("REPLACE INTO mysql.{table} VALUES ({values})");
                self.run(&sql).await?;
            }
        }
        let name = |[user, host]: &[String; 2]| format!("{}@{}", literal(user), literal(host));
        Ok(dropped.iter().map(name).collect())
    }

    pub(super) async fn accounts(&self) -> Result<Vec<Account>> {
        self.run(self.either("DO 0", "SET print_identified_with_as_hex = ON"))
            .await?;
        let mut accounts = Vec::new();
        for [user, host, is_role, has_expired] in self.table(self.either(MARIADB, MYSQL)).await? {
            if BUILT_IN.contains(&user.as_str()) {
                continue;
            }
            let mut account = Account::default();
            if is_role != "1" {
                account.name = format!("{}@{}", literal(&user), literal(&host));
                let sql = format!("SHOW CREATE USER {}", account.name);
                account.create = self.column(&sql).await?.join("; ");
                account.user = Some(user);
            } else if user == "PUBLIC" {
                account.name = user;
            } else {
                account.name = identifier(&user);
                account.create = format!("CREATE ROLE {}", account.name);
            }
            account.grants = self
                .column(&format!("SHOW GRANTS FOR {}", account.name))
                .await?;
            if is_role == "1" {
                // MariaDB also lists the privileges of the roles that a role has.
                let own = format!(" TO {}", account.name);
                account.grants.retain(|sql| sql.contains(&own));
            } else if has_expired == "1" {
                // Setting a password, as MariaDB's grants do, starts its lifetime again.
                account
                    .grants
                    .push(format!("ALTER USER {} PASSWORD EXPIRE", account.name));
            }
            accounts.push(account);
        }
        Ok(accounts)
    }
}

/// A value of the text protocol as a literal that no error message could quote legibly.
fn exact(value: &Value) -> String {
    let Value::Bytes(bytes) = value else {
        return "NULL".to_owned();
    };
    let digits = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    format!("CONVERT(X'{digits}' USING utf8mb4)")
}
