//! Which accounts of this host are administrators, and which are the app's.

use std::collections::HashMap;
use std::fs;
use std::net::ToSocketAddrs as _;
use std::time::{Duration, Instant};

use basic_agent_config::{Installation, Loaded};
use basic_os::account::{Account, Names};
use basic_os::program::Program;
use basic_os::unit::{SAFETY_POLL, systemctl};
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
    known: Mutex<HashMap<u32, Known>>,
}

#[derive(Debug)]
struct Known {
    at: Instant,
    class: Class,
    identity: Option<Identity>,
}

/// What the user database says of an account. Finding it starts three programs, so that of a local
/// account is reused until the database's files change.
#[derive(Debug)]
struct Identity {
    at: Instant,
    name: String,
    is_admin: bool,
    /// `None` if the result must not be reused.
    sources: Option<Sources>,
}

/// The administrators' group, `/etc/passwd` and `/etc/group`.
type Sources = (String, Vec<u8>, Vec<u8>);

impl Identity {
    fn find(user: u32, admin_group: &str, earlier: Option<Self>) -> Option<Self> {
        let sources = local_sources(user, admin_group);
        let holds = |it: &Self| it.sources == sources && it.at.elapsed() < SAFETY_POLL;
        if sources.is_some() && earlier.as_ref().is_some_and(holds) {
            return earlier;
        }
        let account = Account::find(&user.to_string()).ok().flatten()?;
        let membership = group_id(admin_group).zip(account.groups().ok());
        let is_admin = membership.map(|(admins, groups)| groups.contains(&admins));
        Some(Self {
            at: Instant::now(),
            name: account.name,
            is_admin: is_admin == Some(true),
            // A directory service may have granted the membership, and takes it back without a sign.
            sources: sources.filter(|_| is_admin == Some(false)),
        })
    }
}

/// `None` unless both the account and the group are local ones.
fn local_sources(user: u32, admin_group: &str) -> Option<Sources> {
    Names::users().name(user)?;
    Names::groups().id(admin_group)?;
    let users = fs::read("/etc/passwd").ok()?;
    let groups = fs::read("/etc/group").ok()?;
    Some((admin_group.to_owned(), users, groups))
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
        known.retain(|_, it| it.at.elapsed() < SAFETY_POLL);
        if let Some(it) = known.get(&user).filter(|it| it.at.elapsed() < CACHE_TIME) {
            return it.class;
        }
        let earlier = known.remove(&user).and_then(|it| it.identity);
        let loaded = self.loaded.borrow().clone();
        let found = spawn_blocking(move || {
            let identity = Identity::find(user, &loaded.config.access.admin_group, earlier);
            (classify(&loaded, user, identity.as_ref()), identity)
        });
        let (class, identity) = found.await.unwrap_or((Class::Other, None));
        let at = Instant::now();
        known.insert(
            user,
            Known {
                at,
                class,
                identity,
            },
        );
        class
    }
}

fn classify(loaded: &Loaded, user: u32, identity: Option<&Identity>) -> Class {
    if identity.is_some_and(|it| it.is_admin) {
        return Class::Admin;
    }
    let installed = Installation::read(&loaded.config.node.data_dir).unwrap_or_default();
    let mut names = loaded.texts_of("user");
    names.extend(installed.user.as_deref());
    let is_named =
        |name: &&str| name.parse() == Ok(user) || identity.is_some_and(|it| it.name == *name);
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
    let mut show = systemctl(&["show", "--value", "--property", "UID", "--"]);
    show.args(services);
    !units.is_empty()
        && show
            .run()
            .is_ok_and(|users| users.lines().any(|it| it.parse() == Ok(user)))
}
