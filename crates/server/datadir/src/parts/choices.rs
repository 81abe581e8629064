//! A list of interchangeable components, such as engines, from which a flag chooses one by name.

use std::fmt;
use std::sync::Arc;

use crate::Unavailable;

/// The available components of one kind, by name. Clones share the components.
pub struct Choices<P: ?Sized> {
    kind: PartKind,
    available: Vec<(String, Arc<P>)>,
}

/// Names that a component cannot have, because data directories use them for other files. The
/// prefix `raft-` is reserved too.
const RESERVED_NAMES: [&str; 6] = ["parts", "reserve", "snap", "spool", "tmp", "wal"];

/// Describes a kind of component, such as engines, for error messages.
#[derive(Clone, Copy, Debug)]
pub struct PartKind {
    /// The flag that chooses a component of this kind.
    pub flag: &'static str,
    /// The name of this kind in messages, such as "engine".
    pub noun: &'static str,
    /// The names of etcdd's built-in components, each with the Cargo feature that compiles it in.
    pub features: &'static [(&'static str, &'static str)],
}

impl<P: ?Sized> Choices<P> {
    /// Creates a list from named components. The first one is the default.
    #[must_use]
    pub fn of<const N: usize>(kind: PartKind, parts: [(&str, Arc<P>); N]) -> Self {
        let available = parts.map(|(name, part)| (name.to_owned(), part)).into();
        Self { kind, available }
    }

    /// Adds a component at the end of the list, and removes any other with the same name.
    ///
    /// # Panics
    ///
    /// Panics if the name is empty, contains anything but lowercase letters, digits and dashes, or
    /// is reserved for other files in a data directory. Component names are used in paths.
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

    /// Removes the component with this name, if there is one.
    pub fn withdraw(&mut self, name: &str) {
        self.available.retain(|(available, _)| available != name);
    }

    /// Returns the component names. The first one is the default.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.available.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the name of the first component that satisfies `predicate`.
    pub fn first_that(&self, predicate: impl Fn(&P) -> bool) -> Option<&str> {
        let found = self.available.iter().find(|(_, part)| predicate(part));
        found.map(|(name, _)| name.as_str())
    }

    /// Returns the component with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Arc<P>> {
        let found = self.available.iter().find(|(available, _)| available == name);
        found.map(|(_, part)| Arc::clone(part))
    }

    /// Returns the requested component and its name, or the default if `requested` is `None`.
    ///
    /// # Errors
    ///
    /// Fails if there is no such component.
    pub fn choose(&self, requested: Option<&str>) -> Result<(String, Arc<P>), Unavailable> {
        let found = match requested {
            None => self.available.first().cloned(),
            Some(requested) => self.get(requested).map(|part| (requested.to_owned(), part)),
        };
        found.ok_or_else(|| Unavailable(self.unavailable_message(requested)))
    }

    /// Explains why a component is not available, and which feature would compile it in.
    fn unavailable_message(&self, value: Option<&str>) -> String {
        let PartKind { flag, noun, features } = self.kind;
        let Some(value) = value else {
            let features: Vec<&str> = features.iter().map(|(_, feature)| *feature).collect();
            return format!(
                "no {noun} is compiled in: build with one of the features {}",
                features.join(", ")
            );
        };
        let names: Vec<&str> = self.names().collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        match features.iter().find(|(name, _)| *name == value) {
            Some((_, feature)) => format!(
                "--{flag}={value} is not compiled in: build with the feature {feature} (this build \
                 has {names})"
            ),
            None => format!("--{flag}={value}: there is no such {noun} (this build has {names})"),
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
