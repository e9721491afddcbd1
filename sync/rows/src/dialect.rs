//! The SQL dialects of the engines. `engine` builds their statements.

use basic_database_types::{DatabaseUrl, Scheme};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Dialect {
    Mysql,
    Postgres,
    Sqlite,
}

/// Gives a URL, which another crate defines, the dialect of its engine.
pub(crate) trait HasDialect {
    fn dialect(&self) -> Dialect;
}

impl HasDialect for DatabaseUrl {
    fn dialect(&self) -> Dialect {
        match self.scheme {
            Scheme::Mysql => Dialect::Mysql,
            Scheme::Postgres => Dialect::Postgres,
            Scheme::Sqlite => Dialect::Sqlite,
        }
    }
}
