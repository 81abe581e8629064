//! Finds the definitions and the public paths of items, across the crates of the workspace.

use std::collections::HashMap;

use rustdoc_types::{Crate, Id, Item, ItemEnum, ItemKind, Type};

use super::listing::ApiListing;

/// An item, and the crate that defines it. IDs in the item are valid only within that crate.
#[derive(Clone, Copy)]
pub(super) struct Definition<'a> {
    pub(super) owner: &'a Crate,
    pub(super) item: &'a Item,
}

impl<'a> Definition<'a> {
    pub(super) fn crate_name(self) -> &'a str {
        self.owner.index[&self.owner.root].name.as_deref().unwrap_or_default()
    }

    pub(super) fn key(self) -> (&'a str, Id) {
        (self.crate_name(), self.item.id)
    }
}

/// A path by which downstream code can name an item.
#[derive(Clone)]
pub(super) struct PublicPath {
    pub(super) path: String,
    /// Whether the path is a `type` alias, through which variants cannot be imported.
    pub(super) is_type_alias: bool,
}

pub(super) struct ItemIndex<'a> {
    public_crates: &'a [&'a str],
    released: &'a ApiListing,
    /// All items by definition path. Other crates refer to an item by that path, even if it is
    /// private.
    definitions: HashMap<(&'a [String], ItemKind), Definition<'a>>,
    paths: HashMap<(&'a str, Id), Vec<PublicPath>>,
    /// The items of the public crates, and those that the last release's listing describes.
    pub(super) roots: Vec<Definition<'a>>,
    /// The public crates' re-exports of third-party items: the exported path, the exporting module,
    /// and the item's ID.
    pub(super) foreign_reexports: Vec<(String, Definition<'a>, Id)>,
}

impl<'a> ItemIndex<'a> {
    pub(super) fn new(
        crates: &'a [Crate],
        public_crates: &'a [&str],
        released: &'a ApiListing,
    ) -> Self {
        let mut definitions = HashMap::new();
        for owner in crates {
            for (id, summary) in owner.paths.iter().filter(|(_, summary)| summary.crate_id == 0) {
                if let Some(item) = owner.index.get(id) {
                    definitions
                        .insert((&summary.path[..], summary.kind), Definition { owner, item });
                }
            }
        }
        let (paths, roots, foreign_reexports) = Default::default();
        let mut index =
            Self { public_crates, released, definitions, paths, roots, foreign_reexports };
        for owner in crates {
            let root = Definition { owner, item: &owner.index[&owner.root] };
            index.add(root.crate_name(), root);
        }
        index
    }

    /// Records the path of an item. For a module, records the paths of all items in it.
    fn add(&mut self, path: &str, named: Definition<'a>) {
        let ItemEnum::Module(module) = &named.item.inner else {
            let target = self.resolve_alias(named);
            let is_type_alias = target.key() != named.key();
            let paths = self.paths.entry(target.key()).or_default();
            paths.push(PublicPath { path: path.to_owned(), is_type_alias });
            if self.is_public(path) || self.released.describes(path) {
                self.roots.push(target);
            }
            return;
        };
        let owner = named.owner;
        for item in module.items.iter().filter_map(|id| owner.index.get(id)) {
            let (path, id) = match (&item.inner, &item.name) {
                (ItemEnum::Use(used), _) if used.is_glob => (path.to_owned(), used.id),
                (ItemEnum::Use(used), _) => (format!("{path}::{}", used.name), used.id),
                (_, Some(name)) => (format!("{path}::{name}"), Some(item.id)),
                (_, None) => continue,
            };
            let Some(id) = id else { continue };
            match self.find(owner, id) {
                Some(definition) => self.add(&path, definition),
                None if self.is_public(&path) => self.foreign_reexports.push((path, named, id)),
                None => {}
            }
        }
    }

    /// Returns the definition of an item that the crate `user` refers to, or `None` for a
    /// third-party item.
    pub(super) fn find(&self, user: &'a Crate, id: Id) -> Option<Definition<'a>> {
        if let Some(item) = user.index.get(&id).filter(|item| item.crate_id == 0) {
            return Some(Definition { owner: user, item });
        }
        let summary = user.paths.get(&id)?;
        self.definitions.get(&(&summary.path[..], summary.kind)).copied()
    }

    /// Follows `type Old = New`.
    pub(super) fn resolve_alias(&self, named: Definition<'a>) -> Definition<'a> {
        if let ItemEnum::TypeAlias(alias) = &named.item.inner
            && let Type::ResolvedPath(path) = &alias.type_
            && path.args.is_none()
            && let Some(target) = self.find(named.owner, path.id)
        {
            return self.resolve_alias(target);
        }
        named
    }

    /// Returns the stable paths of an item. The first one is its name in the listing. It is the
    /// released path if possible, so that a rename that leaves an alias changes no fact.
    pub(super) fn paths(&self, definition: Definition<'a>) -> Vec<PublicPath> {
        let own_prefix = format!("{}::", definition.crate_name());
        let mut paths = self.paths.get(&definition.key()).cloned().unwrap_or_default();
        paths.retain(|PublicPath { path, .. }| {
            path.starts_with(&own_prefix) || self.is_public(path) || self.released.has(path)
        });
        paths.sort_by_key(|PublicPath { path, is_type_alias }| {
            let is_new = !self.released.describes(path);
            (is_new, *is_type_alias, !path.starts_with(&own_prefix), path.clone())
        });
        if paths.is_empty() {
            // A signature can mention a type that downstream code cannot name.
            let path = own_prefix + definition.item.name.as_deref().unwrap_or_default();
            paths.push(PublicPath { path, is_type_alias: true });
        }
        paths
    }

    fn is_public(&self, path: &str) -> bool {
        path.split("::").next().is_some_and(|first| self.public_crates.contains(&first))
    }
}
