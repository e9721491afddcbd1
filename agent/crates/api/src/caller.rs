//! The extractor for who sent a request, and for which tenant.

use std::net::IpAddr;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use basic_agent_api_types::access::{Role, Tenant};
use basic_agent_control::operations::Actor;

use crate::problem::Problem;
use crate::server::ClientAddress;

/// The sender of a request that the server has already authorized.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) address: IpAddr,
    tenant: Tenant,
}

impl Caller {
    /// The tenant whose data the request concerns.
    pub(crate) fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    pub(crate) fn role(&self) -> Role {
        Role::Admin
    }

    /// The identity for the audit log.
    pub(crate) fn actor<T: AsRef<str>>(
        &self,
        by: Option<T>,
        why: Option<T>,
    ) -> Result<Actor, Problem> {
        let (by, why) = (by.as_ref().map(T::as_ref), why.as_ref().map(T::as_ref));
        Actor::new(by, Some(self.address), why)
            .map_err(|error| Problem::bad_request(error.to_string()))
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let ClientAddress(address) = parts
            .extensions
            .get()
            .ok_or_else(|| Problem::bad_request("the client is unknown"))?;
        Ok(Self {
            address: address.ip().to_canonical(),
            tenant: Tenant::default(),
        })
    }
}
