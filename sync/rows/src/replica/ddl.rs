//! Runs DDL without stalling the application, whether or not the engine can roll it back.

use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};

use super::Replica;
use crate::engine::{self, Attempt};
use crate::error::Result;

/// How long DDL yields to the application before it queues for its lock. A busy table is never free.
const DDL_YIELD_MAX: Duration = Duration::from_secs(20);

impl Replica {
    /// Like [`Replica::ddl`], but a refusal is returned and leaves the transaction usable.
    pub(super) fn try_ddl(&mut self, statements: &[String]) -> Result<Option<Error>> {
        if statements.is_empty() {
            return Ok(None);
        }
        let Attempt { begin, undo, end } = self.db.attempt();
        let all = [begin, statements.to_vec(), end].concat();
        let Err(error) = self.ddl(&all) else {
            return Ok(None);
        };
        if error.code != Code::Connection {
            self.db.batch(&undo)?;
        }
        match error.code {
            Code::Busy | Code::Connection | Code::Full | Code::ReadOnly => Err(error),
            _ => Ok(Some(error)),
        }
    }

    /// Runs DDL, with the installation credentials where no transaction ties it to this connection.
    /// MySQL has no transactional DDL, so there the open transaction commits and a new one begins.
    pub(super) fn ddl(&mut self, statements: &[String]) -> Result<()> {
        if statements.is_empty() {
            return Ok(());
        }
        // Within one transaction, PostgreSQL's fingerprint misses a second change to an object.
        (self.inspection.fingerprint, self.inspection.is_current) = (String::new(), false);
        if let Some(mode) = self.open.mode.filter(|_| self.dialect.commits_ddl()) {
            self.commit()?;
            let result = self.ddl(statements);
            return self.begin(mode).and(result);
        }
        let url = self
            .config
            .install_url
            .as_ref()
            .filter(|_| self.open.mode.is_none());
        let mut installer = url.map(engine::connect).transpose()?;
        let db = installer.as_mut().unwrap_or(&mut self.db);
        self.inspection
            .ddl_blocked
            .take_if(|blocked| blocked.end.elapsed() > DDL_YIELD_MAX);
        let since = self
            .inspection
            .ddl_blocked
            .as_ref()
            .map(|blocked| blocked.start);
        let yields = since.is_none_or(|since| since.elapsed() < DDL_YIELD_MAX);
        let result = statements.iter().try_for_each(|statement| match yields {
            true => db.batch_yielding(statement),
            false => db.batch(statement),
        });
        if result.as_ref().is_err_and(|error| error.code == Code::Busy) {
            self.inspection.ddl_blocked = Some(since.unwrap_or_else(Instant::now)..Instant::now());
        }
        result
    }
}
