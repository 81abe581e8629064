//! Recognizes the objects that the Kubernetes API server stores in etcd.

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

/// The maximum length of an object's description. Kubernetes names are at most 253 bytes, so a
/// value with a longer description is not a Kubernetes object.
const DESCRIPTION_BYTES_MAX: usize = 512;

/// The prefix of the API server's keys, unless `--etcd-prefix` changes it.
const KEY_PREFIX: &[u8] = b"/registry/";

/// The first bytes of an encrypted value.
pub(super) const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";

/// The magic bytes of protobuf, CBOR and encrypted values.
const VALUE_PREFIXES: [&[u8]; 3] = [b"k8s\0", b"\xd9\xd9\xf7", ENCRYPTED_PREFIX];

/// Kubernetes' `runtime.Unknown`, the envelope around every protobuf-encoded object.
#[derive(Message)]
struct Envelope {
    #[prost(message, required, tag = "1")]
    type_meta: TypeMeta,
    #[prost(bytes = "bytes", tag = "2")]
    raw: Bytes,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "2")]
    kind: String,
}

/// The one field that all protobuf-encoded objects have in common.
#[derive(Message)]
struct StoredObject {
    #[prost(message, required, tag = "1")]
    metadata: Metadata,
}

#[derive(Deserialize, Message)]
#[serde(default)]
struct Metadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

/// The identifying fields of a custom resource, which is stored as JSON.
#[derive(Deserialize)]
struct CustomResource {
    #[serde(rename = "apiVersion")]
    _api_version: String,
    kind: String,
    metadata: Metadata,
}

/// Returns whether a key belongs to Kubernetes. The API server's watch cache assumes that each
/// revision changes one object, so such keys must not share a transaction.
pub(super) fn is_object(key: &[u8], value: &Bytes) -> bool {
    key.starts_with(KEY_PREFIX) || has_object_format(value)
}

/// Returns whether a value is in one of the API server's formats. Other applications use its key
/// prefix too.
pub(super) fn has_object_format(value: &Bytes) -> bool {
    VALUE_PREFIXES.iter().any(|prefix| value.starts_with(prefix))
        || describe_object(value).is_some()
}

/// Returns an object's kind and name, such as `Pod default/web`, or `None` if `value` is not a
/// Kubernetes object. The result is not escaped.
pub fn describe_object(value: &Bytes) -> Option<String> {
    let description = if let Some(rest) = value.strip_prefix(ENCRYPTED_PREFIX) {
        let provider = &rest[..rest.iter().position(|byte| *byte == b':')?];
        format!("encrypted with {}", str::from_utf8(provider).ok()?)
    } else if let Some(rest) = value.strip_prefix(b"k8s\0") {
        let Envelope { type_meta, raw } = Envelope::decode(value.slice_ref(rest)).ok()?;
        // The envelope gives the kind even if the object inside uses another encoding.
        format_name(&type_meta.kind, &StoredObject::decode(raw).unwrap_or_default().metadata)?
    } else if value.starts_with(b"{") {
        let resource: CustomResource = serde_json::from_slice(value).ok()?;
        format_name(&resource.kind, &resource.metadata)?
    } else {
        return None;
    };
    (description.len() <= DESCRIPTION_BYTES_MAX).then_some(description)
}

fn format_name(kind: &str, metadata: &Metadata) -> Option<String> {
    match (kind, &*metadata.namespace, &*metadata.name) {
        ("", _, _) => None,
        (_, _, "") => Some(kind.to_owned()),
        (_, "", name) => Some(format!("{kind} {name}")),
        (_, namespace, name) => Some(format!("{kind} {namespace}/{name}")),
    }
}
