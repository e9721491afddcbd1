//! What `recipes.toml` knows about particular apps.

use std::path::Path;

use toml_edit::{DocumentMut, Table};

const RECIPES: &str = include_str!("recipes.toml");

pub fn all() -> Vec<Table> {
    let document: DocumentMut = RECIPES.parse().expect("the recipes are valid");
    let recipes = document["recipe"].as_array_of_tables();
    recipes.into_iter().flatten().cloned().collect()
}

/// Whether a recipe names this directory as one in which its app installs plugins.
pub fn has_plugins(directory: &Path) -> bool {
    let mut recipes = all();
    recipes.retain(|recipe| recipe.contains_key("installs_plugins"));
    let lists = recipes
        .iter()
        .filter_map(|recipe| recipe.get("directories")?.as_array());
    lists
        .flatten()
        .filter_map(|entry| entry.as_str())
        .any(|suffix| directory.ends_with(suffix))
}
