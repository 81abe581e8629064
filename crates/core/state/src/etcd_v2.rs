//! etcd's requests of the v2 API in the log. etcd 3.4 and 3.5 also publish the names of members and
//! the cluster's version with them.
//!
//! Such an entry does not decode as a [`Command`]: its path begins with a slash, and that byte
//! begins no field. An open cluster has no keys of the v2 API, so reads, deletions and expiries
//! have no effect in it.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message;
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use serde::{Deserialize, Serialize};

use crate::Command;

const VERSION_PATH: &str = "/0/version";

/// What precedes and follows the hexadecimal id in the path of a member's attributes.
const ATTRIBUTES_PATH: [&str; 2] = ["/0/members/", "/attributes"];

/// The longest part of a request that an error shows. It is enough to recognize a key.
const SHOWN_BYTES_MAX: usize = 256;

/// The fields of a request that decide its effect.
#[derive(Message)]
pub(crate) struct V2Request {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    method: String,
    #[prost(bytes = "bytes", tag = "3")]
    path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    value: Bytes,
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
    /// The request in an entry, if it has one.
    pub(crate) fn read(data: &Bytes) -> Option<Self> {
        Self::decode(data.clone()).ok().filter(|request| !request.method.is_empty())
    }

    /// The request with this id that sets the attributes of a member.
    pub(crate) fn of_attributes(id: u64, set: &ClusterMemberAttrSetRequest) -> Self {
        let Attributes { name, client_urls } = set.member_attributes.clone().unwrap_or_default();
        let json = AttributesJson { name, client_urls: Some(client_urls) };
        let [prefix, suffix] = ATTRIBUTES_PATH;
        Self {
            id,
            method: "PUT".into(),
            path: format!("{prefix}{:x}{suffix}", set.member_id).into(),
            value: serde_json::to_vec(&json).expect("attributes are plain data").into(),
        }
    }

    /// The command with the same effect; `None` if the request has none. The error says what the
    /// request does that no command can do.
    pub(crate) fn command(&self) -> Result<Option<Box<Command>>, String> {
        let command = match self.method.as_str() {
            "DELETE" | "QGET" | "SYNC" => return Ok(None),
            "PUT" => self.put(),
            _ => None,
        };
        let Some(command) = command else {
            let (method, path) = (shown(self.method.as_bytes()), shown(&self.path));
            return Err(format!("it is a write of the v2 API ({method} {path})"));
        };
        Ok(Some(Box::new(command)))
    }

    /// Returns `None` unless the request sets the cluster's version or the attributes of a member.
    fn put(&self) -> Option<Command> {
        let path = str::from_utf8(&self.path).ok()?;
        let mut command = Command { id: self.id, ..Command::default() };
        if path == VERSION_PATH {
            // A version of etcd has no level.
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

fn shown(bytes: &[u8]) -> impl core::fmt::Display {
    bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii()
}
