//! Finds what else belongs to the app: its workers, timers and sibling services. `crontab` has its crontab lines.
//!
//! A service that accepts connections runs where the app runs. All else runs on the writer, and so once, as on one
//! server. What is uncertain is named, and left as it is.

use std::path::Path;

use basic_agent_mirror::inspect::account::Account;
use basic_agent_mirror::inspect::app::App;
use basic_agent_mirror::inspect::crontab as crontabs;
use basic_agent_mirror::inspect::crontab::Line;
use basic_agent_mirror::inspect::marks::{Evidence, Marks, paths_in};
use basic_agent_mirror::inspect::neighbors::{self, Neighbor};
use basic_agent_mirror::inspect::units::{Catalog, Unit};
use basic_agent_mirror::inspect::unmanaged::{ADVICE_FOR_PROCESS, advice_for_unit};
use basic_database_types::DatabaseUrl;
use basic_os::host::names;
use basic_os::host::process::Process;
use basic_os::host::sockets::{self, Address};
use toml_edit::{Item, Table, value};

use super::client::Client;
use super::decisions::Plan;
use super::observe::Observed;
use super::{Request, Result, crontab, health, units};

/// Programs that a person has open in the app's directory.
const INTERACTIVE: [&str; 9] = [
    "bash", "less", "nano", "sh", "sudo", "tail", "tmux", "vim", "zsh",
];

/// What this host runs besides the app.
pub(super) struct Group {
    marks: Marks,
    units: Vec<Unit>,
    lines: Vec<Line>,
}

impl Group {
    /// Call this once the plan has the app's unit.
    pub(super) fn around(plan: &Plan, observed: &Observed, client: &Client) -> Self {
        let unit = plan.get("app", "unit");
        let mut marks = Marks::of(&observed.app, observed.account.as_ref(), &client.url, unit);
        // On a joining host, these are the cluster's.
        marks
            .programs
            .extend(plan.installation.programs.iter().cloned());
        Self::with(marks)
    }

    /// For a joining host on which the app does not run.
    pub(super) fn recorded(plan: &Plan) -> Self {
        let account = plan.installation.user.as_deref().and_then(Account::find);
        let programs = plan.installation.programs.clone();
        Self::with(Marks::recorded(
            account.as_ref(),
            programs,
            plan.get("app", "unit"),
        ))
    }

    fn with(marks: Marks) -> Self {
        let own = Process::current().and_then(|it| it.unit());
        let mut units = Catalog::default().units();
        units.retain(|it| Some(&it.service) != own.as_ref());
        Self {
            marks,
            units,
            lines: crontabs::all(),
        }
    }

    /// The processes of the app's workers. A worker always has its queue open, which the app may use only rarely.
    pub(super) fn workers(&self, request: &Request) -> Vec<Process> {
        let all = Process::all();
        let sockets = sockets::streams();
        let is_worker = |unit: &&Unit| {
            self.marks.is_user(&unit.user)
                && self.is_certain(unit)
                && !request.dismisses(&unit.name)
        };
        let running = self
            .units
            .iter()
            .filter(is_worker)
            .filter_map(|it| App::of_unit(&it.name, &all));
        let workers = running.filter(|it| it.listens_at(&sockets).is_none());
        workers.flat_map(|it| it.family).collect()
    }

    /// Whether a program that the app calls is a part of the app.
    pub(super) fn owns(&self, neighbor: &Neighbor, observed: &Observed) -> bool {
        match &neighbor.unit {
            Some(name) => (self.units.iter()).any(|it| it.name == *name && self.is_certain(it)),
            None => neighbor.app.user() == observed.app.user(),
        }
    }

