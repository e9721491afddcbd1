//! The extractor for who sent a request, and the collections that they can see.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use basic_agent_cluster::access::{Account, Reservation, Token};
use basic_agent_cluster::operations::Actor;
use basic_agent_cluster::records::{System, is_private};
use basic_agent_types::RESERVED_PREFIX;
use basic_agent_types::access::{Role, TENANT_PREFIX, Tenant};
use basic_os::account::Names;
use basic_sync::model::{Collection, Key};
use basic_sync::protocol::Operation;

use crate::access::Client;
use crate::access::accounts::owns_agent;
use crate::problem::Problem;

/// The sender of a request that `access` has already authorized.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) client: Client,
    /// Whether it is on this host, as far as the access rules go.
    pub(crate) is_local: bool,
    pub(crate) token: Option<Arc<Token>>,
    /// `None` if the caller sent no token, and has no full access without one.
    pub(crate) role: Option<Role>,
    pub(crate) tenant: Tenant,
    /// The tenant's account, on routes that belong to a tenant.
    pub(crate) account: Option<Arc<Account>>,
}

impl Caller {
    /// The tenant whose data the request concerns.
    pub(crate) fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// The role. `Admin` always means cluster-wide: a tenant's admin token counts as `Write`.
    pub(crate) fn role(&self) -> Role {
        let highest = if self.is_cluster_wide() {
            Role::Admin
        } else {
            Role::Write
        };
        self.role.unwrap_or(Role::Read).min(highest)
    }

    /// The identity for the audit log. A token's name overrides `by`, and so does an account that cannot act as another.
    pub(crate) fn actor<T: AsRef<str>>(
        &self,
        by: Option<T>,
        why: Option<T>,
    ) -> Result<Actor, Problem> {
        let name = self.token.as_ref().map(|token| token.name.as_str());
        let (by, why) = (by.as_ref().map(T::as_ref), why.as_ref().map(T::as_ref));
        let is_claim_enough = |user: &u32| by.is_some() && owns_agent(*user);
        let user = self
            .client
            .user
            .filter(|user| name.is_none() && !is_claim_enough(user));
        let account = user.map(|user| {
            let name = Names::users().name(user).map(str::to_owned);
            name.unwrap_or_else(|| format!("uid {user}"))
        });
        Actor::new(
            name.or(account.as_deref()).or(by),
            Some(self.client.address),
            why,
        )
        .map_err(|error| Problem::bad_request(error.to_string()))
    }

    /// Guards the operations that `--insecure` does not open to other hosts.
    pub(crate) fn require_verified_admin(&self, action: &str) -> Result<(), Problem> {
        match self.token {
            Some(_) if self.role() == Role::Admin => Ok(()),
            None if self.is_local => Ok(()),
            _ => Err(Problem::new(
                StatusCode::FORBIDDEN,
                format!("{action} needs an admin token or a loopback client"),
            )
            .with_next("pass a token, or run the command on the agent's host, against 127.0.0.1")),
        }
    }

    /// The stored collection that the caller means by `name`.
    pub(crate) fn collection(&self, name: &str) -> Result<Collection, Problem> {
        let plain =
            Collection::new(name).map_err(|error| Problem::bad_request(error.to_string()))?;
        if name.starts_with(RESERVED_PREFIX) && !self.sees_system(name) {
            let detail =
                format!("the collection {name} is reserved for the agents and cannot be read");
            let problem =
                Problem::new(StatusCode::FORBIDDEN, detail).with_code("reserved-collection");
            return Err(match System::named(name) {
                Some(System::Keys) => problem.with_next("`basic-agent keys list` lists the keys"),
                _ => problem,
            });
        }
        if self.tenant.is_default() {
            return Ok(plain);
        }
        Collection::new(&format!("{TENANT_PREFIX}{}.{name}", self.tenant)).map_err(|_| {
            Problem::bad_request(
                "the names of a tenant and its collection may have 55 characters together",
            )
        })
    }

    /// The stored key of one of the caller's documents.
    pub(crate) fn key(&self, collection: &str, name: &str) -> Result<Key, Problem> {
        Key::new(self.collection(collection)?, name)
            .map_err(|error| Problem::bad_request(error.to_string()))
    }

    /// Checks a write against the tenant's quota. Hold the result until the write is done.
    pub(crate) async fn reserve(
        &self,
        operations: &[Operation],
    ) -> Result<Option<Reservation>, Problem> {
        match &self.account {
            Some(account) => Ok(account.admit_write(operations).await?),
            None => Ok(None),
        }
    }

    /// Checks a new version of a shared file against the tenant's quota.
    pub(crate) async fn admit_file(&self, bytes: usize) -> Result<(), Problem> {
        match &self.account {
            Some(account) => Ok(account.admit_file(bytes).await?),
            None => Ok(()),
        }
    }

    /// Whether the caller may read a stored collection.
    pub(crate) fn sees(&self, stored: &Collection) -> bool {
        self.tenant.owns(stored.as_str()) || self.sees_system(stored.as_str())
    }

    fn sees_system(&self, name: &str) -> bool {
        self.role.is_some()
            && self.tenant.is_default()
            && self.is_cluster_wide()
            && !is_private(name)
    }

    fn is_cluster_wide(&self) -> bool {
        self.token
            .as_ref()
            .is_none_or(|token| token.tenant.is_none())
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Ok(parts
            .extensions
            .get()
            .cloned()
            .expect("set for every request"))
    }
}
