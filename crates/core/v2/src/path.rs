//! Paths. They have etcd's form: `/1/…` for the keys of clients, and `/2/…` for users and roles.

use alloc::vec::Vec;

use bytes::Bytes;

/// The most names in the path of a node. Listings and their encodings recurse this deeply.
pub const DEPTH_MAX: usize = 100;

/// The limit of a path's length multiplied by its depth. One request can create all directories of
/// its path, and the record of each contains a part of the path.
const PATH_BYTES_MAX: usize = 8 << 20;

/// The directory of the keys of clients. It always exists, and has no record.
pub(crate) const KEYS: &[u8] = b"/1";

/// The directory of users and roles.
const AUTH: &[u8] = b"/2";

/// The [record](Path::auth) that is `true` while the authentication of the v2 API is enabled.
pub const ENABLED: &str = "/enabled";

/// The [directory](Path::auth) of users.
pub const USERS: &str = "/users";

/// The [directory](Path::auth) of roles.
pub const ROLES: &str = "/roles";

/// A path without empty names, `.` and `..`. It cannot lead from one subtree into the other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path(pub(crate) Bytes);

impl Path {
    /// The path of a client's key, such as `/a/b`.
    #[must_use]
    pub fn key(path: &[u8]) -> Self {
        Self(clean(KEYS, path))
    }

    /// A path among users and roles, such as `/users/root`.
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

    /// The path within its subtree. It is empty for the subtree's root.
    #[must_use]
    pub fn relative(&self) -> &[u8] {
        relative(&self.0)
    }

    /// Whether the path is too deep or too long for a node.
    #[must_use]
    pub fn is_too_long(&self) -> bool {
        let depth = self.relative().iter().filter(|byte| **byte == b'/').count();
        depth > DEPTH_MAX || depth.saturating_mul(self.0.len()) > PATH_BYTES_MAX
    }

    /// The directories above the node, from the top down.
    pub(crate) fn ancestors(&self) -> impl Iterator<Item = Self> {
        (1..self.0.len()).filter(|at| self.0[*at] == b'/').map(|at| Self(self.0.slice(..at)))
    }
}

/// A stored path without the name of its subtree.
pub(crate) fn relative(path: &[u8]) -> &[u8] {
    path.get(KEYS.len()..).unwrap_or_default()
}

/// The rest of a path that is below the directory. It begins with a slash.
pub(crate) fn strip_directory<'a>(directory: &[u8], path: &'a [u8]) -> Option<&'a [u8]> {
    path.strip_prefix(directory).filter(|rest| rest.starts_with(b"/"))
}

/// Whether a name in this part of a path begins with an underscore.
pub(crate) fn has_hidden_name(suffix: &[u8]) -> bool {
    suffix.windows(2).any(|pair| pair == b"/_")
}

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
