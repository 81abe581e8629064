//! Finds import cycles ("circles" in the output) among the modules of a crate. The number of
//! modules in cycles may only decrease.
//!
//! A cycle is a group of sibling modules, each including its submodules, that can all reach each
//! other through imports. The parent's own code counts as another sibling. An import through a
//! re-export is attributed to the module that defines the item. Test code is ignored.

use std::collections::{BTreeMap, BTreeSet};

use syn::{ItemMod, ItemUse, UseTree, Visibility, visit::Visit};

use super::{Violation, source::Source, workspace::Workspace};

/// The number of modules in cycles, for each crate. A crate that is not listed must have none.
const BASELINE: &[(&str, usize)] = &[
    ("benches/load", 6),
    ("bins/etcdctl", 11),
    ("crates/backend/fjall", 2),
    ("crates/backend/lsm", 3),
    ("crates/backend/redb", 2),
    ("crates/backend/rocksdb", 2),
    ("crates/backend/sled", 2),
    ("crates/client/backup", 4),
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

/// The most re-exports that are followed for one path. A limit is needed because a name can resolve
/// to itself when a function and a type share it.
const HOPS_MAX: usize = 8;

/// The segments of a module path. The crate root has an empty path.
type ModulePath = Vec<String>;

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let violation = |dir: &str| {
        let recorded = BASELINE.iter().find(|(known, _)| *known == dir);
        compare(dir, &find_cycles(dir, &workspace.sources), recorded.map_or(0, |row| row.1))
    };
    // Also check the baseline's directories, so that a row for a deleted crate is reported as
    // stale.
    let dirs = workspace.packages.iter().map(|package| package.dir.as_str());
    let dirs: BTreeSet<&str> = dirs.chain(BASELINE.iter().map(|row| row.0)).collect();
    dirs.into_iter().filter_map(violation).collect()
}

/// Prints all cycles, one per line.
pub(super) fn print(workspace: &Workspace) {
    for package in &workspace.packages {
        for cycle in find_cycles(&package.dir, &workspace.sources) {
            println!("{}: {}", package.dir, cycle.join(" "));
        }
    }
}

fn compare(dir: &str, cycles: &[Vec<String>], recorded: usize) -> Option<Violation> {
    let count = cycles.iter().map(Vec::len).sum::<usize>();
    let listed: Vec<String> = cycles.iter().map(|cycle| cycle.join(" ")).collect();
    let advice = if count > recorded { "remove an import" } else { "lower it in tidy/circles.rs" };
    let message = format!(
        "{count} modules are on circles of imports [{}], but the record is {recorded}: {advice}",
        listed.join("; ")
    );
    (count != recorded).then(|| Violation::new(dir, message))
}

/// Returns the module names in each import cycle of the crate in `dir`.
fn find_cycles(dir: &str, sources: &[Source]) -> Vec<Vec<String>> {
    let modules: BTreeMap<ModulePath, Imports<'_>> = sources
        .iter()
        .filter(|source| !source.is_test(0))
        .filter_map(|source| Some((module_of(dir, &source.path)?, Imports::of(source))))
        .collect();
    // An import is an edge between two siblings: the ancestors of both modules just below the point
    // where their paths diverge. A node is such a sibling, with its depth.
    let mut graph: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (from, imports) in &modules {
        for to in imports.used.iter().filter_map(|path| resolve(&modules, from, path, HOPS_MAX)) {
            let depth = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
            let node = |path: &ModulePath| (depth, path[..path.len().min(depth + 1)].join("::"));
            graph.entry(node(from)).or_default().insert(node(&to));
        }
    }
    let reached: BTreeMap<_, _> =
        graph.keys().map(|node| (node, reachable_from(&graph, node))).collect();
    let cycle = |node| {
        let leads_back = |other: &&&_| reached.get(**other).is_some_and(|all| all.contains(node));
        let names = reached[node].iter().filter(leads_back).map(|(_, name)| name.as_str());
        names.map(|name| if name.is_empty() { "crate" } else { name }.to_owned()).collect()
    };
    let cycles: BTreeSet<Vec<String>> = graph.keys().map(cycle).collect();
    cycles.into_iter().filter(|cycle| cycle.len() > 1).collect()
}

