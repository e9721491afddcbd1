//! Which accounts of this host are administrators, and which are the app's.

use std::collections::HashMap;
use std::net::ToSocketAddrs as _;
use std::time::{Duration, Instant};

use basic_agent_config::{Installation, Loaded};
use basic_os::account::Account;
use basic_os::program::Program;
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;

use super::socket;

/// How long a look-up is reused. A change of a group takes effect after that.
const CACHE_TIME: Duration = Duration::from_secs(2);

/// What an account may do without a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Other,
    App,
    Admin,
}

#[derive(Debug)]
pub(super) struct Accounts {
    /// A reload may add or remove a service that has an account of its own.
    loaded: watch::Receiver<Loaded>,
    /// The lock also lets only one look-up run at a time.
    known: Mutex<HashMap<u32, (Instant, Class)>>,
}

/// Whether an account is root or the agent's own, which can change the agent's files anyway.
pub(crate) fn owns_agent(user: u32) -> bool {
    user == 0 || user == rustix::process::geteuid().as_raw()
}

impl Accounts {
    pub(super) fn new(loaded: watch::Receiver<Loaded>) -> Self {
        Self {
            loaded,
            known: Mutex::default(),
        }
    }

    pub(super) async fn class_of(&self, user: u32) -> Class {
        if owns_agent(user) {
            return Class::Admin;
        }
        let mut known = self.known.lock().await;
        known.retain(|_, (at, _)| at.elapsed() < CACHE_TIME);
        if let Some((_, class)) = known.get(&user) {
            return *class;
        }
        let loaded = self.loaded.borrow().clone();
        let class = spawn_blocking(move || look_up(&loaded, user)).await;
        let class = class.unwrap_or(Class::Other);
        known.insert(user, (Instant::now(), class));
        class
    }
}

fn look_up(loaded: &Loaded, user: u32) -> Class {
    let account = Account::find(&user.to_string()).ok().flatten();
    let admins = group_id(&loaded.application().accounts.admin_group);
    let groups = account.as_ref().and_then(|it| it.groups().ok());
    if admins.is_some_and(|admins| groups.unwrap_or_default().contains(&admins)) {
        return Class::Admin;
    }
    let installed = Installation::read(&loaded.config.node.data_dir).unwrap_or_default();
    let mut names = loaded.texts_of("user");
    names.extend(installed.user.as_deref());
    let is_named = |name: &&str| {
        name.parse() == Ok(user) || account.as_ref().is_some_and(|it| it.name == *name)
    };
    if names.iter().any(is_named) || serves_app(loaded, user) || runs_unit(loaded, user) {
        Class::App
    } else {
        Class::Other
    }
}

fn group_id(name: &str) -> Option<u32> {
    let entry = Program::new("getent")
        .args(["group", "--", name])
        .run()
        .ok()?;
    entry.split(':').nth(2)?.parse().ok()
}

/// An app that the agent does not launch is known only by its address.
fn serves_app(loaded: &Loaded, user: u32) -> bool {
    let app = loaded.config.app.url.host_port();
    let addresses = app.and_then(|app| (app.host(), app.port()).to_socket_addrs().ok());
    let mut local = addresses
        .into_iter()
        .flatten()
        .filter(|it| it.ip().is_loopback());
    local.any(|address| socket::owner_of_listener(address) == Some(user))
}

fn runs_unit(loaded: &Loaded, user: u32) -> bool {
    let units = loaded.texts_of("unit");
    let services = units.iter().map(|unit| match unit.strip_suffix(".timer") {
        Some(name) => format!("{name}.service"),
        None => (*unit).to_owned(),
    });
    let mut show = Program::new("systemctl");
    show.args(["show", "--value", "--property", "UID", "--"])
        .args(services);
    !units.is_empty()
        && show
            .run()
            .is_ok_and(|users| users.lines().any(|it| it.parse() == Ok(user)))
}
