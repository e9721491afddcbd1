//! The interface of a database whose engine replicates by itself.

use std::collections::BTreeSet;
use std::fs::File;

use async_trait::async_trait;
use tokio::sync::watch;

use crate::{Consent, Error, Failover, Omission, Outcome, Plan, Report, Restored, Verification};

type Result<T> = std::result::Result<T, Error>;

/// Topology `primary`. Each method stands in for that of `basic_rows::Database` with the same name.
#[async_trait]
pub trait Primary: Send + Sync {
    fn report(&self) -> Report;
    fn failover(&self) -> Failover;
    fn is_ready(&self) -> bool;
    fn serving(&self) -> watch::Receiver<Option<BTreeSet<String>>>;
    fn writer_changes(&self) -> watch::Receiver<Option<String>>;
    /// Identifies the writer's database among all that were ever founded.
    fn cluster(&self) -> Option<u64>;
    async fn started(&self);
    async fn leave(&self);
    async fn stop(&self);
    async fn plan(&self) -> Result<Plan>;
    async fn change_writer(&self, node: &str, consent: Consent) -> Result<()>;
    fn may_hold_only_copy(&self, node: &str) -> bool;
    fn successors(&self) -> Vec<String>;
    fn logical_slots(&self) -> Vec<String>;
    async fn verify(&self) -> Verification;
    async fn adopt(&self, as_source: bool) -> Result<Outcome>;
    /// Appends a dump to `file`, and returns what it lacks.
    async fn backup(&self, file: &File) -> Result<Vec<Omission>>;
    async fn restore(&self, dump: File, delete_newer: bool) -> Result<Restored>;
}
