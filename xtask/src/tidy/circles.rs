//! Circles of imports among the modules of a crate. The number of modules on them can only fall.
//!
//! A circle is a group of sibling modules, each with its submodules, that all reach each other by
//! imports. The parent's own code counts as one more sibling. An import through a re-export counts
//! for the module that defines the item. Tests do not count.

use std::collections::{BTreeMap, BTreeSet};

use syn::{ItemMod, ItemUse, UseTree, Visibility, visit::Visit};

use super::{Complaint, source::Source, workspace::Workspace};

/// How many modules of each crate are on circles. A crate without a row has none.
const RECORDED: &[(&str, usize)] = &[
    ("benches/load", 6),
    ("bins/etcdctl", 11),
    ("crates/backend/fjall", 2),
    ("crates/backend/lsm", 3),
    ("crates/backend/redb", 2),
    ("crates/backend/rocksdb", 2),
    ("crates/backend/sled", 2),
    ("crates/client/backup", 6),
    ("crates/client/client", 9),
    ("crates/client/cmdline", 3),
    ("crates/consensus/contract", 2),
    ("crates/consensus/raft", 6),
    ("crates/consensus/raftrs", 4),
    ("crates/core/mvcc", 7),
    ("crates/core/pipeline", 3),
    ("crates/core/watch", 3),
    ("crates/etcd/bolt", 2),
    ("crates/etcd/locks", 2),
    ("crates/etcd/tls", 4),
    ("crates/etcd/urls", 2),
    ("crates/raftlog/keyed", 2),
    ("crates/raftlog/wal", 6),
    ("crates/server/api", 2),
    ("crates/server/datadir", 9),
    ("crates/server/metrics", 2),
    ("crates/testing/sim", 19),
    ("crates/storage/home", 2),
    ("crates/transport/links", 4),
];

/// Re-exports that are followed for one path. A name can lead back to itself, because a function
/// and a type may share it.
const HOPS_MAX: usize = 8;

/// The segments of a path. That of the crate's root is empty.
type Path = Vec<String>;

pub(super) fn check(workspace: &Workspace) -> Vec<Complaint> {
    let complaint = |folder: &str| {
        let recorded = RECORDED.iter().find(|(known, _)| *known == folder);
        compare(folder, &circles(folder, &workspace.sources), recorded.map_or(0, |row| row.1))
    };
    // A recorded folder that has no crate has no circles, so its row is reported, too.
    let folders = workspace.packages.iter().map(|package| package.folder.as_str());
    let folders: BTreeSet<&str> = folders.chain(RECORDED.iter().map(|row| row.0)).collect();
    folders.into_iter().filter_map(complaint).collect()
}

/// Prints all circles, one in each line.
pub(super) fn print(workspace: &Workspace) {
    for package in &workspace.packages {
        for circle in circles(&package.folder, &workspace.sources) {
            println!("{}: {}", package.folder, circle.join(" "));
        }
    }
}

fn compare(folder: &str, circles: &[Vec<String>], recorded: usize) -> Option<Complaint> {
    let count = circles.iter().map(Vec::len).sum::<usize>();
    let listed: Vec<String> = circles.iter().map(|circle| circle.join(" ")).collect();
    let advice = if count > recorded { "remove an import" } else { "lower it in tidy/circles.rs" };
    let what = format!(
        "{count} modules are on circles of imports [{}], but the record is {recorded}: {advice}",
        listed.join("; ")
    );
    (count != recorded).then(|| Complaint::new(folder, what))
}

/// The names of the modules on each circle of the crate in this folder.
fn circles(folder: &str, sources: &[Source]) -> Vec<Vec<String>> {
    let modules: BTreeMap<Path, Imports<'_>> = sources
        .iter()
        .filter(|source| !source.is_test(0))
        .filter_map(|source| Some((module_of(folder, &source.path)?, Imports::of(source))))
        .collect();
    // A node is a module, as it is seen among the children of the module at this depth.
    let mut graph: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (from, imports) in &modules {
        for to in imports.used.iter().filter_map(|path| resolve(&modules, from, path, HOPS_MAX)) {
            let depth = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
            let node = |path: &Path| (depth, path[..path.len().min(depth + 1)].join("::"));
            graph.entry(node(from)).or_default().insert(node(&to));
        }
    }
    let reached: BTreeMap<_, _> = graph.keys().map(|node| (node, reach(&graph, node))).collect();
    let circle = |node| {
        let leads_back = |other: &&&_| reached.get(**other).is_some_and(|all| all.contains(node));
        let names = reached[node].iter().filter(leads_back).map(|(_, name)| name.as_str());
        names.map(|name| if name.is_empty() { "crate" } else { name }.to_owned()).collect()
    };
    let circles: BTreeSet<Vec<String>> = graph.keys().map(circle).collect();
    circles.into_iter().filter(|circle| circle.len() > 1).collect()
}

/// All nodes that follow this one.
fn reach<'a, N: Ord>(graph: &'a BTreeMap<N, BTreeSet<N>>, start: &'a N) -> BTreeSet<&'a N> {
    let (mut reached, mut open) = (BTreeSet::new(), vec![start]);
    while let Some(node) = open.pop() {
        open.extend(graph.get(node).into_iter().flatten().filter(|next| reached.insert(*next)));
    }
    reached
}

