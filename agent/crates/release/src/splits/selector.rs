//! Names a group of servers by a label or by ids.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::SplitError;

const LENGTH_MAX: usize = 4096;

/// `version=2` or `n1,n2`; after a `!`, all other servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Selector(pub(super) String);

impl Selector {
    pub(super) fn parse(text: &str) -> Result<Self, SplitError> {
        let text = text.trim();
        let body = text.strip_prefix('!').unwrap_or(text);
        let is_name = |name: &str| !name.trim().is_empty() && !name.contains('!');
        let valid = body
            .split_once('=')
            .map_or_else(|| body.split(',').all(is_name), |(name, _)| is_name(name));
        if !valid || text.len() > LENGTH_MAX || text.contains(char::is_control) {
            return Err(SplitError::Invalid(
                "a group is a label such as version=2 or ids such as n1,n2; a leading ! selects all others",
            ));
        }
        Ok(Self(text.to_owned()))
    }

    pub(super) fn others(&self) -> Self {
        Self(
            self.0
                .strip_prefix('!')
                .map_or_else(|| format!("!{}", self.0), str::to_owned),
        )
    }

    pub(super) fn matches(&self, id: &str, labels: &BTreeMap<String, String>) -> bool {
        let negated = self.0.strip_prefix('!');
        let body = negated.unwrap_or(&self.0);
        let found = match body.split_once('=') {
            Some((name, value)) => labels
                .get(name.trim())
                .is_some_and(|label| label == value.trim()),
            None => body.split(',').any(|name| name.trim() == id),
        };
        found != negated.is_some()
    }
}
