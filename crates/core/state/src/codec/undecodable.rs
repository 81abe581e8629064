//! Classifies the commands in etcd's log that etcdd cannot decode.
//!
//! Up to 3.6, etcd accepts user and role names that are not valid UTF-8, and transactions nested to
//! any depth. It proposes a request before it authorizes the caller, so any client can get such a
//! command into the log. Nearly all of these commands change nothing: no user or role in etcdd's
//! state has an invalid name, so a command that refers to one fails.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use auth::Auth;
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::RequestHeader;
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};

use crate::Command;

/// The effect that an undecodable command has in etcd.
#[derive(Clone, Debug, PartialEq)]
pub enum UndecodableCommand {
    /// The command only reads, or refers to a user or role that does not exist.
    NoEffect,
    /// The command has the same effect as this valid one.
    Equivalent(Box<Command>),
    /// The command stores a name or password that is not valid UTF-8, if the caller in this header
    /// has the `root` role.
    InvalidAccount(RequestHeader),
    /// The command is a transaction that is nested too deeply. It cannot write if authentication is
    /// enabled and its caller has not logged in.
    DeepTransaction(RequestHeader),
}

/// The relevant fields of a command, with strings and transactions left as raw bytes.
#[derive(Message)]
struct RawCommand {
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
    #[prost(message, optional, tag = "1100")]
    user_add: Option<RawName>,
    #[prost(message, optional, tag = "1103")]
    change_password: Option<RawName>,
    #[prost(message, optional, tag = "1200")]
    role_add: Option<RawName>,
    #[prost(
        oneof = "AuthReference",
        tags = "1012, 1101, 1102, 1104, 1105, 1201, 1202, 1203, 1204"
    )]
    reference: Option<AuthReference>,
    #[prost(message, optional, tag = "1301")]
    attributes: Option<RawAttributeSet>,
}

/// The requests whose strings only refer to users and roles that must already exist.
#[derive(prost::Oneof)]
enum AuthReference {
    #[prost(message, tag = "1012")]
    Login(()),
    #[prost(message, tag = "1101")]
    UserDelete(()),
    #[prost(message, tag = "1102")]
    UserGet(()),
    #[prost(message, tag = "1104")]
    GrantRole(()),
    #[prost(message, tag = "1105")]
    RevokeRole(()),
    #[prost(message, tag = "1201")]
    RoleDelete(()),
    #[prost(message, tag = "1202")]
    RoleGet(()),
    #[prost(message, tag = "1203")]
    GrantPermission(()),
    #[prost(message, tag = "1204")]
    RevokePermission(()),
}

#[derive(Message)]
struct RawName {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
}

#[derive(Message)]
struct RawAttributeSet {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(message, optional, tag = "2")]
    attributes: Option<RawAttributes>,
}

#[derive(Message)]
struct RawAttributes {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    client_urls: Vec<Bytes>,
}

impl UndecodableCommand {
    /// Classifies the payload of a normal entry that does not decode as a command. Returns `None`
    /// if its effect is unknown.
    #[must_use]
    pub fn read(data: &Bytes) -> Option<Self> {
        let raw = RawCommand::decode(data.clone()).ok()?;
        let header = raw.header.unwrap_or_default();
        let is_invalid_name = |user: &RawName| str::from_utf8(&user.name).is_err();
        Some(if raw.txn.is_some() {
            Self::DeepTransaction(header)
        } else if raw.reference.is_some()
            || raw.change_password.as_ref().is_some_and(is_invalid_name)
        {
            Self::NoEffect
        } else if raw.user_add.or(raw.change_password).or(raw.role_add).is_some() {
            Self::InvalidAccount(header)
        } else {
            // etcd stores the attributes as JSON, which also replaces invalid UTF-8.
            let RawAttributeSet { member_id, attributes } = raw.attributes?;
            let RawAttributes { name, client_urls } = attributes?;
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            let client_urls = client_urls.iter().map(text).collect();
            let member_attributes = Some(Attributes { name: text(&name), client_urls });
            let set = Some(ClusterMemberAttrSetRequest { member_id, member_attributes });
            Self::Equivalent(Box::new(Command {
                cluster_member_attr_set: set,
                ..Command::default()
            }))
        })
    }

    /// Returns the reason why etcdd cannot apply this command as etcd does, or `None` if it can.
    /// `auth` determines whether etcd would let the caller run the command. The reason is printed
    /// after "cannot apply entry N as etcd does: ".
    #[must_use]
    pub fn incompatibility(&self, auth: &Auth) -> Option<&'static str> {
        match self {
            Self::NoEffect | Self::Equivalent(_) => None,
            Self::InvalidAccount(header) => auth
                .check_root(&header.username)
                .is_ok()
                .then_some("it stores a name or a password that is not UTF-8"),
            Self::DeepTransaction(header) => (!auth.is_enabled() || header.auth_revision > 0)
                .then_some("its transactions are nested too deeply"),
        }
    }
}
