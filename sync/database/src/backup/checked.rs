//! The check of a restored database, which reads all of its tables.

use basic_database_types::{Code, Error};

use crate::Result;
use crate::engine::{Engine, Session};

/// What was checked in a restored database.
#[derive(Debug, Default)]
pub struct Checked {
    /// The product, and a server's version.
    pub engine: String,
    /// The tables that were read.
    pub tables: usize,
    /// What was not restored or not checked, in words.
    pub omitted: Vec<String>,
}

/// Reads every row of the URL's database.
pub(super) async fn read_tables(engine: &dyn Engine, session: &dyn Session) -> Result<Checked> {
    let checksums = session.checksums().await?;
    // MySQL returns NULL for a table that it cannot read.
    if let Some((table, _)) = checksums.iter().find(|(_, sum)| sum.is_empty()) {
        let message = format!("the restored table {table} cannot be read");
        return Err(Error::new(Code::Invalid, message));
    }
    Ok(Checked {
        engine: engine.version().to_owned(),
        tables: checksums.len(),
        omitted: Vec::new(),
    })
}
