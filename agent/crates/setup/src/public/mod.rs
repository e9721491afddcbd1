//! `--public`: keeps the addresses at which clients reached the first host working on every node.
//!
//! Every program keeps its files and its ports, and the kernel diverts the visitors to the agent, which passes their
//! connections on unread. Only a container's port moves to loopback.
//!
//! What the host has is read by [`basic_agent_site`]. Here are the decisions:
//!
//! - `decide`, `passthrough`, `web`, `project`: the settings and the refusals, for `init` and for `configure`.
//! - `access`: who could reach the site before, so that nobody new can afterwards.
//! - `visits`: whether the site responds as before.
//! - `install`: the steps that put the server's files on another host.
//! - `acme_sh`, `renewals`: keep the certificates' renewals working on every writer.
//! - `former`: the settings that `uninstall` has kept, without these decisions.
//! - `proxy_mode`: converts a backup of the removed mode that moved the web server.

pub(crate) mod access;
mod acme_sh;
pub(crate) mod decide;
pub(crate) mod former;
pub(crate) mod install;
pub(crate) mod passthrough;
pub(crate) mod project;
pub(crate) mod proxy_mode;
mod renewals;
pub(crate) mod visits;
pub(crate) mod web;

use std::path::PathBuf;

use basic_agent_config::{Installation, Loaded};
use basic_agent_mirror::inspect::app::Hidden;

use crate::configure::change::Change;
use crate::configure::edits::{self, Edit};
use crate::error::{Result, about, refuse};
use crate::plan::snapshot;
use crate::{Operator, shown};
use basic_agent_site::helper;
pub(crate) use basic_agent_site::{
    configuration, files as site, firewall, listeners, openings, rules, server,
};

/// The changes with which a running cluster gets its public addresses.
pub struct Changes {
    /// Makes the cluster replicate the certificates. It is `None` if that is so already, or if there are none.
    pub certificates: Option<Change>,
    /// The other hosts need the certificates before they can check this one.
    pub addresses: Change,
}

/// `configure --public`: examines this host, and shows what it has found. `None` if there is nothing to do.
pub fn changes(loaded: &Loaded, output: &mut dyn Operator) -> Result<Option<Changes>> {
    let settings = &loaded.config;
    let data_dir = &settings.node.data_dir;
    let installation = Installation::read(data_dir).map_err(about(data_dir))?;
    let before = edits::parse(&loaded.to_own_file())?;
    let (decided, facts) =
        snapshot::take(|| decide::decide(settings, &installation, before.clone()));
    let warning = snapshot::judge(&facts, &|subject| {
        settings.dismiss.iter().any(|it| it == subject)
    })?;
    let mut decided = decided?;
    decided.notes.extend(warning);
    // A later run may be what repairs the app, so only the first one insists.
    if let Some(hidden @ (Hidden::NotRunning | Hidden::Engine(_))) = &decided.hidden
        && !settings.is_public()
    {
        return Err(refuse(
            format!("the app's ports cannot be examined, because {hidden}. Nothing was changed"),
            "repeat the command once `basic-agent status` shows that the app is healthy",
        ));
    }
    output.remark("Found:");
    for (topic, what, why) in &decided.found {
        output.remark(&format!("  {topic:<10} {}  ({})", shown(what), shown(why)));
    }
    for note in &decided.notes {
        output.remark(&format!("note: {}", shown(note)));
    }
    let all = edits::difference(&before, &decided.settings);
    if all.is_empty() && decided.site.is_none() {
        return Ok(None);
    }
    let is_directory = |it: &Edit| it.field() == "directories";
    let (directories, others): (Vec<_>, Vec<_>) = all.into_iter().partition(is_directory);
    let replaced = Vec::from_iter(directories.iter().flat_map(Edit::texts).map(PathBuf::from));
    let certificates = (!directories.is_empty()).then(|| Change::new(directories, false));
    let certificates = certificates
        .transpose()?
        .map(|it| Change { replaced, ..it });
    let addresses = Change {
        site: decided.site,
        visits: decided.visits,
        ..Change::new(others, false)?
    };
    Ok(Some(Changes {
        certificates,
        addresses,
    }))
}
