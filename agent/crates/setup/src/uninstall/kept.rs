//! The settings that `uninstall` keeps on the writer, and that `init --detect --service` takes up again.
//!
//! That is how a database server gets its major upgrade. So the servers are inspected anew, and all else stays.

use std::path::Path;

use basic_agent_config::{FlagValue, SET};
use basic_sync::storage::RedbStorage;
use toml_edit::DocumentMut;

use super::KEPT_SETTINGS;
use crate::configure::edits::{self, Edit};
use crate::error::{Result, about, refuse};
use crate::node::flag;
use crate::plan::{Origin, Plan, Request};
use crate::systemd::{host_file, service};

/// The keys of `[database]` and `[redis]` that describe the server as it was.
const SERVER_KEYS: [&str; 9] = [
    "url",
    "password_file",
    "data_dir",
    "command",
    "container",
    "socket",
    "peer_authentication",
    "listen",
    "auto_adopt",
];
/// The inspection depends on these.
const GUIDING_KEYS: [(&str, &str, &str); 4] = [
    ("app", "url", "--app-url"),
    ("app", "run_on", "--run-on"),
    ("database", "topology", "--topology"),
    ("peer", "advertise", "--advertise"),
];

const DISMISS: &str = "app.dismiss=";
const KEPT: &str = "it is among the kept settings";

pub struct Kept(DocumentMut);

impl Kept {
    /// Adds the kept settings to a request, if this host has them and the data that they name.
    pub(crate) fn resume(request: &mut Request) -> Result<()> {
        let store = RedbStorage::file_in(Path::new(service::DATA_DIR));
        if !request.is_service
            || !matches!(request.origin, Origin::App)
            || !store.try_exists().map_err(about(&store))?
        {
            return Ok(());
        }
        let Some(text) = host_file::read(KEPT_SETTINGS)? else {
            return Ok(());
        };
        let mut kept = Self(edits::parse(&text)?);
        // The ports are back with their programs, so they are taken anew.
        request.is_public |= crate::public::former::forget(&mut kept.0)?;
        request.flags = combined(kept.flags(), &request.flags);
        request.kept = Some(kept);
        Ok(())
    }

    pub(crate) fn merge_into(&self, plan: &mut Plan) -> Result<()> {
        let jobs = Vec::from_iter(job_names(&self.0));
        if let Some(name) = job_names(&plan.settings).find(|it| jobs.contains(it)) {
            return Err(refuse(
                format!(
                    "a crontab line would become the job {name}, and {KEPT_SETTINGS} has another job of that name"
                ),
                "rename or remove the job in that file",
            ));
        }
        for name in jobs {
            plan.found("job", name, KEPT);
        }
        let mut kept = edits::flatten(&self.0);
        kept.retain(
            |key, _| match (key[0].as_str(), key.get(1).map(String::as_str)) {
                ("database" | "redis", Some(name)) => !SERVER_KEYS.contains(&name),
                // The further servers and the stores are found anew, and may get other names.
                ("databases" | "stores", _) => false,
                // The app may be started in another way by now, and the other nodes are gone.
                ("app", Some("unit" | "command")) | ("peer", Some("seeds")) | ("compose", _) => {
                    false
                }
                _ => true,
            },
        );
        let edits = Vec::from_iter(kept.into_iter().map(|(key, value)| Edit::set(key, value)));
        edits::apply(&mut plan.settings, &edits)?;
        let app = self.0.get("app");
        if let Some(path) = app.and_then(|it| it.get("health")?.as_str()) {
            plan.forget("health");
            plan.found("health", format!("GET {path}"), KEPT);
        }
        for (_, path) in edits::directories(&self.0) {
            plan.found("directory", path, KEPT);
        }
        plan.found(
            "settings",
            KEPT_SETTINGS,
            "`uninstall` has kept them; all but those of the servers apply again",
        );
        Ok(())
    }

