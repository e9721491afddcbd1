//! Locality preference: which nearby endpoints are tried first.

use std::fmt;
use std::str::FromStr;

use crate::endpoint::Endpoint;

/// The endpoints that get all requests while available and not overloaded. Excess load spills over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Preference {
    /// No preference: all endpoints are used.
    #[default]
    None,
    /// The endpoint on this host.
    Local,
    /// The endpoints in this proxy's zone, including the one on this host.
    Zone,
}

impl Preference {
    /// Every preference, for messages and completions.
    pub const ALL: &'static [Preference] = &[Preference::None, Preference::Local, Preference::Zone];

    /// Its name in configuration.
    pub fn name(self) -> &'static str {
        match self {
            Preference::None => "none",
            Preference::Local => "local",
            Preference::Zone => "zone",
        }
    }

    /// Whether this endpoint is preferred.
    pub(crate) fn is_for(self, endpoint: &Endpoint) -> bool {
        match self {
            Preference::None => false,
            Preference::Local => endpoint.local,
            Preference::Zone => endpoint.local || endpoint.near,
        }
    }
}

impl fmt::Display for Preference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// No preference has this name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown preference {0:?}; expected one of: none, local, zone")]
pub struct UnknownPreference(String);

impl FromStr for Preference {
    type Err = UnknownPreference;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let found = Preference::ALL
            .iter()
            .find(|known| known.name().eq_ignore_ascii_case(name));
        found
            .copied()
            .ok_or_else(|| UnknownPreference(name.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preference_is_found_by_the_name_it_prints_and_no_other() {
        for preference in Preference::ALL {
            assert_eq!(preference.to_string().parse(), Ok(*preference));
        }
        let error = "rack".parse::<Preference>().unwrap_err().to_string();
        assert!(
            error.contains("\"rack\"") && error.contains("zone"),
            "{error}"
        );
    }
}
