//! Plans the steps that give this host a web server's files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basic_agent_cluster::settings::ownership::NamedAccess;
use basic_agent_config::{Config, WebServerKind};
use basic_agent_site::front::text::Text;
use basic_os::atomic::directory_of;
use basic_os::host::names::{self, file_name};

use super::configuration::Configuration;
use super::server::{self, HTTP, HTTPS, WebServer};
use super::site::{SiteFile, SiteFiles};
use crate::apply::copies::Copies;
use crate::apply::facts::Facts;
use crate::error::{Error, Obstacles, Refusal, Result, about, refuse};
use crate::host::real::RealHost;
use crate::host::{Access, Host, Kind};
use crate::steps::{EditSite, FileEdit, Step, Task};

/// In the server's directory. It keeps the files that this host had in place of the cluster's.
const KEPT: &str = "before-basic-agent";

/// Whose files they are.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Source {
    /// This host's.
    Own,
    /// Those of the cluster that this host joins or recovers. With `lacks_code`, a deployment is yet to install the app.
    Joining { lacks_code: bool },
    /// Another member's. The cluster replicates the certificates already.
    Member,
}

/// What changes for the web server.
#[derive(Debug, Default)]
pub(crate) struct SiteSteps {
    /// These write and check its files, while it goes on serving with the previous ones.
    pub(crate) early: Vec<Step>,
    /// This makes it use them.
    pub(crate) reload: Option<Step>,
    /// How the sites have responded before, if they are compared in the end.
    pub(crate) visits: Vec<super::visits::Visit>,
    pub(crate) notes: Vec<String>,
}

struct Planner<'a> {
    host: RealHost<'static, 'static>,
    facts: Facts,
    copies: Copies,
    site: &'a SiteFiles,
    source: Source,
    /// Every host's visitors reach this server, so it needs exactly the cluster's sites.
    is_whole: bool,
    edit: EditSite,
    notes: Vec<String>,
}

/// `settings` are those that the node will have.
pub(crate) fn plan(site: &SiteFiles, source: Source, settings: &Config) -> Result<SiteSteps> {
    let server = &site.server;
    let mut planner = Planner {
        host: RealHost::default(),
        facts: Facts::default(),
        copies: Copies::default(),
        site,
        source,
        is_whole: settings.public.is_passthrough(),
        edit: checked_edit(server, source),
        notes: Vec::new(),
    };
    if !server.configuration.is_file() || !planner.host.unit(&server.unit)?.is_loaded {
        let what = format!(
            "the cluster's site is served by {}, and this host lacks {} or {}",
            server.name(),
            server.unit,
            server.configuration.display()
        );
        return Err(refuse(
            what,
            "install it as on the other hosts; its sites are copied",
        ));
    }
    let own = Configuration::read(server);
    if let Some(error) = own.read.errors.first() {
        return Err(refuse(error.clone(), "correct that"));
    }
    let has_site = own
        .sites
        .iter()
        .any(|it| basic_agent_site::configuration::leads_to_app(it, settings));
    if !planner.is_whole && has_site {
        planner.compare()?;
    } else {
        let mut obstacles = Obstacles::default();
        obstacles.extend(planner.lacks(&own, settings));
        for file in &site.files {
            obstacles.note(planner.install(file));
        }
        // A rehearsal renews nothing, and must not get the credentials for the site's DNS.
        if source != Source::Own && !settings.node.is_rehearsal() {
            obstacles.note(planner.prepare_renewals());
        }
        obstacles.check()?;
    }
    if planner.is_whole {
        planner.disable_other_sites(&own)?;
    }
    let mut steps = planner.finish(settings);
    steps.early.extend(super::acme_sh::steps(settings, source));
    Ok(steps)
}

/// An edit without files so far, after which the server checks its settings.
fn checked_edit(server: &WebServer, source: Source) -> EditSite {
    let is_caddy = server.kind == WebServerKind::Caddy;
    // Only a validation loads the files that a Caddyfile names. On the first host, the running Caddy has done that.
    let is_first = source == Source::Own && !Path::new(crate::systemd::service::CONFIG).exists();
    let check = if is_first {
        server.check_command()
    } else {
        server.validate_command()
    };
    let mut edit = EditSite::new(server.name(), check);
    edit.caddy_unit = is_caddy.then(|| server.unit.clone());
    edit
}