/// The module in a file; `None` if the file does not belong to the crate in this folder.
fn module_of(folder: &str, file: &str) -> Option<Path> {
    let file = file.strip_prefix(folder)?.strip_prefix("/src/")?.strip_suffix(".rs")?;
    let segments = file.trim_end_matches("/mod").split('/').map(str::to_owned);
    Some(if ["lib", "main"].contains(&file) { Vec::new() } else { segments.collect() })
}

/// The module that defines what a path in `from` names; `None` if that is in another crate.
fn resolve(
    modules: &BTreeMap<Path, Imports<'_>>,
    from: &Path,
    path: &Path,
    hops: usize,
) -> Option<Path> {
    let mut module = from.clone();
    for (index, segment) in path.iter().enumerate() {
        let child = [&module[..], std::slice::from_ref(segment)].concat();
        match segment.as_str() {
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            "self" => {}
            _ if modules.contains_key(&child) => module = child,
            _ if index == 0 => return None,
            name => {
                let Some(origin) = modules.get(&module)?.names.get(name) else { break };
                return resolve(
                    modules,
                    &module,
                    &[origin, &path[index + 1..]].concat(),
                    hops.checked_sub(1)?,
                );
            }
        }
    }
    Some(module)
}

/// The paths in a file.
struct Imports<'a> {
    source: &'a Source,
    /// The path of each name that the file imports or re-exports.
    names: BTreeMap<String, Path>,
    /// The paths that the file's own code needs.
    used: Vec<Path>,
}

impl<'a> Imports<'a> {
    fn of(source: &'a Source) -> Self {
        let mut imports = Self { source, names: BTreeMap::new(), used: Vec::new() };
        imports.visit_file(&source.file);
        imports
    }

    fn add(&mut self, mut path: Path, tree: &UseTree, visibility: &Visibility) {
        let (item, name) = match tree {
            UseTree::Path(next) => {
                path.push(next.ident.to_string());
                return self.add(path, &next.tree, visibility);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|one| self.add(path.clone(), one, visibility));
            }
            UseTree::Glob(_) => ("self".to_owned(), "*".to_owned()),
            UseTree::Name(one) => (one.ident.to_string(), one.ident.to_string()),
            UseTree::Rename(one) => (one.ident.to_string(), one.rename.to_string()),
        };
        path.push(item);
        let mentions =
            self.source.find(&[&name]).filter(|line| !self.source.is_test(*line)).count();
        if matches!(visibility, Visibility::Inherited) || mentions > 1 {
            self.used.push(path.clone());
        }
        self.names.insert(name, path);
    }
}

impl Visit<'_> for Imports<'_> {
    fn visit_item_use(&mut self, item: &ItemUse) {
        if !self.source.is_test(item.use_token.span.start().line) {
            self.add(Vec::new(), &item.tree, &item.vis);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let first = &path.segments[0].ident;
        if path.segments.len() > 1 && !self.source.is_test(first.span().start().line) {
            self.used.push(path.segments.iter().map(|one| one.ident.to_string()).collect());
        }
        syn::visit::visit_path(self, path);
    }

    /// Modules within a file are tests or generated code.
    fn visit_item_mod(&mut self, _: &ItemMod) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circles_in(files: &[(&str, &str)]) -> Vec<String> {
        let parse = |(name, text): &(&str, &str)| {
            Source::parse(&format!("k/src/{name}.rs"), text).expect("the sample parses as Rust")
        };
        let sources: Vec<Source> = files.iter().map(parse).collect();
        circles("k", &sources).iter().map(|circle| circle.join(" ")).collect()
    }

    #[test]
    fn circles_are_found_through_paths_re_exports_and_submodules() {
        let root = ("lib", "pub use a::A as Alias; pub use b::B;");
        let found = |b| circles_in(&[root, ("a", ""), ("a/inner", "use crate::B;"), ("b", b)]);
        for b in ["use crate::{Alias};", "use super::a::*;", "fn f() { crate::a::inner::g() }"] {
            assert_eq!(found(b), ["a b"], "{b}");
        }
        for b in ["use other::a::A;", "#[cfg(test)]\nuse crate::a::A;", "use crate::B;"] {
            assert_eq!(found(b), [""; 0], "{b}");
        }
    }

    #[test]
    fn a_parent_is_on_a_circle_only_if_its_own_code_uses_the_child() {
        let found = |a| circles_in(&[("lib", ""), ("a", a), ("a/b", "use super::A;")]);
        assert_eq!(found("pub use b::B; struct A;"), [""; 0]);
        assert_eq!(found("pub use b::B; struct A(B);"), ["a a::b"]);
    }

    #[test]
    fn the_record_must_be_neither_exceeded_nor_stale() {
        let circles = [vec!["a".to_owned(), "b".to_owned()]];
        let advice = |recorded| compare("k", &circles, recorded).map(|complaint| complaint.what);
        assert!(advice(0).is_some_and(|what| what.contains("[a b]") && what.contains("remove")));
        assert_eq!(advice(2), None);
        assert!(advice(3).is_some_and(|what| what.contains("lower")));
    }
}