/// Returns all nodes that are reachable from `start`.
fn reachable_from<'a, N: Ord>(
    graph: &'a BTreeMap<N, BTreeSet<N>>,
    start: &'a N,
) -> BTreeSet<&'a N> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(node) = pending.pop() {
        pending.extend(graph.get(node).into_iter().flatten().filter(|next| reached.insert(*next)));
    }
    reached
}

/// Returns the module path of a file, or `None` if the file does not belong to the crate in `dir`.
fn module_of(dir: &str, file: &str) -> Option<ModulePath> {
    let file = file.strip_prefix(dir)?.strip_prefix("/src/")?.strip_suffix(".rs")?;
    let segments = file.trim_end_matches("/mod").split('/').map(str::to_owned);
    Some(if ["lib", "main"].contains(&file) { Vec::new() } else { segments.collect() })
}

/// Returns the module that defines the item that `path` names in module `from`, or `None` if the
/// item is in another crate.
fn resolve(
    modules: &BTreeMap<ModulePath, Imports<'_>>,
    from: &ModulePath,
    path: &ModulePath,
    hops: usize,
) -> Option<ModulePath> {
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

/// The paths that a file imports or uses.
struct Imports<'a> {
    source: &'a Source,
    /// The path of each name that the file imports or re-exports.
    names: BTreeMap<String, ModulePath>,
    /// The paths that the file's own code uses, excluding pure re-exports.
    used: Vec<ModulePath>,
}

impl<'a> Imports<'a> {
    fn of(source: &'a Source) -> Self {
        let mut imports = Self { source, names: BTreeMap::new(), used: Vec::new() };
        imports.visit_file(&source.file);
        imports
    }

    fn add(&mut self, mut path: ModulePath, tree: &UseTree, visibility: &Visibility) {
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

    /// Skips inline modules, which are tests or generated code.
    fn visit_item_mod(&mut self, _: &ItemMod) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycles_in(files: &[(&str, &str)]) -> Vec<String> {
        let parse = |(name, text): &(&str, &str)| {
            Source::parse(&format!("k/src/{name}.rs"), text).expect("the sample parses as Rust")
        };
        let sources: Vec<Source> = files.iter().map(parse).collect();
        find_cycles("k", &sources).iter().map(|cycle| cycle.join(" ")).collect()
    }

    #[test]
    fn cycles_are_found_through_paths_re_exports_and_submodules() {
        let root = ("lib", "pub use a::A as Alias; pub use b::B;");
        let found = |b| cycles_in(&[root, ("a", ""), ("a/inner", "use crate::B;"), ("b", b)]);
        for b in ["use crate::{Alias};", "use super::a::*;", "fn f() { crate::a::inner::g() }"] {
            assert_eq!(found(b), ["a b"], "{b}");
        }
        for b in ["use other::a::A;", "#[cfg(test)]\nuse crate::a::A;", "use crate::B;"] {
            assert_eq!(found(b), [""; 0], "{b}");
        }
    }

    #[test]
    fn a_parent_is_in_a_cycle_only_if_its_own_code_uses_the_child() {
        let found = |a| cycles_in(&[("lib", ""), ("a", a), ("a/b", "use super::A;")]);
        assert_eq!(found("pub use b::B; struct A;"), [""; 0]);
        assert_eq!(found("pub use b::B; struct A(B);"), ["a a::b"]);
    }

    #[test]
    fn the_baseline_must_be_neither_exceeded_nor_stale() {
        let cycles = [vec!["a".to_owned(), "b".to_owned()]];
        let advice = |recorded| compare("k", &cycles, recorded).map(|violation| violation.message);
        assert!(
            advice(0)
                .is_some_and(|message| message.contains("[a b]") && message.contains("remove"))
        );
        assert_eq!(advice(2), None);
        assert!(advice(3).is_some_and(|message| message.contains("lower")));
    }
}
