//! `setup -` and `setup --recover`: make an empty host the same server, before it becomes a node.
//!
//! `plan` compares the host with the cluster's blueprint. Each of the `pieces` is a step of the journal that is committed
//! by itself. A failure leaves the earlier ones in place, so the next attempt goes on from there.

mod pieces;
mod plan;

use std::path::Path;

use basic_agent_backup::restore::{Purpose, Recovery};
use basic_agent_cluster::settings::choices::Choices;
use basic_agent_mirror::blueprint::Blueprint;
use basic_agent_mirror::node::Client;
use basic_agent_mirror::snapshot::{Index, Retained, Store};

pub(crate) use self::pieces::Piece;
use crate::apply::{confirm, host_differences};
use crate::error::{Error, Result, refuse};
use crate::host::real::RealHost;
use crate::host::{Enablement, Host};
use crate::journal::Transaction;
use crate::reach::Contact;
use crate::steps::{MaskedUnit, Stage, Step, Task};
use crate::systemd::service::CONFIG;
use crate::{Operator, block_on, shown};

/// The services that start at boot on the cluster's host.
#[derive(Debug)]
pub struct Reproduced(Vec<String>);

/// Copies the server from a member.
pub fn from_cluster(
    choices: &Choices,
    contact: Contact,
    is_confirmed: bool,
    output: &mut dyn Operator,
) -> Result<Reproduced> {
    let transaction = begin()?;
    let store = Store::of_host();
    let client = Client {
        connector: contact.connector,
        address: contact.address,
    };
    output.remark("waiting for a snapshot of the server's code and settings");
    let blueprint = block_on(client.blueprint())?.map_err(|error| {
        refuse(
            format!("the cluster does not describe its server: {error}"),
            "correct that; or install the app here yourself, and use `basic-agent join`",
        )
    })?;
    block_on(async {
        client
            .source()
            .await?
            .fetch(&store, blueprint.indexes().into(), |_, _| {})
            .await
    })??;
    let pieces = propose(
        &blueprint,
        choices,
        "join the cluster",
        is_confirmed,
        output,
    )?;
    let fetched = block_on(async {
        let mut source = client.source().await?;
        for index in blueprint.indexes() {
            source
                .fetch_all(&store, index, |bytes, total| {
                    output.progress("copying", bytes, Some(total));
                })
                .await?;
        }
        Ok::<_, Error>(())
    });
    output.end_progress();
    fetched??;
    carry_out(transaction, pieces, output)?;
    report_complaints(output);
    Ok(Reproduced(Vec::from_iter(blueprint.enabled)))
}

/// Copies the server from a backup.
pub fn from_backup(
    recovery: &Recovery,
    is_confirmed: bool,
    output: &mut dyn Operator,
) -> Result<Reproduced> {
    const BY_HAND: &str = "install the app here yourself, and use `basic-agent init --recover`";
    if recovery.purpose == Purpose::Rehearsal && !recovery.with_secrets {
        return Err(refuse(
            "the mirror has the app's secrets, with which a rehearsal could act in production's name",
            format!("give --with-secrets; or {BY_HAND}"),
        ));
    }
    let transaction = begin()?;
    let archive = recovery
        .mirror()?
        .ok_or_else(|| refuse("the cluster had no mirror", BY_HAND))?;
    let blueprint = block_on(basic_agent_mirror::archive::fetch(
        &archive,
        &Store::of_host(),
        output,
    ))?
    .map_err(|error| Error::Other(Box::new(error)))?;
    let blueprint = blueprint.ok_or_else(|| refuse("the backup has no mirror", BY_HAND))?;
    let pieces = propose(
        &blueprint,
        &recovery.choices,
        "restore the data",
        is_confirmed,
        output,
    )?;
    carry_out(transaction, pieces, output)?;
    report_complaints(output);
    Ok(Reproduced(Vec::from_iter(blueprint.enabled)))
}

/// A complaint does not stop the set-up, because the server may have a program that it has never used.
fn report_complaints(output: &mut dyn Operator) {
    for complaint in basic_agent_mirror::validation::complaints(&|_| true) {
        output.remark(&format!(
            "warning: a program rejects its settings on this host, so correct them if the app needs it: {}",
            shown(&complaint.to_string())
        ));
    }
}

