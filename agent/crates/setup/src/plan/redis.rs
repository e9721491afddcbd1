//! A Redis or Valkey server on this host: its settings, its password, and its unit.
//!
//! The server overwrites its command line, so only one that a systemd unit starts can be taken over.

use std::net::SocketAddr;
use std::path::PathBuf;

use basic_agent_cluster::stores::redis::settings;
use basic_agent_config::{Config, RedisConfig, SET};
use basic_agent_mirror::inspect::service::{Server, Service};
use basic_os::host::facts::observe_secret;
use basic_os::host::files::secret_text;
use basic_os::host::redact::HIDDEN;
use basic_os::host::sockets::{self, Address};
use serde::{Deserialize, Serialize};
use toml_edit::Array;

use super::decisions::Plan;
use super::observe::Observed;
use super::{Error, Request, Result, launch, listen, refuse, stores, units};
use crate::block_on;
use crate::node::flag;

/// The value of `--set redis.url` that leaves the app's Redis alone.
pub(crate) const NO_REDIS: &str = "none";
pub(super) const PASSWORD_FILE: &str = "redis.password";
pub(super) const VERSION_MIN: u32 = 7;

/// A running server that the agent can take over.
pub(crate) struct LocalRedis {
    /// The server's address, with the login that it accepts.
    access: basic_redis::Config,
    server: Server,
    unit: String,
    command: Vec<String>,
    pub(crate) data_dir: PathBuf,
}

/// What a server says to the login that it has accepted.
#[derive(Serialize, Deserialize)]
struct Login {
    password: Option<String>,
    info: String,
    /// Why it refuses `CONFIG`.
    refusal: Option<String>,
}

/// Why a running server cannot be taken over.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("it is version {0}, and the agent needs {VERSION_MIN} or later")]
    TooOld(String),
    #[error("{0}")]
    Other(String),
}

impl From<String> for Obstacle {
    fn from(cause: String) -> Self {
        Self::Other(cause)
    }
}

impl From<&str> for Obstacle {
    fn from(cause: &str) -> Self {
        Self::Other(cause.to_owned())
    }
}

/// `init`: takes the app's server over, or notes why not. Returns whether it keeps one that is this host's alone.
pub(crate) fn decide(plan: &mut Plan, request: &Request, observed: &Observed) -> Result<bool> {
    let connections = observed.usage.connections.iter();
    let connections = connections.filter(|it| it.is_local && it.service == Service::Redis);
    let mut used = Vec::from_iter(connections.map(|it| it.address.clone()));
    let given = request.value("redis.url");
    let named = Vec::from_iter(observed.configuration.redis_urls().filter_map(parse));
    let mut why = if used.is_empty() {
        "the app's configuration names it"
    } else {
        "the app connects to it"
    };
    let is_served = |at: &Address| observed.servers.iter().any(|it| it.is_at(at));
    used.extend(named.iter().map(address).filter(is_served));
    // PHP's sessions have a URL of another scheme.
    let has_redis = |at: &Address| {
        (observed.servers.iter()).any(|it| it.service == Service::Redis && it.is_at(at))
    };
    used.extend((observed.configuration.loopback_addresses().map(Address::Ip)).filter(has_redis));
    // A page that nobody has opened yet may use the server, and `setup` protects all of the host.
    let running =
        Vec::from_iter((observed.servers.iter()).filter(|it| it.service == Service::Redis));
    if let [server] = running[..]
        && used.is_empty()
        && super::mirror::is_expected(plan, request)
    {
        let is_local = |address: &&Address| match address {
            Address::Ip(address) => address.ip().is_loopback(),
            Address::Unix(_) => true,
        };
        used.extend(server.addresses.iter().filter(is_local).cloned());
        let everywhere = server.addresses.iter().filter_map(|address| match address {
            Address::Ip(address) if address.ip().is_unspecified() => Some(address.port()),
            _ => None,
        });
        used.extend(everywhere.map(|port| Address::Ip(([127, 0, 0, 1], port).into())));
        why = "it runs on this host";
    }
    let is_used = |it: &&Server| it.service == Service::Redis && used.iter().any(|at| it.is_at(at));
    let servers = Vec::from_iter(observed.servers.iter().filter(is_used));
    let server = match (given, &servers[..]) {
        _ if used.is_empty() => return Ok(false),
        (Some(NO_REDIS), _) => return Ok(true),
        // The operator has set it up by hand.
        (Some(_), []) => return Ok(true),
        (_, [server]) => Ok(*server),
        (_, []) => Err("its process is not visible".to_owned()),
        _ => Err("the app uses several servers".to_owned()),
    };
    let found = server.map_err(Obstacle::Other).and_then(|server| {
        used.retain(|address| server.is_at(address));
        examine(request, server, &used, &named)
    });
    let found = match found {
        Ok(found) => found,
        Err(cause @ Obstacle::TooOld(_)) => {
            let what = format!("the app's Redis cannot be replicated, because {cause}");
            let next = format!(
                "upgrade it, from Redis's own packages if the system's are older. If the app can lose all of its data at any time, give --set redis.url={NO_REDIS}"
            );
            return Err(refuse(what, next));
        }
        Err(cause) => {
            plan.note(format!("the app's Redis is not taken over, because {cause}. So its data is not replicated. To replicate it, correct that before the set-up"));
            return Ok(true);
        }
    };
    found.take_over(plan, &used, why).map(|()| false)
}