    fn flags(&self) -> Vec<FlagValue> {
        let item = |table: &str, key: &str| self.0.get(table)?.get(key);
        let guiding = GUIDING_KEYS.iter();
        let mut flags = Vec::from_iter(
            guiding.filter_map(|(table, key, name)| Some(flag(name, item(table, key)?.as_str()?))),
        );
        let dismissed = item("app", "dismiss")
            .and_then(|it| it.as_array())
            .into_iter()
            .flatten();
        let dismissed = Vec::from_iter(dismissed.filter_map(|it| it.as_str())).join(",");
        flags.extend((!dismissed.is_empty()).then(|| flag(SET, format!("{DISMISS}{dismissed}"))));
        let directories = edits::directories(&self.0)
            .into_iter()
            .map(|(name, path)| format!("{name}={path}"));
        flags.push(flag("--directory", Vec::from_iter(directories).join(",")));
        flags.extend(
            item("database", "url")
                .is_none()
                .then(|| flag("--database", "none")),
        );
        let is_declined = item("app", "mirror").and_then(|it| it.as_bool()) == Some(false);
        flags.extend(is_declined.then(|| flag(SET, "app.mirror=false")));
        // A Redis server that was a store must be found anew. A store has the name of its program.
        let stores = self.0.get("stores").and_then(|it| it.as_table_like());
        let mut names = stores.into_iter().flat_map(|it| it.iter());
        let had_redis = item("redis", "url").is_some()
            || names.any(|(name, _)| {
                ["redis", "valkey", "keydb"]
                    .iter()
                    .any(|it| name.starts_with(it))
            });
        flags.extend((!had_redis).then(|| flag(SET, "redis.url=none")));
        flags
    }
}

/// Later flags win. But a refusal's advice names only one more place, so the given lists extend the kept ones.
fn combined(mut kept: Vec<FlagValue>, given: &[FlagValue]) -> Vec<FlagValue> {
    let mut given = given.to_vec();
    for (name, prefix) in [(SET, DISMISS), ("--directory", "")] {
        let is_list = |it: &FlagValue| it.flag == name && it.value.starts_with(prefix);
        let Some(earlier) = kept.iter().find(|it| is_list(it)) else {
            continue;
        };
        // An empty list is given on purpose.
        for list in given
            .iter_mut()
            .filter(|it| is_list(it) && it.value != prefix)
        {
            let own = list.value[prefix.len()..].to_owned();
            // A directory has the form NAME=PATH, and is given again by either part.
            let is_given = |item: &str| {
                let mut parts = own.split([',', '=']);
                parts.any(|part| item.split('=').any(|it| it == part))
            };
            let items = earlier.value[prefix.len()..].split(',');
            for item in items.filter(|it| !it.is_empty() && !is_given(it)) {
                list.value = format!("{},{item}", list.value);
            }
        }
    }
    kept.extend(given);
    kept
}

fn job_names(settings: &DocumentMut) -> impl Iterator<Item = &str> {
    let jobs = settings.get("jobs").and_then(|it| it.as_table_like());
    jobs.into_iter()
        .flat_map(|it| it.iter())
        .map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn given_lists_extend_the_kept_ones() {
        let kept = vec![flag(SET, "app.dismiss=a,b"), flag("--directory", "up=/up")];
        let last = |name, value: &str| {
            combined(kept.clone(), &[flag(name, value)])
                .pop()
                .unwrap()
                .value
        };
        assert_eq!(last(SET, "app.dismiss=c,a"), "app.dismiss=c,a,b");
        assert_eq!(last(SET, "app.health=/up"), "app.health=/up");
        assert_eq!(last("--directory", "/scans"), "/scans,up=/up");
        assert_eq!(last("--directory", "/up"), "/up");
        assert_eq!(last("--directory", "up=/moved"), "up=/moved");
        assert_eq!(last("--directory", ""), "");
    }
}
