//! The keys and bytes below each prefix.
//!
//! The walk reads the first key of a prefix, has the server measure the prefix, and continues
//! behind it. So its cost depends on the number of entries that it returns.
//!
//! A server knows the exact size of a prefix with a quota, but only at its newest revision. This
//! size replaces an estimate, even if the keys have changed since the walk began.

use bytes::Bytes;
use client::{Get, prefix_end};

use super::cursor::{RevisionView, keys_from, record_size};
use super::error::{KeyReadError, is_unimplemented};
use super::kubernetes;

/// The most levels below a prefix. It bounds the recursion of the walk.
pub const DEPTH_MAX: u64 = 64;

/// From etcd, prefixes up to this many keys are read. etcdd is exact up to the same number.
const SMALL_KEYS_MAX: u64 = 1_000;

/// Which entries [`usage()`] returns.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct UsageOptions {
    /// The byte that ends each level of a key.
    pub separator: u8,
    /// The levels below the prefix. More than [`DEPTH_MAX`] count as that number.
    pub depth: u64,
    /// The entries of each prefix. One more entry sums the rest.
    pub limit: usize,
    /// Whether all values are read, so that no size is estimated.
    pub is_exact: bool,
}

/// One level of all entries, separated by slashes.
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
    /// The levels between the requested prefix and this entry.
    pub depth: u64,
    /// The keys of this entry, and their bytes.
    pub size: UsageSize,
    /// What the name stands for.
    pub kind: UsageEntryKind,
}

/// What the name of an [`UsageEntry`] stands for.
#[derive(Clone, Debug)]
pub enum UsageEntryKind {
    /// A key, with the description of its Kubernetes object.
    Key(Option<String>),
    /// A prefix, with its entries in the order of keys. The last level has none.
    Prefix(Vec<UsageEntry>),
    /// All entries of a prefix beyond the limit.
    Remainder,
}

/// A number of keys, and their bytes.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct UsageSize {
    /// The exact number of keys.
    pub keys: u64,
    /// The length of the keys and their values.
    pub bytes: u64,
    /// The accuracy of `bytes`.
    pub accuracy: Accuracy,
}

/// The accuracy of a number of bytes. A sum has the worst accuracy of its terms.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum Accuracy {
    /// Every key was measured.
    #[default]
    Exact,
    /// The server has measured a sample.
    Estimated,
    /// The prefix is large, and the server can only count.
    Unknown,
}

/// Measures a prefix and the levels below it.
///
/// # Errors
///
/// If a request fails.
pub async fn usage(
    view: &RevisionView,
    prefix: Bytes,
    options: UsageOptions,
) -> Result<UsageEntry, KeyReadError> {
    let method = if options.is_exact { SizingMethod::ReadAll } else { SizingMethod::UsageRpc };
    let options = UsageOptions { depth: options.depth.min(DEPTH_MAX), ..options };
    let mut walk = UsageWalk { view, options, method, is_outdated: false, quotas: None };
    walk.visit_prefix(prefix, 0).await
}

impl UsageEntry {
    /// The entries of a prefix; none for a key.
    pub fn entries(&self) -> &[Self] {
        match &self.kind {
            UsageEntryKind::Prefix(entries) => entries,
            UsageEntryKind::Key(_) | UsageEntryKind::Remainder => &[],
        }
    }
}

impl UsageSize {
    /// The bytes, unless they are unknown.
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
    is_outdated: bool,
    /// The prefixes with quotas, once the server has been asked for them.
    quotas: Option<Result<Vec<Bytes>, client::Error>>,
}

/// How the bytes of a prefix are measured.
#[derive(Clone, Copy, PartialEq)]
enum SizingMethod {
    UsageRpc,
    ReadAll,
    /// For servers that can only count.
    ReadSmall,
}

impl UsageWalk<'_> {
    async fn visit_prefix(&mut self, name: Bytes, depth: u64) -> Result<UsageEntry, KeyReadError> {
        let is_last = depth == self.options.depth;
        let (mut size, entries) = if is_last {
            (self.measure(&name, &name).await?, Vec::new())
        } else {
            let entries = self.list_entries(&name, depth + 1).await?;
            (
                entries.iter().map(|entry| entry.size).fold(UsageSize::default(), UsageSize::plus),
                entries,
            )
        };
        // On the last level, the same request was just answered, unless the keys have changed.
        if size.accuracy == Accuracy::Estimated
            && (!is_last || self.is_outdated)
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
        let (view, separator) = (self.view, self.options.separator);
        let (mut cursor, mut entries) = (view.cursor(prefix), Vec::new());
        while let Some(record) = cursor.next().await? {
            // A copy, because the key would keep its whole page in memory.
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
            // A leading separator ends no level, so the first level of `/a/b` is `/a/`.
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

    /// Only root may list the quotas. For other users, any prefix may have one.
    async fn may_have_quota(&mut self, prefix: &Bytes) -> bool {
        if self.quotas.is_none() {
            let list = self.view.client.limits().await;
            self.quotas =
                Some(list.map(|list| list.quotas.into_iter().map(|quota| quota.prefix).collect()));
        }
        !matches!(&self.quotas, Some(Ok(prefixes)) if !prefixes.contains(prefix))
    }

    /// The size of a prefix, if the server knows it exactly.
    async fn exact_size(&self, prefix: &Bytes) -> Result<Option<UsageSize>, KeyReadError> {
        let view = self.view;
        let revision = if view.is_current { 0 } else { view.revision() };
        let result = view.client.usage(keys_from(prefix, prefix), revision).await;
        let usage = result.map_err(KeyReadError::Usage)?;
        let size = UsageSize { keys: usage.keys, bytes: usage.bytes, accuracy: Accuracy::Exact };
        Ok((!usage.estimated).then_some(size))
    }

    /// Measures the keys with a prefix, from `start` on.
    async fn measure(&mut self, prefix: &Bytes, start: &Bytes) -> Result<UsageSize, KeyReadError> {
        let view = self.view;
        if self.method == SizingMethod::UsageRpc {
            // A walk of one request needs no fixed revision, so a quota's count can answer it.
            let is_newest = view.is_current && self.options.depth == 0;
            let revision = if is_newest { 0 } else { view.revision() };
            match view.client.usage(keys_from(prefix, start), revision).await {
                Ok(usage) => {
                    self.is_outdated =
                        !is_newest && usage.header.unwrap_or_default().revision > view.revision();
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
        let (mut cursor, mut sum) = (view.cursor(prefix), UsageSize::default());
        cursor.seek(start.clone());
        while let Some(record) = cursor.next().await? {
            sum = sum.plus(UsageSize::single_key(record_size(&record)));
        }
        Ok(sum)
    }
}