    /// `init`: plans the services and jobs. Returns the programs whose files belong to the app too.
    pub(super) fn decide(
        mut self,
        plan: &mut Plan,
        request: &Request,
        observed: &Observed,
    ) -> Result<Vec<Observed>> {
        let url = request
            .value("database.url")
            .or(plan.get("database", "url"));
        let file = url
            .and_then(|it| it.strip_prefix("sqlite:"))
            .filter(|it| it.starts_with('/'));
        self.marks.databases.extend(file.map(str::to_owned));
        let mut called = observed.app.called(&observed.usage);
        called.extend(observed.configuration.local_addresses());
        called.retain(|address| !super::stores::is_kept(plan, address));
        let neighbors =
            neighbors::find(&called, &stores(plan, request, observed), &[&observed.app]);
        for neighbor in neighbors
            .iter()
            .filter(|it| !it.is_infrastructure && it.can_be_inspected())
        {
            if let Some(unit) = neighbor
                .unit
                .as_deref()
                .filter(|unit| !request.dismisses(unit))
            {
                self.marks.include(&neighbor.app, unit);
            }
        }
        plan.installation.programs.clone_from(&self.marks.programs);
        let all = Process::all();
        let sockets = sockets::streams();
        self.decide_stores(plan, request, observed, &neighbors, &all)?;
        let mut siblings = Vec::new();
        for unit in &self.units {
            let is_own = self.marks.unit.as_ref() == Some(&unit.name);
            let is_server = plan.server_units.contains(&unit.name)
                || super::stores::with_unit(plan, &unit.name).is_some();
            if is_own || request.dismisses(&unit.name) || is_server {
                continue;
            }
            let neighbor = neighbors
                .iter()
                .find(|it| it.unit.as_ref() == Some(&unit.service));
            let why = match self.weigh(unit, neighbor) {
                Some(Evidence::Certain(why)) => why,
                Some(Evidence::Possible(why)) => {
                    leave(
                        plan,
                        &unit.name,
                        &format!("it may not be the app's, though {why}"),
                    );
                    continue;
                }
                None => continue,
            };
            let stem = unit.name.rsplit_once('.').map_or("", |(stem, _)| stem);
            let name = match (self.obstacle(unit), plan.free_name("services", stem)) {
                (None, Some(name)) => name,
                (obstacle, _) => {
                    leave(
                        plan,
                        &unit.name,
                        obstacle.as_deref().unwrap_or("there are too many services"),
                    );
                    continue;
                }
            };
            let app = App::of_unit(&unit.name, &all);
            let serves = app
                .as_ref()
                .is_some_and(|it| it.listens_at(&sockets).is_some());
            let is_everywhere = (serves || self.is_started_by_app(unit))
                && plan.get("app", "run_on") == Some("all");
            let mut service = Table::from_iter([("unit", value(&unit.name))]);
            service["run_on"] = value(if is_everywhere { "all" } else { "writer" });
            if let Some(url) = neighbor.and_then(|it| health::of_service(it.called_at.as_ref()?)) {
                service["health"] = value(url);
            }
            let place = if is_everywhere {
                "all nodes"
            } else {
                "the writer"
            };
            plan.found("service", format!("{name}: {}, on {place}", unit.name), why);
            plan.table("services").insert(&name, Item::Table(service));
            take_over(plan, &unit.name);
            let is_new = |it: &App| {
                !observed
                    .app
                    .family
                    .iter()
                    .any(|known| known.pid == it.main.pid)
                    && !names::WEB_SERVERS.contains(&&*it.main.name)
                    && neighbor.is_none_or(Neighbor::can_be_inspected)
            };
            siblings.extend(app.filter(is_new));
        }
        siblings.extend(self.name_processes(plan, request, &neighbors, &observed.app));
        crontab::decide(plan, request, &self.marks, &self.lines)?;
        Ok(siblings
            .into_iter()
            .map(|it| Observed::at_once(it, &plan.scans))
            .collect())
    }

