//! A server's registration: address, health check and weight.
//!
//! [`Registration`] is the validated in-memory form, and [`Record`] the stable stored and replicated format.
//! Records are validated again on read, because another version may have written them. Pure.

use std::collections::BTreeMap;

use basic_membership::JoinMark;
use serde::{Deserialize, Serialize};

use basic_agent_config::{HealthPath, HostPort, ValueError, labels};

/// The default weight of a server, the same as a node's.
pub const WEIGHT_DEFAULT: u16 = 100;
/// The default health check path.
pub const HEALTH_DEFAULT: &str = "/health";

/// A server as it was registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// Where every agent reaches it.
    pub address: HostPort,
    /// The health check path.
    pub health: HealthPath,
    /// Its weight, unless an operator overrides it.
    pub weight: u16,
    /// Its labels, which follow the same rules as a node's.
    pub labels: BTreeMap<String, String>,
}

/// A registration as it is stored, in `agent.members` under `{id}/server`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    address: String,
    health: String,
    weight: u16,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    /// When it was registered at this address, by the registering agent's clock. An earlier removal
    /// does not apply to it.
    registered: JoinMark,
}

impl Record {
    /// The record of a registration.
    pub fn new(registration: &Registration, registered: JoinMark) -> Self {
        Self {
            address: registration.address.to_string(),
            health: registration.health.as_str().to_owned(),
            weight: registration.weight,
            labels: registration.labels.clone(),
            registered,
        }
    }

    /// Validates the record, and returns the registration and its time.
    ///
    /// # Errors
    /// An address, path or label is invalid.
    pub fn read(&self) -> Result<(Registration, JoinMark), ValueError> {
        let pairs: Vec<_> = self.labels.iter().collect();
        let pairs = pairs
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        let registration = Registration {
            address: self.address.parse()?,
            health: self.health.parse()?,
            weight: self.weight,
            labels: labels(pairs)?,
        };
        Ok((registration, self.registered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registration() -> Registration {
        Registration {
            address: "[::1]:8080".parse().unwrap(),
            health: "/health?deep=1".parse().unwrap(),
            weight: 7,
            labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
        }
    }

    #[test]
    fn a_registration_round_trips_through_storage() {
        let stored = serde_json::to_string(&Record::new(&registration(), JoinMark(5))).unwrap();
        assert_eq!(
            stored,
            r#"{"address":"[::1]:8080","health":"/health?deep=1","weight":7,"labels":{"zone":"a"},"registered":5}"#
        );
        let record: Record = serde_json::from_str(&stored).unwrap();
        assert_eq!(record.read(), Ok((registration(), JoinMark(5))));
    }

    #[test]
    fn a_record_with_an_invalid_value_is_refused() {
        let good = Record::new(&registration(), JoinMark(5));
        let bad_label = BTreeMap::from([("a b".to_owned(), String::new())]);
        for bad in [
            Record {
                address: "nowhere".into(),
                ..good.clone()
            },
            Record {
                health: "a b".into(),
                ..good.clone()
            },
            Record {
                labels: bad_label,
                ..good.clone()
            },
        ] {
            assert!(bad.read().is_err(), "{bad:?}");
        }
    }
}
