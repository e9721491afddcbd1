//! The tables of the shared files. The crate `release` writes them, and a backup reads them.

use super::Table;

/// The metadata of each version.
pub const VERSIONS: Table = Table::new("agent.config");

/// The content of each version.
pub const CONTENTS: Table = Table::new("agent.config.content");
