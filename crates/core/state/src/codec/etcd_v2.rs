//! Decodes and encodes the v2 API requests that etcd writes to the Raft log. etcd 3.4 and 3.5 also
//! use them to publish member attributes and the cluster version.
//!
//! Such an entry never decodes as a [`Command`]: its path starts with a slash, and that byte is not
//! a valid protobuf tag. A request without a path fails too, because its field 5 has a different
//! wire type.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message;
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use serde::{Deserialize, Serialize};
use units::{Entry, EntryKind};
use v2store::{Action, Method, Path, Request};

use crate::Command;

const VERSION_PATH: &str = "/0/version";

/// The prefix and suffix around the hexadecimal member ID in the path of a member's attributes.
const ATTRIBUTES_PATH: [&str; 2] = ["/0/members/", "/attributes"];

/// The most bytes of a method or path that an error message includes. This is enough to recognize a
/// key.
const DISPLAYED_BYTES_MAX: usize = 256;

/// etcd creates a node without a TTL if its expiry time is before the year 2000. A very long TTL
/// overflows to such a time.
const EARLIEST_EXPIRY_NS: i64 = 946_684_800_000_000_000;

/// The fields of etcd's v2 request that determine its effect. Times are nanoseconds since the Unix
/// epoch.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct V2Request {
    /// The request ID.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// `PUT`, `POST`, `DELETE`, `QGET` or `SYNC`.
    #[prost(string, tag = "2")]
    pub method: String,
    /// The path, including the top-level subtree, such as `/1` for keys.
    #[prost(bytes = "bytes", tag = "3")]
    pub path: Bytes,
    /// The value to store.
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
    /// Whether a directory is created, or may be deleted.
    #[prost(bool, tag = "5")]
    pub is_directory: bool,
    /// The value that the key must currently have; empty for no condition.
    #[prost(bytes = "bytes", tag = "6")]
    pub prev_value: Bytes,
    /// The modification index that the key must currently have; 0 for no condition.
    #[prost(uint64, tag = "7")]
    pub prev_index: u64,
    /// Whether the node must exist, or must not exist.
    #[prost(bool, optional, tag = "8")]
    pub prev_exist: Option<bool>,
    /// When the node expires; 0 for never.
    #[prost(int64, tag = "9")]
    pub expiry_ns: i64,
    /// Whether a directory is deleted with its contents.
    #[prost(bool, tag = "12")]
    pub is_recursive: bool,
    /// For `SYNC`, the time up to which nodes expire.
    #[prost(int64, tag = "15")]
    pub time_ns: i64,
    /// Whether only the expiry time changes.
    #[prost(bool, optional, tag = "17")]
    pub refresh: Option<bool>,
}

/// The reason why etcdd cannot apply one of etcd's v2 requests. Each variant contains the request's
/// method and path. The message is printed after "cannot apply entry N as etcd does: ".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnsupportedV2Write {
    #[error("it is a write of the v2 API whose key is too long or too deep ({0})")]
    LongKey(String),
    #[error("it is a write of the v2 API outside its keys, users and roles ({0})")]
    UnknownPath(String),
}

/// The effect of a [`V2Request`].
pub(crate) enum V2Effect {
    /// The request is equivalent to this command.
    Command(Box<Command>),
    /// The request changes nothing.
    Read,
    /// The request changes v2 keys, users or roles. The number is the request ID.
    Write(u64, Box<Request>),
}

/// The value at the path of a member's attributes.
#[derive(Deserialize, Serialize)]
struct AttributesJson {
    #[serde(default)]
    name: String,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
}

impl V2Request {
    /// Returns the v2 request in an entry, if there is one. A command is never mistaken for one,
    /// because commands have no field 2 (`method`).
    #[must_use]
    pub fn of(entry: &Entry) -> Option<Self> {
        (entry.kind == EntryKind::Normal).then(|| Self::read(&entry.data))?
    }

    /// Returns whether etcdd can apply the request as etcd does. A cluster with both etcd and etcdd
    /// members requires that.
    #[must_use]
    pub fn is_applicable(&self) -> bool {
        self.effect().is_ok()
    }

