//! Replication of an SQL database.
