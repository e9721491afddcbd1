//! The further database servers of this host that the app or its services use. Each becomes a `[databases.NAME]`.
//!
//! Left alone, each host would have such a server of its own, and the rows would scatter.

use basic_agent_config::FURTHER_DATABASES_MAX;
use basic_agent_mirror::inspect::service::Server;
use basic_database_types::DatabaseUrl;
use basic_os::host::sockets::{self, Address};
use toml_edit::Item;

use super::database::{self, Used};
use super::decisions::Plan;
use super::observe::Observed;
use super::server::LocalServer;
use super::{Error, Request, Result, refuse, units};

pub(super) const FAMILY: &str = "databases";
const NAME_CHARS_MAX: usize = 32;

/// `init`: plans the servers that any of the `programs` uses, besides that of `[database]`.
pub(super) fn decide(plan: &mut Plan, request: &Request, programs: &[&Observed]) {
    // The further servers follow the first one's writer.
    let Some(first) = plan
        .get("database", "data_dir")
        .map(std::path::PathBuf::from)
    else {
        return;
    };
    let mut known = vec![first];
    for program in programs {
        for used in database::local_servers(program) {
            let data_dir = used
                .server
                .as_ref()
                .and_then(|server| server.process.directory());
            if data_dir.as_ref().is_some_and(|own| known.contains(own)) {
                continue;
            }
            known.extend(data_dir);
            let address = used.address.to_string();
            if !request.dismisses(&address) {
                plan.attempt(|plan| {
                    take_over_or_keep(plan, request, &used, program)
                        .map_err(|error| with_way_out(error, &address))
                });
            }
        }
    }
}

/// A server that cannot be replicated stays on this host, if its address can be forwarded.
fn take_over_or_keep(
    plan: &mut Plan,
    request: &Request,
    used: &Used,
    program: &Observed,
) -> Result<()> {
    let outcome = plan.tentatively(|plan| take_over(plan, request, used, program));
    match (&outcome, &used.server, &used.address) {
        (Err(Error::Refused { what, .. }), Some(server), Address::Ip(address))
            if address.ip().is_loopback() =>
        {
            let why = format!("it cannot be replicated until this is corrected: {what}");
            super::stores::keep_server(plan, request, server, &used.address, &why)
        }
        _ => outcome,
    }
}

fn take_over(plan: &mut Plan, request: &Request, used: &Used, program: &Observed) -> Result<()> {
    let mut server = LocalServer::of(used)?;
    let database = server.any_database_of(Some(&program.configuration))?;
    let taken = Vec::from_iter(plan.named_tables(FAMILY).into_iter().map(|(name, _)| name));
    if taken.len() >= FURTHER_DATABASES_MAX {
        return Err(refuse(
            format!("the app has more than {FURTHER_DATABASES_MAX} further database servers"),
            "move some databases into one server",
        ));
    }
    let name = free_name(&database, &taken);
    plan.found(
        "database",
        format!(
            "{database} on {} at {}, as [databases.{name}]",
            used.service, used.address
        ),
        format!("{} uses it", program.app.main),
    );
    server.set_table(table_of(&name));
    database::run_by_agent(plan, request, &mut server, used, Some(program))?;
    server.plan_account(plan, &database)
}

/// A refusal's usual advice is about the first server.
fn with_way_out(error: Error, address: &str) -> Error {
    let Error::Refused { what, .. } = &error else {
        return error;
    };
    refuse(
        format!(
            "the app also uses the database server at {address}, which cannot be replicated: {what}"
        ),
        format!(
            "correct that. Or point the app on all hosts to one server elsewhere. If the app can lose all of its data at any time, give --set app.dismiss={address}"
        ),
    )
}

/// `join` and `init --recover`: fits the cluster's further servers to this host.
pub(super) fn follow(plan: &mut Plan, request: &Request, why: &'static str) -> Result<()> {
    for (name, settings) in plan.named_tables(FAMILY) {
        let table = table_of(&name);
        let text = |key| settings.get(key).and_then(Item::as_str);
        let url = text("url").and_then(|url| DatabaseUrl::parse_location(url).ok());
        let Some(endpoint) = url.as_ref().and_then(DatabaseUrl::endpoint) else {
            continue;
        };
        // A relay keeps the addresses of this host's own server, and a recovered node has the only copy.
        plan.table(&table).remove("listen");
        plan.set(&table, "auto_adopt", request.recovery().is_none());
        let used = Used::of(endpoint, &Server::all(&sockets::streams()), why);
        plan.found(
            "database",
            format!(
                "{} on {} at {}, as [databases.{name}]",
                endpoint.name, used.service, used.address
            ),
            why,
        );
        if used.server.is_none() {
            let data_dir = text("data_dir").unwrap_or_default();
            plan.server_units
                .extend(units::of_server(data_dir.as_ref(), None));
            continue;
        }
        // The account comes with the copy, or with the server that a recovery creates.
        let mut server = LocalServer::of(&used)?;
        plan.table(&table).remove("socket");
        server.set_table(table);
        server.take_over(plan)?;
    }
    Ok(())
}

/// The ports of the further servers that the plan has.
pub(super) fn ports(plan: &Plan) -> Vec<u16> {
    let port = |(_, table): (String, toml_edit::Table)| {
        let url = DatabaseUrl::parse_location(table.get("url")?.as_str()?).ok()?;
        Some(url.endpoint()?.port)
    };
    plan.named_tables(FAMILY)
        .into_iter()
        .filter_map(port)
        .collect()
}

/// The data directories of the further servers that the plan has.
pub(super) fn data_dirs(plan: &Plan) -> Vec<String> {
    let data_dir =
        |(_, table): (String, toml_edit::Table)| Some(table.get("data_dir")?.as_str()?.to_owned());
    plan.named_tables(FAMILY)
        .into_iter()
        .filter_map(data_dir)
        .collect()
}

pub(super) fn table_of(name: &str) -> String {
    format!("{FAMILY}.{name}")
}

/// A table's name for a server with this database.
pub(super) fn free_name(database: &str, taken: &[String]) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let stem = String::from_iter(database.chars().filter(is_plain).take(NAME_CHARS_MAX));
    // A name is an argument of commands, so it must not look like a flag.
    let stem = match stem.trim_start_matches('-') {
        "" => "server",
        stem => stem,
    };
    let numbered = (2..).map(|number| format!("{stem}-{number}"));
    let mut names = [stem.to_owned()].into_iter().chain(numbered);
    names.find(|name| !taken.contains(name)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_database_gives_a_valid_and_free_name() {
        let taken = ["scores".to_owned()];
        let names =
            ["ai_vectors", "scores", "简历", "--x.y"].map(|database| free_name(database, &taken));
        assert_eq!(names, ["ai_vectors", "scores-2", "server", "xy"]);
    }
}