impl Reproduced {
    /// Names the services that the agent does not run. Only the operator knows whether they may run twice.
    pub fn note_idle_services(&self, output: &mut dyn Operator) -> Result<()> {
        let mut idle = Vec::new();
        for name in self
            .0
            .iter()
            .filter(|name| name.ends_with(".service") && *name != "postgresql.service")
            .filter(|name| {
                !basic_agent_mirror::system::services::MAIL_RELAYS.contains(&name.as_str())
            })
            .filter(|name| !MaskedUnit::drop_in_of(name).exists())
        {
            let unit = RealHost::default().unit(name)?;
            if unit.is_loaded && !unit.is_running && unit.enablement == Enablement::Disabled {
                idle.push(name.as_str());
            }
        }
        if !idle.is_empty() {
            output.remark(&format!("note: these services start at boot in the cluster, and not here: {}. If the app needs one, run `sudo systemctl enable --now` with it", shown(&idle.join(" "))));
        }
        Ok(())
    }
}

fn begin() -> Result<Transaction> {
    let mut transaction = Transaction::open_any(CONFIG.as_ref(), true)?;
    // A power cut has interrupted an earlier attempt.
    if transaction
        .journal
        .entries
        .last()
        .is_some_and(|entry| matches!(entry.step, Step::Task(Task::Reproduce(_))))
    {
        transaction.undo().failures.pop().map_or(Ok(()), Err)?;
    }
    transaction.require_complete()?;
    if Path::new(CONFIG).exists() {
        return Err(refuse(
            "this host is a node already",
            "`basic-agent status` shows its state. To set it up anew, run `basic-agent uninstall` first",
        ));
    }
    Ok(transaction)
}

fn propose(
    blueprint: &Blueprint,
    choices: &Choices,
    goal: &str,
    is_confirmed: bool,
    output: &mut dyn Operator,
) -> Result<Vec<Piece>> {
    let store = Store::of_host();
    let server = Index::read(&store, blueprint.trees)?;
    // The host has each file in the store and in its place.
    server.require_room(&store, 2)?;
    let facts = plan::Facts::gather(blueprint, &server.scope)?;
    let pieces = plan::decide(
        blueprint,
        &facts,
        &host_differences::dismissed(&choices.settings)?,
    )
    .map_err(Error::from_refusals)?;
    if blueprint.description.packages.is_none() {
        output.remark("warning: the cluster's host has no dpkg, so its packages are unknown; install them before you go on");
    }
    for line in describe(&server, &Retained::beside(&store, &server)?) {
        output.remark(&shown(&line).to_string());
    }
    let last = format!("{goal}, which has a plan of its own");
    confirm(
        &Vec::from_iter(pieces.iter().map(Piece::to_string).chain([last])),
        is_confirmed,
        output,
    )?;
    Ok(pieces)
}

/// What the host gets, and what it keeps.
fn describe(server: &Index, retained: &Retained) -> Vec<String> {
    let (count, bytes) = server.totals();
    let bytes = bytesize::ByteSize(bytes);
    let Some(system) = &server.scope.system else {
        let heading =
            format!("The server has {count} files of code and settings, with {bytes}, in:");
        let roots = server.roots().map(|root| format!("  {}", root.display()));
        return Vec::from_iter([heading].into_iter().chain(roots));
    };
    let listed = |names: Vec<&str>| {
        if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        }
    };
    let mut lines = vec![
        format!("Beside its packages and its data, the server has {count} files with {bytes}. The largest directories are {}.", server.largest()),
        format!("These logins of the server will work here, with their passwords, keys and rights: {}.", listed(system.user_names().collect())),
        "This host keeps its name, its kernel, its network, its disks, and the files that only it has.".to_owned(),
        format!("  Its own logins: {}", listed(retained.login_names().collect())),
        format!("  The settings of the services that it runs: {}", listed(retained.packages.iter().map(String::as_str).collect())),
    ];
    if system.uses_cron {
        lines.push("It gets the server's crontabs, and its cron will start commands only while it is the writer.".to_owned());
    }
    lines
}

fn carry_out(
    mut transaction: Transaction,
    pieces: Vec<Piece>,
    output: &mut dyn Operator,
) -> Result<()> {
    let count = pieces.len();
    for (piece, number) in pieces.into_iter().zip(1..) {
        output.remark(&format!("[{number}/{count}] {}", shown(&piece.to_string())));
        if let Err(error) = transaction.run(
            &[Step::Task(Task::Reproduce(piece)).at(Stage::Preparation)],
            None,
        ) {
            for failure in transaction.undo().failures {
                output.remark(&format!("not undone: {}", failure.with_causes()));
            }
            output.remark("the earlier steps stay, and the same command goes on from here");
            return Err(error);
        }
        transaction.journal.prune();
        transaction.commit()?;
    }
    Ok(())
}

impl From<basic_agent_mirror::Error> for Error {
    fn from(error: basic_agent_mirror::Error) -> Self {
        Self::Other(Box::new(error))
    }
}
