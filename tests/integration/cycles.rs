//! Sibling modules do not use each other in a cycle. A module and its own children may.
//!
//! The check follows the paths that start with `crate` or `super`. It does not resolve re-exports, and does not read
//! the arguments of macros.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use syn::visit::{self, Visit};
use syn::{Attribute, ItemMod, ItemUse, UseTree};

const CRATES: [&str; 12] = [
    "membership/peer",
    "sync/database",
    "sync/database/types",
    "sync/redis",
    "sync/rows",
    "agent/crates/types",
    "agent/crates/cluster",
    "agent/crates/app",
    "agent/crates/site",
    "agent/crates/release",
    "agent/crates/delivery",
    "agent/crates/mirror",
];

/// A path from the crate's root.
type Names = Vec<String>;

/// Walks a crate from its root, along the `mod` items.
struct Walk<'a> {
    /// Reads a file, by its path in `src`.
    read: &'a dyn Fn(&str) -> Option<String>,
    module: Names,
    files: BTreeMap<Names, String>,
    /// The paths that each module names, cut to the two siblings at which module and path part.
    uses: BTreeSet<(Names, Names)>,
}

impl Walk<'_> {
    fn enter(&mut self, candidates: &[String]) {
        let found = candidates
            .iter()
            .find_map(|file| Some((file, (self.read)(file)?)));
        let (file, text) = found.unwrap_or_else(|| panic!("none of {candidates:?} exists"));
        self.files.insert(self.module.clone(), file.clone());
        self.visit_file(&syn::parse_file(&text).expect(file));
    }

    fn add(&mut self, path: &[String]) {
        let mut target = self.module.clone();
        for name in path {
            match name.as_str() {
                "crate" => target.clear(),
                "super" => drop(target.pop()),
                "self" => {}
                _ => target.push(name.clone()),
            }
        }
        if let Some(at) = self.module.iter().zip(&target).position(|(a, b)| a != b) {
            self.uses
                .insert((self.module[..=at].to_vec(), target[..=at].to_vec()));
        }
    }

    fn add_tree(&mut self, prefix: &[String], tree: &UseTree) {
        let with = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        match tree {
            UseTree::Path(path) => self.add_tree(&with(&path.ident), &path.tree),
            UseTree::Name(name) => self.add(&with(&name.ident)),
            UseTree::Rename(rename) => self.add(&with(&rename.ident)),
            UseTree::Glob(_) => self.add(prefix),
            UseTree::Group(group) => group.items.iter().for_each(|it| self.add_tree(prefix, it)),
        }
    }

    /// The modules that `start` uses, directly or through others.
    fn reach<'s>(&'s self, start: &'s Names) -> BTreeSet<&'s Names> {
        let (mut reached, mut pending) = (BTreeSet::new(), vec![start]);
        while let Some(module) = pending.pop() {
            let used = self.uses.iter().filter(|(from, _)| from == module);
            pending.extend(used.map(|(_, to)| to).filter(|to| reached.insert(*to)));
        }
        reached
    }
}

/// Overrides the visits of items, so that those with `#[cfg(test)]` are skipped.
macro_rules! skip_tests {
    ($($method:ident: $item:ident),*) => {$(
        fn $method(&mut self, item: &syn::$item) {
            if !is_test(&item.attrs) {
                visit::$method(self, item);
            }
        }
    )*};
}

impl Visit<'_> for Walk<'_> {
    skip_tests!(
        visit_item_const: ItemConst, visit_item_enum: ItemEnum, visit_item_fn: ItemFn, visit_item_impl: ItemImpl,
        visit_item_static: ItemStatic, visit_item_struct: ItemStruct, visit_item_trait: ItemTrait,
        visit_item_type: ItemType, visit_impl_item_fn: ImplItemFn
    );

    fn visit_item_mod(&mut self, item: &ItemMod) {
        if is_test(&item.attrs) || item.ident == "tests" || item.ident == "simulation" {
            return;
        }
        self.module.push(item.ident.to_string());
        if item.content.is_some() {
            visit::visit_item_mod(self, item);
        } else {
            let stem = self.module.join("/");
            self.enter(&[format!("{stem}.rs"), format!("{stem}/mod.rs")]);
        }
        self.module.pop();
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        if !is_test(&item.attrs) {
            self.add_tree(&[], &item.tree);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add(&Vec::from_iter(
            path.segments.iter().map(|it| it.ident.to_string()),
        ));
        visit::visit_path(self, path);
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|it| it.path().is_ident("cfg"));
    conditions.any(|it| {
        it.parse_args::<syn::Ident>()
            .is_ok_and(|name| name == "test")
    })
}

/// The files of each group of siblings that use each other. A module's file stands for its children too.
fn cycles(read: &dyn Fn(&str) -> Option<String>) -> BTreeSet<Vec<String>> {
    let mut walk = Walk {
        read,
        module: Names::new(),
        files: BTreeMap::new(),
        uses: BTreeSet::new(),
    };
    walk.enter(&["lib.rs".to_owned()]);
    let group = |module| {
        let reached = walk.reach(module).into_iter();
        let mutual = reached.filter(|other| walk.reach(other).contains(module));
        Vec::from_iter(mutual.filter_map(|other| walk.files.get(other).cloned()))
    };
    walk.files
        .keys()
        .map(group)
        .filter(|files| !files.is_empty())
        .collect()
}

#[test]
fn sibling_modules_form_no_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut found = Vec::new();
    for directory in CRATES {
        let source = root.join(directory).join("src");
        for files in cycles(&|file| fs::read_to_string(source.join(file)).ok()) {
            found.push(format!("{directory}/src: {}", files.join(", ")));
        }
    }
    assert!(
        found.is_empty(),
        "these modules, or their children, use each other:\n{}",
        found.join("\n")
    );
}

#[test]
fn a_cycle_is_found_through_a_child_but_not_through_a_test() {
    let files = BTreeMap::from([
        ("lib.rs", "mod a; mod b; mod c; mod d;"),
        ("a/mod.rs", "mod child; use self::child::Child;"),
        ("a/child.rs", "use super::A; use crate::{b::B, d};"),
        ("b.rs", "fn b() { super::c::c(); }"),
        ("c.rs", "struct C(Vec<crate::a::A>);"),
        (
            "d.rs",
            "#[cfg(test)] use crate::a::A; #[cfg(test)] fn d() { crate::b::b(); }",
        ),
    ]);
    let found = cycles(&|file| files.get(file).map(ToString::to_string));
    assert_eq!(Vec::from_iter(found), [["a/mod.rs", "b.rs", "c.rs"]]);
}
