//! Prints responses in one of six output formats.
//!
//! Each format is a function from a [`Printable`] to [`Rendered`] output, which returns `None` if
//! the format does not support that response. The exception is `yaml`, which only formats the
//! response of `get`.

mod fields;
mod json;
mod protobuf;
mod simple;
mod table;
mod yaml;

#[cfg(test)]
mod tests;

use std::io::Write;
use std::time::Duration;

use proto::etcdserverpb::{
    AlarmResponse, AlarmType, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserGetResponse, AuthUserListResponse, DeleteRangeResponse, DowngradeResponse,
    HashKvResponse, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberAddResponse, MemberListResponse,
    MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, MoveLeaderResponse,
    PutResponse, RangeResponse, ResponseHeader, StatusResponse, TxnResponse, WatchResponse,
};

use crate::failure::{CliFailure, write_stdout};

/// A response, with any context that is needed to print it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Printable<'a> {
    Alarms(&'a AlarmResponse),
    AuthStatus(&'a AuthStatusResponse),
    /// A response that has only a header, such as after changing a user or a role, and the line
    /// that the `simple` format prints for it.
    Changed(Option<ResponseHeader>, &'a [u8]),
    Delete(&'a DeleteRangeResponse),
    /// The response and the subcommand's name.
    Downgrade(&'a DowngradeResponse, &'a str),
    Get(&'a RangeResponse, RangeOutput),
    Grant(&'a LeaseGrantResponse),
    /// Each endpoint with its hash.
    Hashes(&'a [(String, HashKvResponse)]),
    EndpointHealth(&'a [EndpointHealth]),
    KeepAlive(&'a LeaseKeepAliveResponse),
    Leases(&'a LeaseLeasesResponse),
    /// The response and the new member's name.
    MemberAdd(&'a MemberAddResponse, &'a str),
    /// The response and the promoted member's ID.
    MemberPromote(&'a MemberPromoteResponse, u64),
    /// The response and the removed member's ID.
    MemberRemove(&'a MemberRemoveResponse, u64),
    /// The response and the updated member's ID.
    MemberUpdate(&'a MemberUpdateResponse, u64),
    Members(&'a MemberListResponse),
    /// The response, the old leader's ID and the new leader's ID.
    MoveLeader(&'a MoveLeaderResponse, u64, u64),
    Put(&'a PutResponse),
    /// The response and the lease ID.
    Revoke(&'a LeaseRevokeResponse, i64),
    /// The response and the role's name.
    Role(&'a AuthRoleGetResponse, &'a str),
    Roles(&'a AuthRoleListResponse),
    /// Each endpoint with its status.
    Statuses(&'a [(String, StatusResponse)]),
    TimeToLive(&'a LeaseTimeToLiveResponse, AttachedKeys),
    Txn(&'a TxnResponse),
    /// The response and the user's name.
    User(&'a AuthUserGetResponse, &'a str),
    Users(&'a AuthUserListResponse),
    Watch(&'a WatchResponse),
}

/// Whether `get` prints keys and values or only values.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RangeOutput {
    Pairs,
    Values,
}

/// Whether the keys of a lease were requested.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AttachedKeys {
    Requested,
    NotRequested,
}

/// The result of an endpoint's health check.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct EndpointHealth {
    pub(crate) endpoint: String,
    pub(crate) took: Duration,
    /// Why the endpoint is unhealthy; `None` if it is healthy.
    pub(crate) error: Option<String>,
}

/// An output format.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OutputFormat {
    Fields,
    Json,
    Protobuf,
    Simple,
    Table,
    Yaml,
}

impl OutputFormat {
    pub(crate) fn parse(name: &str) -> Result<Self, CliFailure> {
        match name {
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "protobuf" => Ok(Self::Protobuf),
            "simple" => Ok(Self::Simple),
            "table" => Ok(Self::Table),
            _ => Err(CliFailure::bad_feature("unsupported output format")),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Protobuf => "protobuf",
            Self::Simple => "simple",
            Self::Table => "table",
            Self::Yaml => "yaml",
        }
    }
}

/// Formatted output that is ready to be written.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Rendered {
    /// The text for standard output.
    pub(crate) stdout: Vec<u8>,
    /// The text for standard error.
    pub(crate) stderr: Vec<u8>,
}

impl Rendered {
    fn stdout(out: impl Into<Vec<u8>>) -> Self {
        Self { stdout: out.into(), stderr: Vec::new() }
    }
}

/// Prints responses in the selected format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub(crate) format: OutputFormat,
    /// Whether to print bytes and IDs in hexadecimal, where the format supports it.
    pub(crate) hex: bool,
}

impl Printer {
    /// Formats and prints a response.
    pub(crate) fn show(self, printable: Printable<'_>) -> Result<(), CliFailure> {
        let rendered = self.render(printable)?;
        write_stdout(&rendered.stdout)?;
        // A failure to write to standard error cannot be reported anywhere.
        drop(std::io::stderr().write_all(&rendered.stderr));
        Ok(())
    }

    fn render(self, printable: Printable<'_>) -> Result<Rendered, CliFailure> {
        let rendered = match self.format {
            OutputFormat::Fields => fields::render(printable, self.hex),
            OutputFormat::Json => json::render(printable, self.hex),
            OutputFormat::Protobuf => protobuf::render(printable),
            OutputFormat::Simple => simple::render(printable, self.hex),
            OutputFormat::Table => table::render(printable),
            OutputFormat::Yaml => match printable {
                Printable::Get(response, _) => {
                    Some(Rendered::stdout(yaml::format_range_response(response)))
                }
                _ => None,
            },
        };
        rendered.ok_or_else(|| {
            CliFailure::bad_feature(format!(
                "{} not supported as output format",
                self.format.name()
            ))
        })
    }
}

/// Returns the name of an alarm type.
pub(crate) fn alarm_name(alarm: i32) -> &'static str {
    AlarmType::try_from(alarm).map_or("UNKNOWN", |alarm| alarm.as_str_name())
}

/// Formats the keys of a permission: a single key, a range, or an open-ended range.
pub(crate) fn format_range(key: &[u8], end: &[u8]) -> Vec<u8> {
    match end {
        b"" => key.to_vec(),
        b"\0" => [&b"["[..], key, b", <open ended>"].concat(),
        end => [&b"["[..], key, b", ", end, b")"].concat(),
    }
}
