//! Finds Kubernetes objects that the API server may be unable to decrypt after an import or a
//! rollback writes them.
//!
//! A single such object makes every list request for its resource type fail. The API server's
//! encryption configuration is not visible from etcd, so the available encryption keys are inferred
//! from the objects that are currently stored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::{Client, Reason};

use super::cursor::RevisionView;
use super::error::KeyReadError;
use super::json::escape;
use super::kubernetes::{ENCRYPTED_PREFIX, is_object};

/// The maximum number of (resource type, encryption key) pairs to check. Each check needs a scan.
/// The largest clusters have a few thousand resource types.
const COMBINATIONS_MAX: usize = 16_384;

/// An encryption provider and key name, such as `aescbc:v1:key1`, or `None` for plaintext.
type EncryptionKeyName = Option<Bytes>;

/// The encryption keys of the values that are about to be written.
#[derive(Debug, Default)]
pub struct EncryptionKeys {
    /// The number of values for each pair of resource prefix and encryption key.
    counts: BTreeMap<(Bytes, EncryptionKeyName), u64>,
    /// The number of values that were not tracked because `counts` was full.
    unchecked: u64,
}

impl EncryptionKeys {
    /// Records a value that is about to be written.
    pub fn add(&mut self, key: &[u8], value: &Bytes) {
        if !is_object(key, value) {
            return;
        }
        let combination = (resource_prefix(key), encryption_key_name(value));
        if self.counts.len() < COMBINATIONS_MAX || self.counts.contains_key(&combination) {
            *self.counts.entry(combination).or_default() += 1;
        } else {
            self.unchecked += 1;
        }
    }

    /// Describes each recorded encryption key that no stored object uses, or that cannot be
    /// checked.
    pub async fn problems(&self, client: &Client) -> Vec<String> {
        let mut problems = Vec::new();
        for ((prefix, name), count) in &self.counts {
            let values = format!("values for {} ({count})", escape(prefix));
            problems.extend(match (is_in_use(client, prefix, name).await, name) {
                (Ok(true), _) => None,
                (Ok(false), Some(name)) => Some(format!(
                    "{values} are encrypted with the key {}, which no current object under that \
                     prefix uses",
                    escape(name)
                )),
                (Ok(false), None) => Some(format!(
                    "{values} are not encrypted, but all current objects under that prefix are"
                )),
                // A user needs permission only for the keys to write, and nothing suggests that
                // this cluster has encryption.
                (Err(KeyReadError::Range { source, .. }), None)
                    if source.reason() == Reason::PermissionDenied =>
                {
                    None
                }
                (Err(error), _) => {
                    Some(format!("cannot check the encryption of {values}: {error}"))
                }
            });
        }
        if self.unchecked > 0 {
            problems.push(format!(
                "the encryption of some values ({}) is not checked, because they have more than \
                 {COMBINATIONS_MAX} resource types and keys; use a longer prefix",
                self.unchecked
            ));
        }
        problems
    }
}

/// Returns whether any stored object uses the encryption key `name`. Encryption is configured per
/// resource type, so other types are checked only if the type under `prefix` has no objects.
/// If there are no objects at all, no API server can have retired the key.
async fn is_in_use(
    client: &Client,
    prefix: &Bytes,
    name: &EncryptionKeyName,
) -> Result<bool, KeyReadError> {
    let mut key_names = scan_key_names(client, prefix, name).await?;
    if key_names.is_empty() && name.is_some() {
        key_names = scan_key_names(client, &first_segments(prefix, 1), name).await?;
    }
    Ok(key_names.contains(name) || key_names.is_empty())
}

/// Returns the encryption keys of the objects under `prefix`, stopping as soon as it finds
/// `wanted`.
async fn scan_key_names(
    client: &Client,
    prefix: &Bytes,
    wanted: &EncryptionKeyName,
) -> Result<BTreeSet<EncryptionKeyName>, KeyReadError> {
    let view = RevisionView::open(client.clone(), "the cluster".to_owned(), prefix, 0).await?;
    let mut records = view.scan(prefix);
    let mut key_names = BTreeSet::new();
    while !key_names.contains(wanted)
        && let Some(record) = records.next().await?
    {
        key_names.insert(encryption_key_name(&record.value));
    }
    Ok(key_names)
}

/// Extracts the encryption key's name from a value that starts with
/// `k8s:enc:PROVIDER:VERSION:NAME:`.
fn encryption_key_name(value: &[u8]) -> EncryptionKeyName {
    let rest = value.strip_prefix(ENCRYPTED_PREFIX)?;
    let fields: Vec<&[u8]> = rest.splitn(4, |byte| *byte == b':').take(3).collect();
    Some(fields.join(&b':').into())
}

/// Returns the prefix of a key's resource type. For a custom resource, this includes the API group,
/// which is recognized by its dot.
fn resource_prefix(key: &[u8]) -> Bytes {
    let root = first_segments(key, 1);
    let prefix = first_segments(key, 2);
    if prefix[root.len()..].contains(&b'.') { first_segments(key, 3) } else { prefix }
}

/// Returns the first `count` path segments of a key, such as `/registry/secrets/` for two.
fn first_segments(key: &[u8], count: usize) -> Bytes {
    let slashes = (1..key.len()).filter(|index| key[*index] == b'/');
    Bytes::copy_from_slice(slashes.take(count).last().map_or(key, |last| &key[..=last]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_by_resource_type_and_encryption_key() {
        let mut keys = EncryptionKeys::default();
        for (key, value) in [
            ("/registry/secrets/a/one", "k8s:enc:aescbc:v1:old:se:cret"),
            ("/registry/secrets/b/two", "k8s:enc:aescbc:v1:old:other"),
            ("/registry/health", "plain"),
            ("/registry/example.com/widgets/a/one", "plain"),
            ("/custom/secrets/one", "k8s:enc:kms:v2:vault:secret"),
            ("/app/secrets/one", "plain"),
        ] {
            keys.add(key.as_bytes(), &value.into());
        }
        let expected = [
            (("/custom/secrets/".into(), Some("kms:v2:vault".into())), 1),
            (("/registry/".into(), None), 1),
            (("/registry/example.com/widgets/".into(), None), 1),
            (("/registry/secrets/".into(), Some("aescbc:v1:old".into())), 2),
        ];
        assert_eq!(keys.counts, expected.into());

        (0..COMBINATIONS_MAX)
            .for_each(|index| keys.add(format!("/registry/{index}/a").as_bytes(), &"".into()));
        assert_eq!((keys.counts.len(), keys.unchecked), (COMBINATIONS_MAX, 4));
    }
}
