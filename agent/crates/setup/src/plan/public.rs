//! Adds the site's own addresses and its web server to a plan whose other decisions are made.
//!
//! Those decisions examine the app where it is now, so the settings change only afterwards.

use basic_agent_cluster::settings::choices::Choices;
use basic_agent_config::{Config, HttpUrl};
use basic_agent_mirror::inspect::app::App;

use super::decisions::Plan;
use super::{Origin, Request, Result, group};
use crate::configure::edits;
use crate::error::Error;
use crate::node::{NewNode, flag};
use crate::public::install::{self, Source};
use crate::public::proxy_mode::Moved;
use crate::public::site::SiteFiles;
use crate::public::{access, decide, passthrough, project};

/// With `init --public`, the site's own ports replace the default address of the app.
pub(crate) fn locate_app(request: &mut Request) -> Result<()> {
    if !request.is_public || !matches!(request.origin, Origin::App) {
        return Ok(());
    }
    let port = |url: &str| HttpUrl::parse_api(url).map_or(0, |it| it.host_port().port());
    let mut address = decide::first_address(request.value("app.url").map(port))?;
    // A Compose project is found by its published port. With flags that name the app's state, it need not be found.
    let keys = [
        "app.url",
        "app.unit",
        "app.command",
        "app.directories",
        "database.url",
    ];
    if let Some(url) = &address
        && !keys.iter().any(|key| request.has(key))
        && let Some(published) = App::container_behind(&request.client(Some(url))?.url)
    {
        address = Some(format!("http://{published}"));
    }
    request
        .flags
        .extend(address.map(|url| flag("--app-url", url)));
    Ok(())
}

/// Returns the node with its final settings.
pub(crate) fn complete(request: &Request, plan: &mut Plan, mut node: NewNode) -> Result<NewNode> {
    let mut visits = Vec::new();
    if !request.is_public || !matches!(request.origin, Origin::App) {
        node = check_access(request, plan, node)?;
    }
    let site = match (&request.origin, request.is_public) {
        (Origin::App, true) => {
            let file = edits::parse(&node.loaded.to_file())?;
            let decided = decide::decide(&node.settings, &plan.installation, file)?;
            visits = decided.visits;
            for (topic, what, why) in decided.found {
                if topic == "health" {
                    plan.forget(topic);
                }
                plan.found(topic, what, why);
            }
            decided.notes.into_iter().for_each(|it| plan.note(it));
            decided
                .units
                .iter()
                .for_each(|it| group::take_over(plan, it));
            node = NewNode::of_text(node.file, &decided.settings.to_string())?;
            decided.site.map(|it| (it, Source::Own))
        }
        (Origin::App, false) => {
            if let Some(ports) = decide::left_behind(&node.settings, &plan.listeners) {
                plan.note(format!(
                    "{ports}: visitors get errors there whenever another host is the writer. Send them to the proxy's port, or give --public to keep those ports working on every node"
                ));
            }
            None
        }
        (Origin::Cluster(choices), _) => followed(request, plan, choices, &node.settings)?,
        (Origin::Backup(recovery), _) => {
            followed(request, plan, &recovery.choices, &node.settings)?
        }
    };
    install::check_ports(&node.settings)?;
    passthrough::check_host(&node.settings)?;
    if let Some((site, source)) = site {
        plan.stores.clone_from(&site.stores);
        plan.site = install::plan(&site, source, &node.settings)?;
        std::mem::take(&mut plan.site.notes)
            .into_iter()
            .for_each(|it| plan.note(it));
    }
    plan.site.visits = visits;
    Ok(node)
}

/// Refuses a host that would admit more clients than the first one, or closes its proxy's port.
fn check_access(request: &Request, plan: &mut Plan, node: NewNode) -> Result<NewNode> {
    // A cluster without `--public` has had the proxy's port open from its beginning, and `status` reports that.
    if !matches!(request.origin, Origin::App) && !node.settings.is_public() {
        return Ok(node);
    }
    let mut notes = Vec::new();
    let listen = access::check(&node.settings, &mut notes)?;
    notes.into_iter().for_each(|note| plan.note(note));
    let Some(listen) = listen else {
        return Ok(node);
    };
    let mut file = edits::parse(&node.loaded.to_file())?;
    file["proxy"]["listen"] = toml_edit::value(listen);
    NewNode::of_text(node.file, &file.to_string())
}

/// The cluster's web server, if this host is to get its files.
fn followed(
    request: &Request,
    plan: &mut Plan,
    choices: &Choices,
    settings: &Config,
) -> Result<Option<(SiteFiles, Source)>> {
    let has_server = settings.public.server.is_some();
    if settings.public.is_passthrough() && !request.is_service {
        return Err(super::refuse(
            "the cluster has its web server's ports, which takes a change of this host's server",
            "add --service",
        ));
    } else if has_server && choices.site.is_none() && request.recovery().is_some() {
        plan.note("the backup lacks the web server's files. Give this host's server the sites, and then run `sudo basic-agent configure --public`");
    } else if has_server && choices.site.is_none() {
        return Err(super::refuse(
            "the cluster has not sent its web server's files",
            "see `basic-agent status` there, and repeat the command",
        ));
    }
    if !settings.moved_ports().is_empty() {
        project::check_override(settings)?;
    }
    let ports = Vec::from_iter(settings.public_ports().iter().map(u16::to_string));
    if !ports.is_empty() {
        plan.found(
            "port",
            ports.join(" "),
            "as in the cluster; give this host's firewall the same rules for them",
        );
    }
    // With an address of its own, this host's app may be behind anything.
    let is_wanted = has_server || request.is_service && !request.has("app.url");
    let site = choices
        .site
        .as_deref()
        .filter(|_| is_wanted)
        .map(SiteFiles::parse)
        .transpose();
    let mut site = site.map_err(|error| Error::Failed(error.to_string()))?;
    if let Some((site, recovery)) = site.as_mut().zip(request.recovery())
        && let Some(moved) = Moved::of(recovery)?
    {
        moved.convert_site(site);
    }
    let lacks_code = choices.version.is_some() || request.recovery().is_some();
    Ok(site.map(|it| (it, Source::Joining { lacks_code })))
}