/// A server whose data can become the cluster's.
pub(super) struct Examined {
    url: String,
    has_given_password: bool,
    local: LocalRedis,
}

/// The app reaches `server` at the `used` addresses. The URLs that its settings have `named` may have the password.
pub(super) fn examine(
    request: &Request,
    server: &Server,
    used: &[Address],
    named: &[RedisConfig],
) -> Result<Examined, Obstacle> {
    let given = request.value("redis.url");
    let url = given.map_or_else(|| url_of(server, used), |url| Ok(url.to_owned()))?;
    let mut access = settings(&parse(&url).ok_or("[redis] url is invalid")?, "");
    access.password_file = request.value("redis.password_file").map(PathBuf::from);
    let defaults = named.iter().filter(|it| it.url.user.is_none());
    let passwords = defaults.filter_map(|it| it.url.password.clone()).collect();
    Ok(Examined {
        url,
        has_given_password: access.password.is_some() || access.password_file.is_some(),
        local: LocalRedis::of(server, access, passwords)?,
    })
}

impl Examined {
    pub(super) fn take_over(self, plan: &mut Plan, used: &[Address], why: &str) -> Result<()> {
        plan.set("redis", "url", self.url);
        let password = self.local.access.password.clone();
        if let Some(password) = password.filter(|_| !self.has_given_password) {
            plan.keep_secret("redis", "password_file", PASSWORD_FILE, password)?;
        }
        for address in used {
            if let Address::Unix(path) = address {
                plan.set_path("redis", "socket", path)?;
            }
        }
        self.local.take_over(plan, why)
    }
}

/// `init`: if the app itself uses no Redis server, takes over the one of its other services.
pub(super) fn decide_for_services(
    plan: &mut Plan,
    request: &Request,
    services: &[Observed],
) -> Result<()> {
    for service in services {
        let is_moving =
            |it: &Server| it.service == Service::Redis && stores::moves_with_app(plan, it);
        if plan.get("redis", "url").is_some()
            || service.servers.iter().any(is_moving)
            || decide(plan, request, service)?
        {
            break;
        }
    }
    Ok(())
}