    /// Converts this into a request for the v2 store. Returns `None` for a read, and for a path
    /// that holds cluster metadata.
    #[must_use]
    pub fn to_store_request(&self) -> Option<Request> {
        let method = match self.method.as_str() {
            "PUT" => Method::Put,
            "POST" => Method::Post,
            "DELETE" => Method::Delete,
            "SYNC" => return Some(Request::sync(self.time_ns)),
            _ => return None,
        };
        let mut request = Request::new(method, &Path::stored(&replace_invalid_utf8(&self.path))?);
        request.value = replace_invalid_utf8(&self.value);
        request.is_directory = self.is_directory;
        request.prev_value = replace_invalid_utf8(&self.prev_value);
        request.prev_index = self.prev_index;
        request.prev_exist = self.prev_exist;
        let is_creation = matches!(request.action(), Action::Set | Action::Create);
        let is_permanent =
            self.expiry_ns == 0 || (is_creation && self.expiry_ns < EARLIEST_EXPIRY_NS);
        request.expiry_ns = if is_permanent { 0 } else { self.expiry_ns.max(1) };
        request.is_recursive = self.is_recursive;
        request.is_refresh = self.refresh == Some(true);
        Some(request)
    }

    /// Decodes the v2 request in the payload of a normal entry, if there is one.
    pub(crate) fn read(data: &Bytes) -> Option<Self> {
        Self::decode(data.clone()).ok().filter(|request| !request.method.is_empty())
    }

    /// Builds the request that sets a member's attributes.
    pub(crate) fn set_attributes(id: u64, request: &ClusterMemberAttrSetRequest) -> Self {
        let Attributes { name, client_urls } =
            request.member_attributes.clone().unwrap_or_default();
        let json = AttributesJson { name, client_urls: Some(client_urls) };
        let [prefix, suffix] = ATTRIBUTES_PATH;
        Self {
            id,
            method: "PUT".into(),
            path: format!("{prefix}{:x}{suffix}", request.member_id).into(),
            value: serde_json::to_vec(&json)
                .expect("serializing member attributes to JSON cannot fail")
                .into(),
            ..Self::default()
        }
    }

    /// Builds the request that sets the cluster version.
    pub(crate) fn set_version(id: u64, request: &ClusterVersionSetRequest) -> Self {
        let path = VERSION_PATH.into();
        let value = request.ver.clone().into();
        Self { id, method: "PUT".into(), path, value, ..Self::default() }
    }

    /// Builds the request that removes the nodes that expire up to `time_ns`.
    pub(crate) fn sync(id: u64, time_ns: i64) -> Self {
        // etcd ignores the path. Without it, the entry would decode as a command.
        Self { id, method: "SYNC".into(), path: "/".into(), time_ns, ..Self::default() }
    }

    /// Classifies the request. If etcdd cannot apply it, the error describes why.
    pub(crate) fn effect(&self) -> Result<V2Effect, UnsupportedV2Write> {
        let method_and_path = || {
            format!(
                "{} {}",
                truncated_for_display(self.method.as_bytes()),
                truncated_for_display(&self.path)
            )
        };
        match self.to_store_request() {
            Some(request) if request.creates_too_long_path() => {
                Err(UnsupportedV2Write::LongKey(method_and_path()))
            }
            Some(request) => Ok(V2Effect::Write(self.id, Box::new(request))),
            None if self.method == "QGET" => Ok(V2Effect::Read),
            None => match self.to_command().filter(|_| self.method == "PUT") {
                Some(command) => Ok(V2Effect::Command(Box::new(command))),
                None => Err(UnsupportedV2Write::UnknownPath(method_and_path())),
            },
        }
    }

    /// Converts a `PUT` of the cluster version or of a member's attributes into the equivalent
    /// command. Returns `None` for any other path.
    fn to_command(&self) -> Option<Command> {
        let path = str::from_utf8(&self.path).ok()?;
        let mut command = Command { id: self.id, ..Command::default() };
        if path == VERSION_PATH {
            // etcdd can append its command level to a version, as in `3.7.0+8`. etcd never does.
            let version = str::from_utf8(&self.value).ok().filter(|text| !text.contains('+'))?;
            command.cluster_version_set = Some(ClusterVersionSetRequest { ver: version.into() });
            return Some(command);
        }
        let [prefix, suffix] = ATTRIBUTES_PATH;
        let id = path.strip_prefix(prefix)?.strip_suffix(suffix)?;
        let AttributesJson { name, client_urls } = serde_json::from_slice(&self.value).ok()?;
        let client_urls = client_urls.unwrap_or_default();
        command.cluster_member_attr_set = Some(ClusterMemberAttrSetRequest {
            member_id: u64::from_str_radix(id, 16).ok()?,
            member_attributes: Some(Attributes { name, client_urls }),
        });
        Some(command)
    }
}

/// Replaces each byte that is not valid UTF-8, as etcd's JSON encoder does in responses and in
/// `.snap` files.
fn replace_invalid_utf8(bytes: &[u8]) -> Bytes {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text.into()
}

fn truncated_for_display(bytes: &[u8]) -> impl core::fmt::Display {
    bytes[..bytes.len().min(DISPLAYED_BYTES_MAX)].escape_ascii()
}
