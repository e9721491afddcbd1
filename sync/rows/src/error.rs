//! The errors of this crate, which `basic_database_types` defines.

use basic_database_types::Error;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;
