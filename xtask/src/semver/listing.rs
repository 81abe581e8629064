//! An API listing: for each item, the facts that downstream code can rely on, such as signatures
//! and trait implementations. This module parses, prints and compares listings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The prefix of a fact that a type implements a trait. In the text form, these facts share one
/// line.
pub(super) const IMPLEMENTS: &str = "implements ";
/// The prefix of a fact that implementors of a trait must define an item. Unlike all other facts,
/// adding one is a breaking change, and removing one is not.
pub(super) const REQUIRES: &str = "requires ";

/// The facts about each item, keyed by the item's path.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ApiListing(BTreeMap<String, BTreeSet<String>>);

impl ApiListing {
    /// Reads the output of `Display`. Lines that begin with `#` are comments.
    pub(super) fn parse(text: &str) -> Self {
        let (mut listing, mut path) = (Self::default(), "");
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            match line.strip_prefix("  ").map(|fact| (fact, fact.strip_prefix(IMPLEMENTS))) {
                None => path = line,
                Some((fact, None)) => listing.add(path, fact.to_owned()),
                Some((_, Some(traits))) => traits
                    .split(" | ")
                    .for_each(|name| listing.add(path, format!("{IMPLEMENTS}{name}"))),
            }
        }
        listing
    }

    pub(super) fn add(&mut self, path: &str, fact: String) {
        self.0.entry(path.to_owned()).or_default().insert(fact);
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    pub(super) fn contains(&self, path: &str, fact: &str) -> bool {
        self.0.get(path).is_some_and(|facts| facts.contains(fact))
    }

    /// Whether `path` is the primary name of an item, rather than an alias for another path.
    pub(super) fn describes(&self, path: &str) -> bool {
        self.0.get(path).is_some_and(|facts| !facts.iter().any(|fact| fact.starts_with("= ")))
    }

    /// Returns a report for each item that has changed incompatibly since `old`. A report marks
    /// lost facts with `-`, and added facts with `+`.
    pub(super) fn breaking_changes(&self, old: &Self) -> Vec<String> {
        let report = |(path, old): (&String, &BTreeSet<String>)| {
            let Some(new) = self.0.get(path) else { return Some(format!("{path} is removed")) };
            let lost = old.difference(new).filter(|fact| !fact.starts_with(REQUIRES));
            let lost: String = lost.map(|fact| format!("\n  - {fact}")).collect();
            let added: String = new.difference(old).map(|fact| format!("\n  + {fact}")).collect();
            let requires_more = new.difference(old).any(|fact| fact.starts_with(REQUIRES));
            (requires_more || !lost.is_empty()).then(|| format!("{path}{lost}{added}"))
        };
        old.0.iter().filter_map(report).collect()
    }

    /// Returns a report for each item that has gained facts since `old`, although no public crate
    /// exports it. Trait implementations do not count, because a `derive` cannot be hidden.
    pub(super) fn leaks(&self, old: &Self, public_crates: &[&str]) -> Vec<String> {
        // A path of one segment is a crate, with its features or its version.
        let is_internal = |path: &str| {
            path.split_once("::").is_some_and(|(name, _)| !public_crates.contains(&name))
        };
        let public_items = self.0.iter().filter(|(path, _)| !is_internal(path));
        let exported: BTreeSet<&str> = public_items
            .flat_map(|(_, facts)| facts.iter().filter_map(|fact| fact.strip_prefix("= ")))
            .collect();
        let report = |(path, facts): (&String, &BTreeSet<String>)| {
            let is_new =
                |fact: &&String| !fact.starts_with(IMPLEMENTS) && !old.contains(path, fact);
            let added: String =
                facts.iter().filter(is_new).map(|fact| format!("\n  + {fact}")).collect();
            (!added.is_empty()).then(|| format!("{path}{added}"))
        };
        let is_leaked = |path: &str| is_internal(path) && !exported.contains(path);
        self.0.iter().filter(|(path, _)| is_leaked(path)).filter_map(report).collect()
    }
}

impl fmt::Display for ApiListing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (path, facts) in &self.0 {
            writeln!(f, "{path}")?;
            let mut traits = Vec::new();
            for fact in facts {
                match fact.strip_prefix(IMPLEMENTS) {
                    Some(name) => traits.push(name),
                    None => writeln!(f, "  {fact}")?,
                }
            }
            if !traits.is_empty() {
                writeln!(f, "  {IMPLEMENTS}{}", traits.join(" | "))?;
            }
        }
        Ok(())
    }
}
