//! The available parts of one kind, by name.

use std::fmt;
use std::sync::Arc;

use crate::Unavailable;

/// The available parts of one kind. A flag chooses one of them by its name. Clones share the parts.
pub struct Choices<P: ?Sized> {
    kind: PartKind,
    available: Vec<(String, Arc<P>)>,
}

/// Names in a data directory that no part may use. Names that begin with `raft-` are also taken.
const RESERVED_NAMES: [&str; 6] = ["parts", "reserve", "snap", "spool", "tmp", "wal"];

/// A kind of part, for flags and error messages.
#[derive(Clone, Copy, Debug)]
pub struct PartKind {
    /// The flag that chooses a part of this kind.
    pub flag: &'static str,
    /// What messages call a part of this kind.
    pub noun: &'static str,
    /// The names of etcdd's own parts, each with the feature that compiles it in.
    pub features: &'static [(&'static str, &'static str)],
}

impl<P: ?Sized> Choices<P> {
    /// These parts, with their names. The first one is the default.
    #[must_use]
    pub fn of<const N: usize>(kind: PartKind, parts: [(&str, Arc<P>); N]) -> Self {
        let available = parts.map(|(name, part)| (name.to_owned(), part)).into();
        Self { kind, available }
    }

    /// Adds a part after the others. It replaces a part with the same name.
    ///
    /// # Panics
    ///
    /// When the name is empty or contains other characters than lower-case letters, digits and
    /// dashes, or when it is the name of another file or directory in a data directory. Names of
    /// parts occur in paths.
    pub fn offer(&mut self, name: &str, part: Arc<P>) {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        assert!(
            !name.is_empty() && name.chars().all(is_allowed),
            "part name {name:?}: only a-z, 0-9 and - are allowed"
        );
        let is_reserved = RESERVED_NAMES.contains(&name) || name.starts_with("raft-");
        assert!(!is_reserved, "part name {name:?}: data directories use it for other data");
        self.available.retain(|(available, _)| available != name);
        self.available.push((name.to_owned(), part));
    }

    /// Removes a part, if it is available.
    pub fn withdraw(&mut self, name: &str) {
        self.available.retain(|(available, _)| available != name);
    }

    /// The names of the parts. The first one is the default.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.available.iter().map(|(name, _)| name.as_str())
    }

    /// The name of the first part that fits.
    pub fn first_that(&self, predicate: impl Fn(&P) -> bool) -> Option<&str> {
        let found = self.available.iter().find(|(_, part)| predicate(part));
        found.map(|(name, _)| name.as_str())
    }

    /// The part with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Arc<P>> {
        let found = self.available.iter().find(|(available, _)| available == name);
        found.map(|(_, part)| Arc::clone(part))
    }

    /// The part with this name, or the first part if `requested` is `None`.
    ///
    /// # Errors
    ///
    /// When there is no such part.
    pub fn choose(&self, requested: Option<&str>) -> Result<(String, Arc<P>), Unavailable> {
        let found = match requested {
            None => self.available.first().cloned(),
            Some(requested) => self.get(requested).map(|part| (requested.to_owned(), part)),
        };
        found.ok_or_else(|| Unavailable(self.unavailable_message(requested)))
    }

    /// Explains why a part is not available, and which feature would compile it in.
    fn unavailable_message(&self, asked: Option<&str>) -> String {
        let PartKind { flag, noun, features } = self.kind;
        let Some(asked) = asked else {
            let features: Vec<&str> = features.iter().map(|(_, feature)| *feature).collect();
            return format!(
                "no {noun} is compiled in: build with one of the features {}",
                features.join(", ")
            );
        };
        let has: Vec<&str> = self.names().collect();
        let has = if has.is_empty() { "none".to_owned() } else { has.join(", ") };
        match features.iter().find(|(name, _)| *name == asked) {
            Some((_, feature)) => format!(
                "--{flag}={asked} is not compiled in: build with the feature {feature} (this build \
                 has {has})"
            ),
            None => format!("--{flag}={asked}: there is no such {noun} (this build has {has})"),
        }
    }
}

impl<P: ?Sized> Clone for Choices<P> {
    fn clone(&self) -> Self {
        Self { kind: self.kind, available: self.available.clone() }
    }
}

impl<P: ?Sized> fmt::Debug for Choices<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}