    /// A store that runs as the app's user looks like one more service, and perhaps only another service calls it.
    fn decide_stores(
        &self,
        plan: &mut Plan,
        request: &Request,
        observed: &Observed,
        neighbors: &[Neighbor],
        all: &[Process],
    ) -> Result<()> {
        let is_member = |unit: &&Unit| {
            let neighbor = (neighbors.iter()).find(|it| it.unit.as_ref() == Some(&unit.service));
            self.marks.unit.as_ref() != Some(&unit.name)
                && !request.dismisses(&unit.name)
                && !plan.server_units.contains(&unit.name)
                && super::stores::with_unit(plan, &unit.name).is_none()
                && matches!(self.weigh(unit, neighbor), Some(Evidence::Certain(_)))
                && self.obstacle(unit).is_none()
        };
        let members = self.units.iter().filter(is_member);
        let members = members.filter_map(|unit| Some((unit, App::of_unit(&unit.name, all)?)));
        let members = Vec::from_iter(members);
        if !(members.iter()).any(|(unit, app)| neighbors::may_be_store(&unit.name, app)) {
            return Ok(());
        }
        for (_, app) in members {
            let member = Observed::at_once(app, &plan.scans);
            super::stores::decide(plan, request, &[observed, &member], &|_| true)?;
        }
        Ok(())
    }

    /// `join`: takes over this host's copies of the cluster's units and crontab lines, and names the app's others.
    pub(super) fn follow(self, plan: &mut Plan, request: &Request) -> Result<()> {
        let mut known = Vec::new();
        for (name, service) in plan.named_tables("services") {
            let Some(given) = service.get("unit").and_then(Item::as_str) else {
                continue;
            };
            let unit = if given.ends_with(".timer") {
                given.to_owned()
            } else {
                units::full_name(given)
            };
            if units::exists(&unit) {
                plan.found("service", format!("{name}: {unit}"), "as in the cluster");
                take_over(plan, &unit);
            } else {
                plan.note(format!("this host lacks {unit}, so the service {name} cannot run here; install it as on the other hosts, or change [services.{name}] unit"));
            }
            known.push(unit);
        }
        for unit in self.units.iter().filter(|it| !known.contains(&it.name)) {
            if self.marks.weigh_unit(unit).is_some() && !request.dismisses(&unit.name) {
                leave(plan, &unit.name, "the cluster has no such service");
            }
        }
        crontab::follow(plan, request, &self.marks, &self.lines)
    }

    fn is_certain(&self, unit: &Unit) -> bool {
        matches!(self.marks.weigh_unit(unit), Some(Evidence::Certain(_)))
    }

    fn is_started_by_app(&self, unit: &Unit) -> bool {
        !unit.is_timer()
            && self
                .marks
                .unit
                .as_ref()
                .is_some_and(|it| unit.needed_by.contains(it))
    }

    fn weigh(&self, unit: &Unit, neighbor: Option<&Neighbor>) -> Option<Evidence> {
        match (self.marks.weigh_unit(unit), neighbor) {
            (_, Some(it)) if !it.is_infrastructure => Some(Evidence::Certain(it.why())),
            (certain @ Some(Evidence::Certain(_)), _) => certain,
            (_, Some(it)) => Some(Evidence::Possible(it.why())),
            _ if self.is_started_by_app(unit) && !unit.is_packaged && unit.is_lasting => {
                Some(Evidence::Certain("the app's unit starts it".to_owned()))
            }
            (other, None) => other,
        }
    }

    /// Why a unit of the app is better left alone.
    fn obstacle(&self, unit: &Unit) -> Option<String> {
        if !unit.is_lasting {
            return Some("it is not running, or runs only once".to_owned());
        }
        let is_foreign = |other: &&Unit| {
            other.name != unit.name
                && !other.is_packaged
                && self.marks.unit.as_ref() != Some(&other.name)
                && !self.is_certain(other)
        };
        let is_served = |other: &&Unit| {
            let home = &other.directory;
            let has_own_home =
                home.is_absolute() && !names::is_shared(home) && !names::is_system(home);
            let names_both = self.is_certain(unit)
                && has_own_home
                && paths_in(&unit.mentions).any(|it| it.starts_with(home));
            names_both || self.is_certain(unit) && unit.needed_by.contains(&other.name)
        };
        let other = self.units.iter().filter(is_foreign).find(is_served)?;
        Some(format!(
            "it also works for {}, which would lose it on a standby",
            other.name
        ))
    }

