//! Measures the keys and bytes under each prefix, for `etcdctl du` and `tree`.
//!
//! The keys are walked like a directory tree, at the fixed revision of a [`RevisionView`]. The walk
//! reads the first key of a prefix, requests the size of that prefix from the server, and then
//! skips past it. Its cost therefore depends on the number of entries that it returns, not on the
//! number of keys.
//!
//! etcdd estimates the size of a large prefix. However, if a prefix has a quota, etcdd tracks its
//! exact size at the latest revision. That exact size is used instead of the estimate, even if keys
//! have changed since the walk started.

use bytes::Bytes;
use client::{Get, prefix_end};

use super::cursor::{RevisionView, keys_from, record_size};
use super::error::{KeyReadError, is_unimplemented};
use super::kubernetes;

/// The maximum number of levels under a prefix. It bounds the walk's recursion.
pub const DEPTH_MAX: u64 = 64;

/// On etcd, which can only count keys, a prefix with up to this many keys is read in full to get
/// its size. etcdd reports exact sizes up to the same limit.
const SMALL_KEYS_MAX: u64 = 1_000;

/// Options for [`usage()`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct UsageOptions {
    /// The byte that ends each level of a key.
    pub separator: u8,
    /// The number of levels under the prefix, capped at [`DEPTH_MAX`].
    pub depth: u64,
    /// The maximum number of entries per prefix. One extra entry sums up the rest.
    pub limit: usize,
    /// Whether to read all values, so that no size is estimated.
    pub is_exact: bool,
}

/// The default lists all entries of one level, with `/` as the separator.
impl Default for UsageOptions {
    fn default() -> Self {
        Self { separator: b'/', depth: 1, limit: usize::MAX, is_exact: false }
    }
}

/// A key or a prefix, with its size.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct UsageEntry {
    /// The whole key or prefix.
    pub name: Bytes,
    /// The number of levels between the requested prefix and this entry.
    pub depth: u64,
    /// The number of keys in this entry, and their size.
    pub size: UsageSize,
    /// Whether the entry is a key, a prefix or the remainder of a prefix.
    pub kind: UsageEntryKind,
}

/// The kind of a [`UsageEntry`].
#[derive(Clone, Debug)]
pub enum UsageEntryKind {
    /// A key, with a description if it holds a Kubernetes object.
    Key(Option<String>),
    /// A prefix, with its entries in key order. At the deepest level, the list is empty.
    Prefix(Vec<UsageEntry>),
    /// The sum of a prefix's entries beyond the limit.
    Remainder,
}

/// A number of keys, and their total size.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct UsageSize {
    /// The exact number of keys.
    pub keys: u64,
    /// The total length of the keys and their values.
    pub bytes: u64,
    /// The accuracy of `bytes`.
    pub accuracy: Accuracy,
}

/// The accuracy of a size. A sum has the worst accuracy of its terms.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum Accuracy {
    /// Every key was measured.
    #[default]
    Exact,
    /// The server extrapolated from a sample.
    Estimated,
    /// The size is unknown, because the prefix is large and the server can only count keys.
    Unknown,
}

/// Measures a prefix and the levels below it.
///
/// # Errors
///
/// Returns an error if a request fails.
pub async fn usage(
    view: &RevisionView,
    prefix: Bytes,
    options: UsageOptions,
) -> Result<UsageEntry, KeyReadError> {
    let method = if options.is_exact { SizingMethod::ReadAll } else { SizingMethod::UsageRpc };
    let options = UsageOptions { depth: options.depth.min(DEPTH_MAX), ..options };
    let mut walk = UsageWalk { view, options, method, is_view_outdated: false, quotas: None };
    walk.visit_prefix(prefix, 0).await
}

impl UsageEntry {
    /// Returns the entries of a prefix, or an empty slice for other kinds.
    pub fn entries(&self) -> &[Self] {
        match &self.kind {
            UsageEntryKind::Prefix(entries) => entries,
            UsageEntryKind::Key(_) | UsageEntryKind::Remainder => &[],
        }
    }
}

impl UsageSize {
    /// Returns the size in bytes, unless it is unknown.
    pub fn known_bytes(self) -> Option<u64> {
        (self.accuracy != Accuracy::Unknown).then_some(self.bytes)
    }

    fn single_key(bytes: usize) -> Self {
        Self { keys: 1, bytes: bytes as u64, accuracy: Accuracy::Exact }
    }

    fn plus(self, other: Self) -> Self {
        let accuracy = self.accuracy.max(other.accuracy);
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes, accuracy }
    }
}

struct UsageWalk<'a> {
    view: &'a RevisionView,
    options: UsageOptions,
    method: SizingMethod,
    /// Whether the server has a newer revision than the view.
    is_view_outdated: bool,
    /// The prefixes that have quotas, fetched on first use.
    quotas: Option<Result<Vec<Bytes>, client::Error>>,
}

/// How the size of a prefix is measured.
#[derive(Clone, Copy, PartialEq)]
enum SizingMethod {
    /// Send etcdd's `Usage` RPC.
    UsageRpc,
    /// Read every key and value.
    ReadAll,
    /// Read only small prefixes. This is the fallback for servers without the `Usage` RPC.
    ReadSmall,
}

