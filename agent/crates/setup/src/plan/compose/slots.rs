//! Gives each database server of a project its table in the settings, and its port on the host. No IO.

use std::collections::{BTreeMap, BTreeSet};

use basic_agent_config::FURTHER_DATABASES_MAX;

use super::{Result, refuse};
use crate::plan::databases::{free_name, table_of};

/// The port of the first server's relay on the host, where the project may publish the usual one. The others follow it.
const FIRST_PORT: u16 = 9432;

/// A service that runs a database server.
pub(super) struct Candidate<'a> {
    pub(super) service: &'a str,
    pub(super) is_postgres: bool,
    /// The database that its variables name.
    pub(super) database: Option<&'a str>,
    /// The app's container depends on it.
    pub(super) is_needed: bool,
}

/// What the flags say about the server of `[database]`.
#[derive(Default)]
pub(super) struct Preference<'a> {
    pub(super) service: Option<&'a str>,
    pub(super) is_postgres: Option<bool>,
    pub(super) database: Option<&'a str>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Slot {
    /// The `NAME` of `[databases.NAME]`. The server of `[database]` has none.
    pub(super) name: Option<String>,
    pub(super) port: u16,
}

impl Slot {
    pub(super) fn table(&self) -> String {
        self.name.as_deref().map_or("database".to_owned(), table_of)
    }
}

/// Returns the slots by service. `published` are the ports that the project has on the host.
pub(super) fn assign<'a>(
    candidates: &[Candidate<'a>],
    preference: &Preference<'_>,
    published: &BTreeSet<u16>,
) -> Result<BTreeMap<&'a str, Slot>> {
    let rank = |it: &&Candidate<'_>| {
        [
            preference.service == Some(it.service),
            preference.is_postgres == Some(it.is_postgres),
            preference.database.is_some() && preference.database == it.database,
            it.is_needed,
        ]
    };
    // Among equals, the last one is the maximum.
    let Some(first) = candidates.iter().rev().max_by_key(rank) else {
        return Ok(BTreeMap::new());
    };
    let further = Vec::from_iter(candidates.iter().filter(|it| it.service != first.service));
    let unknown = preference.service.filter(|it| *it != first.service);
    if let Some(service) = unknown.filter(|_| !further.is_empty()) {
        return Err(refuse(
            format!("the service {service} runs no database server"),
            format!("give --set database.container={}", first.service),
        ));
    } else if further.len() > FURTHER_DATABASES_MAX {
        return Err(refuse(
            format!("the project has more than {FURTHER_DATABASES_MAX} further database servers"),
            "move some databases into one server",
        ));
    }
    let own = Slot {
        name: None,
        port: FIRST_PORT,
    };
    let mut slots = BTreeMap::from([(first.service, own)]);
    let ports = (FIRST_PORT + 1..).filter(|port| !published.contains(port));
    for (candidate, port) in further.into_iter().zip(ports) {
        let taken = Vec::from_iter(slots.values().filter_map(|it| it.name.clone()));
        let name = Some(free_name(candidate.service, &taken));
        slots.insert(candidate.service, Slot { name, port });
    }
    Ok(slots)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(service: &str) -> Candidate<'_> {
        Candidate {
            service,
            is_postgres: service.starts_with("pg"),
            database: Some(service),
            is_needed: service == "shop",
        }
    }

    fn assigned(services: &[&str], preference: &Preference<'_>) -> Result<Vec<String>> {
        let candidates = Vec::from_iter(services.iter().copied().map(candidate));
        let slots = assign(&candidates, preference, &[9432, 9434].into())?;
        let line = |slot: &Slot| format!("{}:{}", slot.table(), slot.port);
        Ok(services.iter().map(|it| line(&slots[it])).collect())
    }

    #[test]
    fn a_single_server_is_the_first_whatever_the_flags_say() {
        let other = Preference {
            service: Some("other"),
            is_postgres: Some(true),
            database: Some("other"),
        };
        for preference in [Preference::default(), other] {
            assert_eq!(assigned(&["db"], &preference).unwrap(), ["database:9432"]);
            assert!(assigned(&[], &preference).unwrap().is_empty());
        }
    }

    #[test]
    fn each_further_server_has_a_name_and_a_port_of_its_own() {
        assert_eq!(
            assigned(&["pg.1", "pg1", "shop"], &Preference::default()).unwrap(),
            [
                "databases.pg1:9433",
                "databases.pg1-2:9435",
                "database:9432"
            ]
        );
    }

    #[test]
    fn the_flags_choose_the_first_server_before_the_apps_dependencies_do() {
        let services = ["blog", "pg-a", "pg-b", "shop"];
        let first = |service, is_postgres, database| {
            let preference = Preference {
                service,
                is_postgres,
                database,
            };
            let slots = assigned(&services, &preference).unwrap();
            services[slots.iter().position(|it| it == "database:9432").unwrap()]
        };
        assert_eq!(first(None, None, None), "shop");
        assert_eq!(first(None, Some(true), Some("unknown")), "pg-a");
        assert_eq!(first(None, Some(true), Some("pg-b")), "pg-b");
        assert_eq!(first(Some("blog"), Some(false), Some("shop")), "blog");
    }

    #[test]
    fn an_unknown_first_server_and_too_many_servers_are_refused() {
        let web = Preference {
            service: Some("web"),
            ..Preference::default()
        };
        assert!(assigned(&["pg", "shop"], &web).is_err());
        let names = Vec::from_iter((0..FURTHER_DATABASES_MAX + 2).map(|it| format!("db{it}")));
        let services = Vec::from_iter(names.iter().map(String::as_str));
        assert!(assigned(&services, &Preference::default()).is_err());
        assert!(assigned(&services[1..], &Preference::default()).is_ok());
    }
}
