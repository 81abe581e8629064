//! Read access to an immutable view of the v2 store, the tree of directories and files behind
//! etcd's v2 API.

use alloc::vec::Vec;
use core::fmt;

use backend::{Fault, Step, View};

use crate::message::{Code, Counters, Node, Rejection};
use crate::path::{ENABLED, KEYS, Path, ROLES, USERS};
use crate::table::{self, StoreHeader, Summary};

/// The memory limit for a listing. The JSON response needs about the same amount again, and both
/// must fit on a member with 1 GiB of memory. Tests use a small limit, so that they can reach it.
const LISTING_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 128 << 20 };

/// The `recursive` parameter of a read or watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only the node itself. A listing also includes a directory's direct children.
    Node,
    /// The node and all its descendants.
    Tree,
}

/// A node and its listed descendants.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// The node.
    pub node: Node,
    /// The children that are not hidden, sorted by name.
    pub children: Vec<Listing>,
}

/// The v2 store, as of one view of the storage engine.
pub struct Store<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) header: StoreHeader,
}

impl<'a> Store<'a> {
    /// Opens the store. This reads one record.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine reports a fault.
    pub fn open(view: &'a dyn View) -> Result<Self, Fault> {
        Ok(Self { view, header: StoreHeader::read(view)? })
    }

    /// Returns the store's index and size.
    #[must_use]
    pub fn summary(&self) -> Summary {
        self.header.summary()
    }

    /// Returns the write counters.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.header.counters
    }

    /// Reads a node, and lists it if it is a directory. An expired node stays visible until a [sync
    /// request](crate::Request::sync) removes it.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine reports a fault. The inner error means that the node is missing,
    /// or that the listing is too large.
    pub fn get(&self, path: &Path, scope: Scope) -> Result<Result<Listing, Rejection>, Fault> {
        Ok(self.get_within(path, scope, usize::MAX)?.unwrap_or_else(|| Err(self.too_large())))
    }

    /// Like [`get`](Self::get), but with a lower memory limit. Returns `None` if the listing needs
    /// more than about `bytes_max` bytes, so that the caller can retry with a higher limit. If
    /// `bytes_max` is already at least the fixed limit of `get`, the listing is rejected instead.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`get`](Self::get).
    pub fn get_within(
        &self,
        path: &Path,
        scope: Scope,
        bytes_max: usize,
    ) -> Result<Option<Result<Listing, Rejection>>, Fault> {
        let mut listing = match table::locate(self.view, path)?.into_node(self.header.index) {
            Ok(node) => Listing { node, children: Vec::new() },
            Err(rejection) => return Ok(Some(Err(rejection))),
        };
        // `list` stops at the fixed limit. Start the count `bytes_max` below that limit, so that it
        // stops after `bytes_max` bytes.
        let mut bytes = LISTING_BYTES_MAX.saturating_sub(bytes_max);
        self.list(&mut listing, scope, &mut bytes)?;
        if bytes > LISTING_BYTES_MAX {
            return Ok((bytes_max >= LISTING_BYTES_MAX).then(|| Err(self.too_large())));
        }
        Ok(Some(Ok(listing)))
    }

    fn too_large(&self) -> Rejection {
        let cause = b"the listing is too large; read its directories separately";
        Rejection::new(Code::Internal, cause, self.header.index)
    }

    /// Reads a node without listing it.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine reports a fault.
    pub fn node(&self, path: &Path) -> Result<Option<Node>, Fault> {
        table::node(self.view, path)
    }

    /// Reads all nodes of both subtrees, including hidden ones. A directory precedes its contents.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine reports a fault.
    pub fn nodes(&self) -> Result<Vec<Node>, Fault> {
        let mut nodes = Vec::new();
        table::scan(self.view, table::NODES, table::NODES, &mut |key, record| {
            nodes.push(table::scanned_node(key, record)?);
            Ok(Step::Next)
        })?;
        Ok(nodes)
    }

    /// Returns the earliest expiry as a Unix time in nanoseconds, or `None` if no node has a TTL.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine reports a fault.
    pub fn next_expiry_ns(&self) -> Result<Option<i64>, Fault> {
        Ok(table::first_expiry(self.view, table::EXPIRIES)?.map(|(time_ns, _)| time_ns))
    }

    /// Returns whether v2 authentication is enabled, which the [`ENABLED`] record stores.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine reports a fault.
    pub fn is_auth_enabled(&self) -> Result<bool, Fault> {
        let value = self.node(&Path::auth(ENABLED.as_bytes()))?.and_then(|node| node.value);
        Ok(value.is_some_and(|value| value == "true"))
    }

    /// Returns whether the store contains any keys, directories, users or roles.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine reports a fault.
    pub fn has_data(&self) -> Result<bool, Fault> {
        Ok(table::has_children(self.view, KEYS)?
            || table::has_children(self.view, &Path::auth(USERS.as_bytes()).0)?
            || table::has_children(self.view, &Path::auth(ROLES.as_bytes()).0)?)
    }

    /// Adds the children to `listing`, and their memory use to `bytes`. Stops once `bytes` exceeds
    /// the limit.
    fn list(&self, listing: &mut Listing, scope: Scope, bytes: &mut usize) -> Result<(), Fault> {
        if !listing.node.is_directory || *bytes > LISTING_BYTES_MAX {
            return Ok(());
        }
        let prefix = table::children_prefix(&listing.node.path);
        table::scan(self.view, &prefix, &prefix, &mut |key, record| {
            let name = &key[prefix.len()..];
            // This is a descendant of a child, so skip that child's whole subtree.
            if let Some(slash) = name.iter().position(|byte| *byte == b'/') {
                return Ok(Step::Seek(table::after_prefix(&key[..=prefix.len() + slash])));
            }
            if !name.starts_with(b"_") {
                let node = table::scanned_node(key, record)?;
                *bytes += size_of::<Listing>() + table::accounted_size(&node);
                listing.children.push(Listing { node, children: Vec::new() });
            }
            Ok(if *bytes > LISTING_BYTES_MAX { Step::Stop } else { Step::Next })
        })?;
        if scope == Scope::Tree {
            for child in &mut listing.children {
                self.list(child, scope, bytes)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Store<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("header", &self.header).finish_non_exhaustive()
    }
}