impl UsageWalk<'_> {
    async fn visit_prefix(&mut self, name: Bytes, depth: u64) -> Result<UsageEntry, KeyReadError> {
        let is_deepest_level = depth == self.options.depth;
        let (mut size, entries) = if is_deepest_level {
            (self.measure(&name, &name).await?, Vec::new())
        } else {
            let entries = self.list_entries(&name, depth + 1).await?;
            (
                entries.iter().map(|entry| entry.size).fold(UsageSize::default(), UsageSize::plus),
                entries,
            )
        };
        // If the prefix has a quota, replace the estimate with its exact size. At the deepest
        // level, `measure` has already returned that size, unless the server has moved past the
        // view's revision.
        if size.accuracy == Accuracy::Estimated
            && (!is_deepest_level || self.is_view_outdated)
            && self.may_have_quota(&name).await
        {
            size = self.exact_size(&name).await?.unwrap_or(size);
        }
        Ok(UsageEntry { name, depth, size, kind: UsageEntryKind::Prefix(entries) })
    }

    async fn list_entries(
        &mut self,
        prefix: &Bytes,
        depth: u64,
    ) -> Result<Vec<UsageEntry>, KeyReadError> {
        let view = self.view;
        let separator = self.options.separator;
        let mut cursor = view.cursor(prefix);
        let mut entries = Vec::new();
        while let Some(record) = cursor.next().await? {
            // Copy the key, because a slice would keep its whole page in memory.
            let key = Bytes::copy_from_slice(&record.key);
            if entries.len() == self.options.limit {
                let size = self.measure(prefix, &key).await?;
                entries.push(UsageEntry {
                    name: prefix.clone(),
                    depth,
                    size,
                    kind: UsageEntryKind::Remainder,
                });
                break;
            }
            // A leading separator does not end a level, so the first level of `/a/b` is `/a/`.
            if let Some(end) = (prefix.len() + 1..key.len()).find(|index| key[*index] == separator)
            {
                cursor.seek(prefix_end(&key[..=end]));
                entries.push(Box::pin(self.visit_prefix(key.slice(..=end), depth)).await?);
            } else {
                let kind = UsageEntryKind::Key(kubernetes::describe_object(&record.value));
                entries.push(UsageEntry {
                    name: key,
                    depth,
                    size: UsageSize::single_key(record_size(&record)),
                    kind,
                });
            }
        }
        Ok(entries)
    }

    /// Returns whether `prefix` may have a quota. Only root can list quotas, so for other users
    /// this is always true.
    async fn may_have_quota(&mut self, prefix: &Bytes) -> bool {
        if self.quotas.is_none() {
            let list = self.view.client.limits().await;
            self.quotas =
                Some(list.map(|list| list.quotas.into_iter().map(|quota| quota.prefix).collect()));
        }
        !matches!(&self.quotas, Some(Ok(prefixes)) if !prefixes.contains(prefix))
    }

    /// Returns the size of a prefix, if the server knows it exactly.
    async fn exact_size(&self, prefix: &Bytes) -> Result<Option<UsageSize>, KeyReadError> {
        let view = self.view;
        let revision = if view.is_current { 0 } else { view.revision() };
        let result = view.client.usage(keys_from(prefix, prefix), revision).await;
        let usage = result.map_err(KeyReadError::Usage)?;
        let size = UsageSize { keys: usage.keys, bytes: usage.bytes, accuracy: Accuracy::Exact };
        Ok((!usage.estimated).then_some(size))
    }

    /// Measures the keys under `prefix`, from `start` on.
    async fn measure(&mut self, prefix: &Bytes, start: &Bytes) -> Result<UsageSize, KeyReadError> {
        let view = self.view;
        if self.method == SizingMethod::UsageRpc {
            // A walk with a single request needs no pinned revision. At the latest revision, the
            // server can use a quota's exact counters.
            let reads_latest_revision = view.is_current && self.options.depth == 0;
            let revision = if reads_latest_revision { 0 } else { view.revision() };
            match view.client.usage(keys_from(prefix, start), revision).await {
                Ok(usage) => {
                    self.is_view_outdated = !reads_latest_revision
                        && usage.header.unwrap_or_default().revision > view.revision();
                    let accuracy =
                        if usage.estimated { Accuracy::Estimated } else { Accuracy::Exact };
                    return Ok(UsageSize { keys: usage.keys, bytes: usage.bytes, accuracy });
                }
                Err(error) if is_unimplemented(&error) => self.method = SizingMethod::ReadSmall,
                Err(error) => return Err(KeyReadError::Usage(error)),
            }
        }
        if self.method == SizingMethod::ReadSmall {
            let count_response = view.get(Get::new(keys_from(prefix, start)).count_only()).await?;
            let keys = count_response.count.unsigned_abs();
            if keys > SMALL_KEYS_MAX {
                return Ok(UsageSize { keys, bytes: 0, accuracy: Accuracy::Unknown });
            }
        }
        let mut cursor = view.cursor(prefix);
        let mut sum = UsageSize::default();
        cursor.seek(start.clone());
        while let Some(record) = cursor.next().await? {
            sum = sum.plus(UsageSize::single_key(record_size(&record)));
        }
        Ok(sum)
    }
}