impl Planner<'_> {
    /// A host that has the site keeps its files, unless the cluster has passthrough.
    fn compare(&mut self) -> Result<()> {
        for file in self.site.files.iter().filter(|it| it.defines_site) {
            if self
                .read(&file.path)?
                .is_none_or(|(own, _)| own != file.text)
            {
                self.notes.push(format!(
                    "{} is missing here, or differs from the cluster's. {} needs the same sites on every host",
                    file.path.display(),
                    self.site.server.name()
                ));
            }
        }
        Ok(())
    }

    /// What the sites need, and cannot be copied.
    fn lacks(&mut self, own: &Configuration, settings: &Config) -> Vec<Refusal> {
        let mut refusals = Vec::new();
        let modules = own.modules();
        let missing = self.site.modules.difference(&modules);
        let missing = Vec::from_iter(missing.map(|it| it.trim_end_matches("_module"))).join(" ");
        if !missing.is_empty() {
            refusals.push(Refusal::new(
                format!("Apache lacks modules here that it has in the cluster: {missing}"),
                format!("install their packages, and run `a2enmod {missing}`"),
            ));
        }
        for (root, site) in self.site.roots.iter().filter(|(root, _)| !root.exists()) {
            let what = format!(
                "the site {site} serves {}, which this host lacks",
                root.display()
            );
            let is_dismissed = settings.dismiss.iter().any(|it| root.starts_with(it));
            if is_dismissed
                || !self.is_whole
                || self.source == (Source::Joining { lacks_code: true })
            {
                self.notes.push(what);
            } else {
                let next = "copy it here. If the site's visitors or editors change it, add it to the cluster's [app] directories instead";
                refusals.push(Refusal::new(what, next));
            }
        }
        refusals
    }

    fn prepare_renewals(&mut self) -> Result<()> {
        let renewal = &self.site.renewal;
        for file in &renewal.files {
            self.install(&SiteFile {
                path: file.path.clone(),
                text: file.text.clone().into(),
                access: file.access.clone(),
                defines_site: false,
            })?;
        }
        for (root, access) in &renewal.web_roots {
            // What a site serves is the operator's or a deployment's to install.
            if !self.site.roots.contains_key(root) {
                self.copies.add_directory(root, access)?;
            }
        }
        let missing = super::renewals::missing(renewal)?.join(", ");
        if missing.is_empty() {
            return Ok(());
        }
        let what = format!(
            "this host could not renew the site's certificates, because it lacks {missing}"
        );
        // A recovery and a change of the sites must not wait for that.
        if self.source == (Source::Joining { lacks_code: false }) {
            return Err(refuse(what, "install that as on the other hosts"));
        }
        self.notes.push(what);
        Ok(())
    }

    fn install(&mut self, file: &SiteFile) -> Result<()> {
        let path = &file.path;
        let own = self.read(path)?;
        let is_replicated = self.site.stores.keys().any(|it| path.starts_with(it));
        let access = match (own, self.source) {
            (None, Source::Member) if is_replicated => {
                let what = format!(
                    "{} has not been replicated to this host yet",
                    path.display()
                );
                return Err(refuse(
                    what,
                    "repeat the command when `basic-agent status` is well",
                ));
            }
            (None, _) => self.copies.place(path, &file.access)?,
            (Some((own, _)), _) if own == file.text || is_replicated => return Ok(()),
            (Some((own, access)), _) => {
                if !self.is_whole {
                    return Ok(());
                }
                if self.source != Source::Own {
                    // It may be a key that only its directory has protected.
                    self.write(&self.kept(path), own, Access::PRIVATE)?;
                }
                let is_private = file.access.mode & 0o004 == 0
                    || file.access.above.values().any(NamedAccess::is_closed);
                if is_private && self.source != Source::Own {
                    self.copies.place(path, &file.access)?
                } else {
                    access
                }
            }
        };
        self.write(path, file.text.clone(), access)
    }

    /// A site that only this host has, such as the package's welcome page, would take ports and names from the others.
    fn disable_other_sites(&mut self, own: &Configuration) -> Result<()> {
        let files = BTreeSet::from_iter(own.sites.iter().map(|it| &it.file));
        for path in files
            .into_iter()
            .filter(|it| self.site.files.iter().all(|file| file.path != **it))
        {
            let kept = self.kept(path);
            self.facts
                .find_missing(&mut self.host, directory_of(&kept))?;
            self.edit.disabled.push((path.clone(), kept));
        }
        Ok(())
    }

    fn finish(self, settings: &Config) -> SiteSteps {
        let server = &self.site.server;
        let mut steps = SiteSteps {
            notes: self.notes,
            early: self.copies.steps().collect(),
            ..SiteSteps::default()
        };
        let mut local = settings.public.web_ports.clone();
        local.retain(|port| [HTTP, HTTPS].contains(port));
        let is_open = |port: &u16| !server::listening(&[*port]).is_empty();
        let is_managed = settings.units().contains(&server.unit.as_str());
        // The operator may have edited this host's own files, and expects them to take effect as on the other hosts.
        // The set-up of passthrough changes nothing for the first host's server.
        let is_first = settings.public.is_passthrough()
            && !Path::new(crate::systemd::service::CONFIG).exists();
        let is_current = self.edit.is_empty() && (self.source != Source::Own || is_first);
        if is_current && (is_managed || local.iter().all(is_open)) {
            // A new host has the same files, but may lack a module or a directory that they name.
            if self.is_whole && matches!(self.source, Source::Joining { .. }) {
                steps.early.push(Step::EditSite(self.edit));
            }
            return steps;
        }
        let unit = server.unit.clone();
        steps.early.extend([
            Step::Task(Task::RestoreWebServer {
                unit: unit.clone(),
                public: Vec::new(),
            }),
            Step::EditSite(self.edit),
        ]);
        // The agent starts the app's own unit anew.
        let is_app = settings.process.unit.as_ref() == Some(&unit);
        steps.reload = (!is_app).then_some(Step::Task(Task::ReloadWebServer {
            unit,
            local,
            is_managed,
        }));
        steps
    }

    fn read(&mut self, path: &Path) -> Result<Option<(Text, Access)>> {
        let target = self.target(path)?;
        Ok(self
            .host
            .read(&target)?
            .map(|(bytes, access)| (Text::decode(bytes), access)))
    }

    /// A file in `sites-enabled` is usually a link, which must stay one.
    fn target(&mut self, path: &Path) -> Result<PathBuf> {
        if self.host.look(path)? == Some(Kind::Link) && path.exists() {
            return path.canonicalize().map_err(about(path));
        }
        Ok(path.to_owned())
    }

    fn write(&mut self, path: &Path, text: Text, access: Access) -> Result<()> {
        let path = self.target(path)?;
        // Two links may lead to one file.
        if self.edit.files.iter().any(|it| it.path == path) {
            return Ok(());
        }
        self.facts
            .find_missing(&mut self.host, directory_of(&path))?;
        let edit = FileEdit {
            before: self.read(&path)?,
            after: Some((text, access)),
            created: self.facts.missing(directory_of(&path)),
            path,
        };
        self.edit.files.push(edit);
        Ok(())
    }

    fn kept(&self, path: &Path) -> PathBuf {
        let directory = file_name(directory_of(path));
        self.site
            .server
            .root()
            .join(KEPT)
            .join(format!("{directory}.{}", file_name(path)))
    }
}

