//! Access tokens, roles and tenants.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a token may do. Each role includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Reads documents, shared configuration and the cluster's state.
    Read,
    /// Also changes documents and shared configuration.
    Write,
    /// Also operates the cluster.
    Admin,
}

/// The name of a tenant: 1 to 24 of `a-z 0-9 - _`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Tenant(Option<Box<str>>);

impl Tenant {
    /// The name.
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or("default")
    }

    /// Whether this is the tenant of requests that name none.
    pub fn is_default(&self) -> bool {
        self.0.is_none()
    }
}

impl FromStr for Tenant {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if !(1..=24).contains(&name.len()) || !name.bytes().all(allowed) {
            return Err("a tenant name has 1 to 24 of the characters a-z, 0-9, - and _");
        }
        Ok(Self((name != "default").then(|| name.into())))
    }
}

impl TryFrom<String> for Tenant {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        name.parse()
    }
}

impl From<Tenant> for String {
    fn from(tenant: Tenant) -> Self {
        tenant.as_str().to_owned()
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
