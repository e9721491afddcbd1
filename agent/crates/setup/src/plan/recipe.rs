//! Applies what `recipes.toml` knows about particular apps.

use std::path::PathBuf;

use basic_agent_mirror::inspect::recipes::all;
use basic_agent_mirror::inspect::roots::program_names;
use basic_os::host::files::PathFacts as _;
use basic_os::paths::Intent;
use toml_edit::{Item, Table, value};

use super::Request;
use super::client::Client;
use super::decisions::Plan;
use super::observe::Observed;

/// The recipes that match an app.
pub(super) struct Recipe(Vec<Table>);

impl Recipe {
    pub(super) fn of(observed: Option<&Observed>, client: &Client) -> Self {
        let responds = |recipe: &Table| {
            let wanted = text(recipe, "response")?;
            let path = text(recipe, "health")?;
            Some(String::from_utf8_lossy(&client.get(path).ok()?.body).contains(wanted))
        };
        let is_seen = |recipe: &Table,
                       Observed {
                           app, usage, roots, ..
                       }: &Observed| {
            text(recipe, "program")
                .is_some_and(|name| program_names(app, usage).iter().any(|it| it == name))
                || text(recipe, "file")
                    .is_some_and(|file| roots.iter().any(|it| it.path.join(file).is_present()))
                || recipe.contains_key("php") && app.is_php()
        };
        let mut recipes = all();
        recipes.retain(|it| {
            responds(it) == Some(true) || observed.is_some_and(|observed| is_seen(it, observed))
        });
        Self(recipes)
    }

    pub(super) fn health(&self) -> Option<&str> {
        self.0.iter().find_map(|recipe| text(recipe, "health"))
    }

    /// The name of a recipe that lets the app run on all nodes.
    pub(super) fn runs_on_all(&self) -> Option<&str> {
        let recipe = self.0.iter().find(|it| it.contains_key("runs_on_all"))?;
        text(recipe, "name")
    }

    /// The recipe's directories that exist, and are not a package's.
    pub(super) fn directories(&self, observed: &Observed) -> Vec<PathBuf> {
        let bases = || {
            observed
                .roots
                .iter()
                .map(|root| &*root.path)
                .chain(["/".as_ref()])
        };
        let paths = self
            .list("directories")
            .flat_map(|path| bases().map(move |base| base.join(path)));
        paths
            .filter_map(|path| path.resolved_for(Intent::Write))
            .filter(|path| !path.starts_with("/usr") || path.stat().is_some_and(|it| it.user != 0))
            .collect()
    }

    /// The items of a key in all recipes.
    pub(super) fn list(&self, key: &str) -> impl Iterator<Item = &str> {
        let arrays = self
            .0
            .iter()
            .filter_map(move |recipe| recipe.get(key)?.as_array());
        arrays.flatten().filter_map(|item| item.as_str())
    }

    /// Adds the proxy's settings and the notes.
    pub(super) fn apply(&self, plan: &mut Plan, request: &Request) {
        let strategy = self.0.iter().find_map(|recipe| text(recipe, "strategy"));
        if let Some(strategy) = strategy.filter(|_| !request.has("proxy.strategy")) {
            plan.set("proxy", "strategy", strategy);
        }
        for path in self.list("read_routes") {
            let route = Table::from_iter([("access", value("read"))]);
            plan.table("routes").insert(path, Item::Table(route));
        }
        for recipe in &self.0 {
            plan.found(
                "recipe",
                text(recipe, "name").unwrap_or_default(),
                "it matches the app",
            );
            text(recipe, "note").inspect(|note| plan.note(*note));
        }
    }
}

fn text<'a>(recipe: &'a Table, key: &str) -> Option<&'a str> {
    recipe.get(key)?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_recipe_can_match_and_has_only_known_keys() {
        let matchers = ["program", "file", "response", "php"];
        let others = [
            "name",
            "health",
            "runs_on_all",
            "directories",
            "installs_plugins",
            "ignore",
            "read_routes",
            "strategy",
            "note",
        ];
        assert!(!all().is_empty());
        for recipe in all() {
            assert!(
                matchers.iter().any(|key| recipe.contains_key(key)),
                "{recipe}"
            );
            for (key, item) in &recipe {
                assert!(matchers.contains(&key) || others.contains(&key), "{key}");
                assert_ne!(
                    item.as_bool(),
                    Some(false),
                    "only the presence of {key} is read"
                );
            }
        }
    }
}
