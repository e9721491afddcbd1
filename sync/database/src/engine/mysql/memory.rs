//! Carries the rows of MEMORY tables to the next writer.
//!
//! The log has their changes, but a standby that has restarted or has been copied since lacks the earlier rows. So a
//! writer that hands over writes each such table to the log again.

use basic_database_types::{Code, Error};

use super::session::Connection;
use super::{identifier, literal};
use crate::Result;
use crate::engine::Session as _;

const TABLES: &str = "SELECT table_schema, table_name FROM information_schema.tables \
    WHERE engine = 'MEMORY' AND table_type = 'BASE TABLE'";
const PREPARE: &str = "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO', sql_quote_show_create = 1, lock_wait_timeout = 5, \
    max_heap_table_size = 1099511627776";
const NEW: &str = "basic_agent_memory_new";
const OLD: &str = "basic_agent_memory_old";

impl Connection {
    /// The server must have no clients. One table's failure does not keep the others from being copied.
    pub(super) async fn log_memory_tables(&self) -> Result<()> {
        let mut outcome = Ok(());
        for [schema, table] in self.table(TABLES).await? {
            if table != NEW && table != OLD {
                outcome = outcome.and(self.log_memory_table(&schema, &table).await);
            }
        }
        outcome
    }

    /// A filled copy takes the table's place in one step, so a failure leaves the table as it was.
    async fn log_memory_table(&self, schema: &str, table: &str) -> Result<()> {
        let (schema_text, table_text) = (literal(schema), literal(table));
        let triggers = format!(
            "SELECT trigger_name FROM information_schema.triggers \
            WHERE event_object_schema = {schema_text} AND event_object_table = {table_text}"
        );
        if !self.column(&triggers).await?.is_empty() {
            let message = format!("a copy of {schema}.{table} would lack its triggers");
            return Err(Error::new(Code::Unsupported, message));
        }
        let columns = format!(
            "SELECT column_name FROM information_schema.columns WHERE table_schema = {schema_text} \
            AND table_name = {table_text} AND COALESCE(generation_expression, '') = ''"
        );
        let columns = self.column(&columns).await?;
        let columns = Vec::from_iter(columns.iter().map(|name| identifier(name))).join(", ");
        let header = format!("CREATE TABLE {} ", identifier(table));
        let [table, new, old] =
            [table, NEW, OLD].map(|name| format!("{}.{}", identifier(schema), identifier(name)));
        self.run(PREPARE).await?;
        // `CREATE TABLE ... LIKE` would make a standby open its emptied table, which ends its replication.
        let shown = self
            .table::<2>(&format!("SHOW CREATE TABLE {table}"))
            .await?;
        let definition = shown
            .first()
            .and_then(|[_, text]| text.strip_prefix(&header));
        let unknown = || {
            Error::new(
                Code::Unsupported,
                format!("cannot read the definition of {table}"),
            )
        };
        let definition = definition.ok_or_else(unknown)?;
        let clear = format!("DROP TABLE IF EXISTS {new}, {old}");
        let copy = format!(
            "{clear}; CREATE TABLE {new} {definition};
            INSERT INTO {new} ({columns}) SELECT {columns} FROM {table};
            RENAME TABLE {table} TO {old}, {new} TO {table}"
        );
        let copied = self.change(&copy).await;
        copied.and(self.change(&clear).await)
    }
}