/// Refuses a port that the agent or the web server is to have, if another program has it.
pub(crate) fn check_ports(settings: &Config) -> Result<()> {
    let server = settings.public.server.as_ref();
    let forwarded = settings
        .forwarded_ports()
        .flat_map(|it| it.local.into_iter().chain([it.port]));
    let ports = Vec::from_iter(
        forwarded.chain(settings.public_ports()).chain(
            settings
                .public
                .is_passthrough()
                .then_some(super::rules::LISTENER_PORT),
        ),
    );
    let units = settings.units();
    let launches_commands =
        settings.process.unit.is_none() && !settings.launch.command.words().is_empty();
    let mut refusals = Vec::new();
    for (port, process) in std::collections::BTreeMap::from_iter(server::holders(&ports)) {
        let is_expected = process.name == "basic-agent"
            || server.is_some_and(|it| server::front_kind_of(&process) == Some(it.kind))
            || settings.compose.is_some() && names::CONTAINER_TOOLS.contains(&&*process.name)
            || process
                .unit()
                .is_some_and(|it| units.contains(&it.as_str()))
            || launches_commands
                && (settings.ports.iter().any(|it| it.port == port)
                    || settings.public.passthrough.contains(&port));
        if !is_expected {
            refusals.push(Refusal::new(
                format!("the site needs port {port}, which {process} has"),
                "stop and disable that program, or give it another port",
            ));
        }
    }
    if refusals.is_empty() {
        Ok(())
    } else {
        Err(Error::from_refusals(refusals))
    }
}
