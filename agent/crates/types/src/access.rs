//! Access tokens, roles and tenants.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The request header that selects a tenant.
pub const TENANT_HEADER: &str = "basic-tenant";
/// Followed by `TENANT.COLLECTION`, the stored name of a collection of any tenant but the default one.
pub const TENANT_PREFIX: &str = "agent.t.";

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

/// Who the agent takes the caller to be.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessIdentity {
    /// The token's name; null without a token.
    pub name: Option<String>,
    /// Null if the caller needs a token and sent none.
    pub role: Option<Role>,
    /// The tenant that the token is restricted to.
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
}

/// Whether a node's API is closed to the accounts of its host.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AccessPolicy {
    /// Whether an ordinary account lacks full access.
    pub closed: bool,
    /// What other accounts of the host can do or read.
    pub warnings: Vec<AccessWarning>,
}

/// Something that is open to other accounts of a host.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessWarning {
    /// What is open.
    pub fact: String,
    /// How to close it.
    pub next: String,
}

/// A request to close or open the API of all nodes.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAccessPolicy {
    /// Whether the API goes by the caller's account.
    pub closed: bool,
}

/// Which nodes have followed a [`NewAccessPolicy`].
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AccessPolicyOutcome {
    /// The nodes whose API is closed.
    pub closed: Vec<String>,
    /// The nodes whose API is open.
    pub open: Vec<String>,
    /// The nodes that are down, or too old for this request.
    pub unreachable: Vec<String>,
}

/// A request for a token.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The name in the audit log: 1 to 64 letters, digits and `-_.@`.
    pub name: String,
    /// What it may do.
    pub role: Role,
    /// Restricts it to one tenant.
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
    /// Its lifetime, such as `30d`; unlimited by default.
    pub expires: Option<String>,
}

/// An access token.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessToken {
    /// The name in the audit log.
    pub name: String,
    /// What it may do.
    pub role: Role,
    /// Null for a cluster-wide token.
    #[schema(value_type = Option<String>)]
    pub tenant: Option<Tenant>,
    /// When it was created.
    pub created: String,
    /// When it expires.
    pub expires: Option<String>,
    /// The secret, returned only on creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// The tokens that have not been revoked.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessTokens {
    /// Ordered by name.
    pub items: Vec<AccessToken>,
}

/// A tenant's limits. Null means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantLimits {
    /// The number of documents.
    pub documents_max: Option<u64>,
    /// The total size of documents and shared files.
    pub bytes_max: Option<u64>,
    /// The request rate on each node.
    pub requests_per_second: Option<u64>,
    /// Open watches on each node.
    pub watches_max: Option<u64>,
}

/// A tenant's usage and limits.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TenantStatus {
    /// Its name.
    #[schema(value_type = String)]
    pub name: Tenant,
    /// The number of documents.
    pub documents: u64,
    /// The total size of documents and shared files.
    pub bytes: u64,
    /// Its limits.
    pub limits: TenantLimits,
}

/// The tenants that have documents, limits or tokens.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TenantList {
    /// Ordered by name.
    pub items: Vec<TenantStatus>,
}

/// Splits a stored collection name into its tenant and the name that the tenant uses.
/// The agents' own collections have no tenant.
pub fn split_collection(stored: &str) -> Option<(&str, &str)> {
    if !stored.starts_with(crate::RESERVED_PREFIX) {
        return Some(("default", stored));
    }
    stored.strip_prefix(TENANT_PREFIX)?.split_once('.')
}

/// The name by which a stored collection's tenant knows it.
pub fn public_name(stored: &str) -> &str {
    split_collection(stored).map_or(stored, |(_, name)| name)
}

impl Role {
    /// The name, as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}

impl FromStr for Role {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        [Self::Read, Self::Write, Self::Admin]
            .into_iter()
            .find(|role| role.as_str() == name)
            .ok_or("the roles are read, write and admin")
    }
}

impl Tenant {
    /// Whether the collection with this stored name belongs to the tenant.
    pub fn owns(&self, stored: &str) -> bool {
        split_collection(stored).is_some_and(|(owner, _)| owner == self.as_str())
    }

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