/// `join` and `init --recover`: fits the cluster's `[redis]` to this host's server.
pub(crate) fn follow(plan: &mut Plan, request: &Request, why: &str) -> Result<()> {
    let value = |key: &str| (request.value(&format!("redis.{key}"))).or(plan.get("redis", key));
    if value("url") == Some(NO_REDIS) && plan.get("redis", "url").is_some() {
        return Err(refuse(
            "the cluster replicates Redis, so every node with the app needs it",
            "leave out --set redis.url",
        ));
    }
    let Some(wanted) = value("url").and_then(parse) else {
        return Ok(());
    };
    let mut access = settings(&wanted, "");
    if let Some(path) = value("password_file").map(PathBuf::from) {
        match plan.secrets.iter().find(|(planned, _)| *planned == path) {
            Some((_, text)) => access.password = text.lines().next().map(str::to_owned),
            None => access.password_file = Some(path),
        }
    }
    let servers = Server::all(&sockets::streams());
    let at = address(&wanted);
    let is_there = |it: &&Server| it.service == Service::Redis && it.is_at(&at);
    if let Some(server) = servers.iter().find(is_there) {
        let refused = |cause: Obstacle| {
            refuse(
                format!("this host's Redis cannot be taken over, because {cause}"),
                "set it up as on the other hosts, with the same password; or stop it",
            )
        };
        let has_password = access.password.is_some() || access.password_file.is_some();
        let local = LocalRedis::of(server, access, Vec::new()).map_err(refused)?;
        if local.access.password.is_some() && !has_password {
            return Err(refused(
                "it has a password, and the cluster's has none".into(),
            ));
        }
        return local.take_over(plan, why);
    }
    access.data_dir = value("data_dir").unwrap_or_default().into();
    let command = plan
        .settings
        .get("redis")
        .and_then(|it| it.get("command")?.as_array());
    let words = command.into_iter().flatten().filter_map(|it| it.as_str());
    access.command = words.map(str::to_owned).collect();
    if request.checks && !request.has("redis.command") {
        let refused = |error: basic_database_types::Error| {
            refuse(
                format!("the cluster replicates Redis, but {error}"),
                error.next,
            )
        };
        access.examine().map_err(refused)?;
    }
    plan.found(
        "redis",
        format!("{at}, in {}", access.data_dir.display()),
        why,
    );
    plan.server_units
        .extend(units::of_server(&access.data_dir, None));
    Ok(())
}

impl LocalRedis {
    /// Tries `passwords` and the server's own, unless `access` has one.
    fn of(
        server: &Server,
        mut access: basic_redis::Config,
        passwords: Vec<String>,
    ) -> Result<Self, Obstacle> {
        let process = &server.process;
        let is_main = |unit: &String| units::property(unit, "MainPID") == process.pid.to_string();
        let unit = (launch::unit_of(process).filter(is_main))
            .ok_or("it has no systemd unit of its own")?;
        let command = command_of(&units::property(&unit, "ExecStart"))
            .filter(|words| words[0].ends_with(&process.name))
            .ok_or_else(|| {
                format!("the command of {unit} has a wrapper, variables or empty arguments")
            })?;
        let data_dir = process
            .directory()
            .ok_or("its directory is hidden from this user")?;
        let look = || Ok(log_in(access.clone(), passwords, &command));
        let redacted = |login: Login| Login {
            password: login.password.map(|_| HIDDEN.to_owned()),
            ..login
        };
        let login = observe_secret(format_args!("redis {unit}"), look, |it| it.map(redacted));
        let Login {
            password,
            info,
            refusal,
        } = login.map_err(|it| it.to_string())??;
        access.password = password;
        let field = |name: &str| {
            let value = info
                .lines()
                .find_map(|it| it.strip_prefix(name)?.strip_prefix(':'));
            value.unwrap_or_default()
        };
        let version = field("redis_version")
            .split('.')
            .next()
            .and_then(|it| it.parse().ok());
        if version < Some(VERSION_MIN) {
            return Err(Obstacle::TooOld(field("redis_version").to_owned()));
        } else if field("cluster_enabled") == "1"
            || field("role") != "master"
            || field("connected_slaves") != "0"
        {
            return Err("it is in cluster mode, or already replicates".into());
        } else if let Some(cause) = refusal {
            return Err(cause.into());
        }
        Ok(Self {
            access,
            server: server.clone(),
            unit,
            command,
            data_dir,
        })
    }

    fn take_over(self, plan: &mut Plan, why: &str) -> Result<()> {
        let host = &self.access.host;
        let port = self.access.port;
        plan.found(
            "redis",
            format!("{host}:{port}, in {}", self.data_dir.display()),
            why,
        );
        let relay = SocketAddr::new(host.parse().unwrap_or([127, 0, 0, 1].into()), port);
        listen::keep(plan, "redis", &self.server, relay);
        plan.set_path("redis", "data_dir", &self.data_dir)?;
        plan.set("redis", "command", Array::from_iter(&self.command));
        plan.server_units.extend(units::with_sockets(&self.unit));
        plan.redis = Some(self);
        Ok(())
    }

