//! The errors of this crate, which `basic_sql_types` defines.

pub use basic_sql_types::{Code, Error};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;
