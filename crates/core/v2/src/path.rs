//! Node paths in the v2 store. As in etcd, client keys are under `/1`, and users and roles under
//! `/2`.

use alloc::vec::Vec;

use bytes::Bytes;

/// The maximum depth of a node. It bounds the recursion in building and encoding a listing.
pub const DEPTH_MAX: usize = 100;

/// The limit on a path's length multiplied by its depth. That product bounds how much one request
/// can write: the request can create every directory in its path, and each directory's record
/// contains a prefix of the path.
const PATH_BYTES_MAX: usize = 8 << 20;

/// The root directory of client keys. It always exists, and has no record.
pub(crate) const KEYS: &[u8] = b"/1";

/// The root directory of users and roles.
const AUTH: &[u8] = b"/2";

/// The path, in the [auth subtree](Path::auth), of the record that is `true` while v2
/// authentication is enabled.
pub const ENABLED: &str = "/enabled";

/// The directory of users, in the [auth subtree](Path::auth).
pub const USERS: &str = "/users";

/// The directory of roles, in the [auth subtree](Path::auth).
pub const ROLES: &str = "/roles";

/// A normalized path: it has no empty, `.` or `..` segments, so it cannot escape its subtree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path(pub(crate) Bytes);

impl Path {
    /// Returns the path of a client key, such as `/a/b`.
    #[must_use]
    pub fn key(path: &[u8]) -> Self {
        Self(clean(KEYS, path))
    }

    /// Returns a path in the subtree of users and roles, such as `/users/root`.
    #[must_use]
    pub fn auth(path: &[u8]) -> Self {
        Self(clean(AUTH, path))
    }

    /// Parses a path as etcd stores it. Returns `None` if it is in neither subtree.
    #[must_use]
    pub fn stored(path: &[u8]) -> Option<Self> {
        let path = clean(b"", path);
        let is_in = |root: &[u8]| path == root || strip_directory(root, &path).is_some();
        (is_in(KEYS) || is_in(AUTH)).then_some(Self(path))
    }

    /// Returns the path without the subtree prefix. It is empty for the subtree's root.
    #[must_use]
    pub fn relative(&self) -> &[u8] {
        relative(&self.0)
    }

    /// Returns whether the path is too deep or too long for a node.
    #[must_use]
    pub fn is_too_long(&self) -> bool {
        let depth = self.relative().iter().filter(|byte| **byte == b'/').count();
        depth > DEPTH_MAX || depth.saturating_mul(self.0.len()) > PATH_BYTES_MAX
    }

    /// Returns the node's ancestor directories, from the root down.
    pub(crate) fn ancestors(&self) -> impl Iterator<Item = Self> {
        (1..self.0.len()).filter(|at| self.0[*at] == b'/').map(|at| Self(self.0.slice(..at)))
    }
}

/// Strips the subtree prefix from a stored path.
pub(crate) fn relative(path: &[u8]) -> &[u8] {
    path.get(KEYS.len()..).unwrap_or_default()
}

/// If `path` is under `directory`, returns the remainder, which starts with a slash.
pub(crate) fn strip_directory<'a>(directory: &[u8], path: &'a [u8]) -> Option<&'a [u8]> {
    path.strip_prefix(directory).filter(|rest| rest.starts_with(b"/"))
}

/// Returns whether any segment of `suffix` is hidden, which means that it starts with an
/// underscore.
pub(crate) fn has_hidden_name(suffix: &[u8]) -> bool {
    suffix.windows(2).any(|pair| pair == b"/_")
}

/// Appends `path` to `root`, and normalizes it. A `..` segment never leaves `root`.
fn clean(root: &[u8], path: &[u8]) -> Bytes {
    let mut cleaned = Vec::with_capacity(root.len() + path.len() + 1);
    cleaned.extend_from_slice(root);
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => {
                let last = cleaned.iter().rposition(|byte| *byte == b'/');
                cleaned.truncate(last.unwrap_or(0).max(root.len()));
            }
            _ => {
                cleaned.push(b'/');
                cleaned.extend_from_slice(name);
            }
        }
    }
    cleaned.into()
}