    /// Writes its data to disk, which a server without persistence does not do when it stops.
    pub(crate) fn save(&self) -> Result<()> {
        let failed = |cause| Error::Failed(format!("cannot save the data in Redis: {cause}"));
        call(&self.access, &["SAVE"]).map(drop).map_err(failed)
    }
}

fn log_in(
    mut access: basic_redis::Config,
    mut passwords: Vec<String>,
    command: &[String],
) -> Result<Login, String> {
    let mut info = call(&access, &["INFO"]);
    if access.password.is_none() && access.password_file.is_none() {
        passwords.extend(own_password(command));
        while info.is_err() && !passwords.is_empty() {
            access.password = passwords.pop();
            info = call(&access, &["INFO"]);
        }
    }
    Ok(Login {
        info: info
            .map_err(|cause| format!("{cause} (--set redis.password_file gives a password)"))?,
        refusal: call(&access, &["CONFIG", "GET", "dir"]).err(),
        password: access.password,
    })
}

fn call(access: &basic_redis::Config, words: &[&str]) -> Result<String, String> {
    let reply = block_on(access.call(words));
    (reply.map_err(|it| it.to_string())?).map_err(|it| it.message)
}

/// The address in a URL of Redis.
pub(super) fn address_in(url: &str) -> Option<Address> {
    parse(url).as_ref().map(address)
}

/// `None` unless `[redis] url` accepts it.
fn parse(url: &str) -> Option<RedisConfig> {
    let flags = [format!("redis.url={url}"), "redis.data_dir=/".to_owned()];
    let flags = flags.map(|it| flag(SET, it));
    Config::of_flags(flags.into()).ok()?.config.redis
}

fn address(redis: &RedisConfig) -> Address {
    let host = redis.url.host.parse().unwrap_or([127, 0, 0, 1].into());
    Address::Ip(SocketAddr::new(host, redis.url.port))
}

/// Where the relay must listen for an app that uses these addresses of the server.
fn url_of(server: &Server, used: &[Address]) -> Result<String, String> {
    let ip = |address: &Address| match address {
        Address::Ip(address) => Some(*address),
        _ => None,
    };
    if let Some(other) = used.iter().filter_map(ip).find(|it| !it.ip().is_loopback()) {
        return Err(format!(
            "the app reaches it at {other}, so on every node it would depend on this host"
        ));
    }
    let address = used.iter().chain(&server.addresses).find_map(ip);
    Ok(match address.ok_or("it has no TCP port")? {
        SocketAddr::V4(address) if address.ip().is_loopback() => format!("redis://{address}"),
        // The relay then listens on both loopback addresses.
        address => format!("redis://localhost:{}", address.port()),
    })
}

/// The words of a unit's `ExecStart`, without the options that the agent overrides.
fn command_of(property: &str) -> Option<Vec<String>> {
    let line = property
        .split_once("argv[]=")?
        .1
        .split_once(" ; ignore_errors")?
        .0;
    // systemd shows neither quotes nor the values of variables.
    if line.contains('$') || line.split(' ').any(str::is_empty) {
        return None;
    }
    let mut kept = Vec::new();
    let mut words = line.split(' ');
    while let Some(word) = words.next() {
        match word {
            "--supervised" | "--daemonize" => drop(words.next()),
            _ => kept.push(word.to_owned()),
        }
    }
    (!kept.is_empty()).then_some(kept)
}

/// `requirepass` among the options, or else in the configuration file.
fn own_password(command: &[String]) -> Option<String> {
    if let Some(pair) = command.windows(2).rfind(|pair| pair[0] == "--requirepass") {
        return Some(pair[1].clone());
    }
    let text = secret_text(command.get(1)?.as_ref());
    let value = text
        .lines()
        .rev()
        .find_map(|line| line.trim().strip_prefix("requirepass"))?;
    Some(value.trim().trim_matches(['"', '\'']).to_owned())
}