    /// Names what was started by hand. Returns the servers among that.
    fn name_processes(
        &self,
        plan: &mut Plan,
        request: &Request,
        neighbors: &[Neighbor],
        app: &App,
    ) -> Vec<App> {
        let mut servers = Vec::new();
        let mut name = |what: String, why: &str| {
            plan.note(format!("{what} was started by hand, and is not taken over, though {why}. To run it in the cluster, {ADVICE_FOR_PROCESS}"));
        };
        for neighbor in neighbors.iter().filter(|it| it.unit.is_none()) {
            let main = &neighbor.app.main;
            match &neighbor.listens_at {
                Some(address) if request.dismisses(address.to_string()) => {}
                Some(address) => {
                    name(
                        format!("the service at {address}, {main},"),
                        &neighbor.why(),
                    );
                    servers.extend(neighbor.can_be_inspected().then(|| neighbor.app.clone()));
                }
                None => name(main.to_string(), &neighbor.why()),
            }
        }
        let apps = neighbors.iter().map(|it| &it.app).chain([app]);
        let mut known = Vec::from_iter(apps.flat_map(|it| &it.family).map(|it| it.pid));
        let above = Process::current().into_iter().chain([app.main.clone()]);
        let above = Vec::from_iter(
            above
                .flat_map(|it| it.ancestors().chain([it]))
                .map(|it| it.pid),
        );
        for process in Process::all() {
            let user = process.user().unwrap_or(0).to_string();
            if known.contains(&process.parent) {
                known.push(process.pid);
            }
            let is_known = known.contains(&process.pid) || above.contains(&process.pid);
            if is_known || !self.marks.is_user(&user) || INTERACTIVE.contains(&&*process.name) {
                continue;
            }
            let directory = process.directory().unwrap_or_default();
            let command = format!("{} {}", process.arguments().join(" "), directory.display());
            // A command that cron runs at this moment is judged by its crontab line.
            if let Some(Evidence::Certain(why)) = self.marks.weigh(&user, &command)
                && !process
                    .ancestors()
                    .any(|it| matches!(&*it.name, "cron" | "crond"))
                && !self
                    .units
                    .iter()
                    .any(|it| process.unit().as_ref() == Some(&it.service) && self.is_certain(it))
            {
                name(process.to_string(), &why);
                known.push(process.pid);
            }
        }
        servers
    }
}

/// The addresses of the database server and of Redis, if the cluster replicates them.
fn stores(plan: &Plan, request: &Request, observed: &Observed) -> Vec<Address> {
    let topology = request
        .value("database.topology")
        .or(plan.get("database", "topology"));
    let url = plan
        .get("database", "url")
        .or(request.value("database.url"));
    let url = url
        .filter(|_| topology != Some("shared"))
        .and_then(|it| DatabaseUrl::parse_location(it).ok());
    let port = url
        .as_ref()
        .and_then(DatabaseUrl::endpoint)
        .map(|it| it.port);
    let database = port.map(|port| Address::Ip(([127, 0, 0, 1], port).into()));
    let redis = plan.get("redis", "data_dir").map(Path::new);
    let used = observed.servers.iter().filter(|server| {
        database.as_ref().is_some_and(|it| server.is_at(it))
            || redis.is_some() && server.process.directory().as_deref() == redis
    });
    used.flat_map(|server| server.addresses.clone()).collect()
}

/// A timer's service must not start at boot either.
pub(super) fn take_over(plan: &mut Plan, unit: &str) {
    if unit.ends_with(".timer") {
        let service = Some(units::property(unit, "Unit")).filter(|it| !it.is_empty());
        plan.service_units
            .extend([unit.to_owned()].into_iter().chain(service));
    } else {
        plan.service_units.extend(units::with_sockets(unit));
    }
}

fn leave(plan: &mut Plan, unit: &str, cause: &str) {
    let advice = advice_for_unit(unit);
    plan.note(format!(
        "{unit} is not taken over, because {cause}. To let the agent run it, {advice}"
    ));
}
