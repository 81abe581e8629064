//! Finds the members of a cluster, the endpoints at which they answer, and their programs.

use std::fmt;
use std::time::Duration;

use client::{Client, Code, Consistency, Error, Reason};
use proto::etcdserverpb::{Member, MemberListResponse, StatusResponse};
use proto::migratepb::{self, MemberProgram};

use crate::member_queries::{find_out_of_service, is_from, query_all};
use crate::shell::endpoints_flag;

/// Enough for a member to hash 8 GiB.
const WORK_TIMEOUT: Duration = Duration::from_secs(120);

/// How the members are examined. The client's own timeout decides which of them are reachable.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MigrateOptions {
    /// How long a reachable member may take for a hash, or to close or open the cluster.
    pub work_timeout: Duration,
    /// How long a member may take for an HTTP page.
    pub http_timeout: Duration,
    /// The TLS settings for HTTP pages.
    pub tls: Option<tls::Settings>,
    /// The free space on the disk of a member, if it is known.
    pub free_bytes: Option<u64>,
    /// The free space that a member needs on that disk to accept writes.
    pub reserved_bytes: u64,
    /// The flags of the commands in remedies. If there are none, these name the client's endpoints.
    pub etcdctl_flags: Vec<String>,
}

impl Default for MigrateOptions {
    fn default() -> Self {
        let http_timeout = Duration::from_secs(5);
        Self {
            work_timeout: WORK_TIMEOUT,
            http_timeout,
            tls: None,
            free_bytes: None,
            reserved_bytes: 0,
            etcdctl_flags: Vec::new(),
        }
    }
}

/// Why a cluster cannot be examined, closed or opened.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum MigrateError {
    /// A request has failed.
    #[error(transparent)]
    Client(#[from] Error),
    /// The answer of a member is invalid.
    #[error("cannot read the answer of a member: {0}")]
    InvalidResponse(String),
    /// The members never had the same compacted revision.
    #[error(
        "cannot compare hashes, because the members have compacted different revisions: repeat \
         the command when the compaction has ended"
    )]
    Compacting,
    /// The member that has answered is out of service. The text is from its status.
    #[error("{0}; repeat this command at another member")]
    OutOfService(String),
    /// The cluster stays open, for these reasons.
    #[error("cannot finish: {0}")]
    CannotFinish(String),
    /// The cluster is not opened, for these reasons.
    #[error("cannot reopen: {0}")]
    CannotReopen(String),
}

/// The program that a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberSoftware {
    /// etcd, with its version. A release of etcdd without these commands looks the same.
    Etcd(String),
    /// etcdd.
    Etcdd,
    /// The member does not answer.
    Unreachable,
}

impl MemberSoftware {
    fn from_proto(member: &MemberProgram) -> Self {
        match member.program() {
            migratepb::Program::Etcd => Self::Etcd(member.etcd_release.clone()),
            migratepb::Program::Etcdd => Self::Etcdd,
            _ => Self::Unreachable,
        }
    }

    /// The three numbers of etcd's version, without a suffix such as `-rc.1`.
    pub(super) fn release(&self) -> Option<[u16; 3]> {
        let Self::Etcd(version) = self else { return None };
        let numbers = version.split(['-', '+']).next()?.split('.');
        let numbers: Option<Vec<u16>> = numbers.map(|number| number.parse().ok()).collect();
        numbers?.try_into().ok()
    }
}

impl fmt::Display for MemberSoftware {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Etcd(version) => write!(f, "etcd {version}"),
            Self::Etcdd => f.write_str("etcdd"),
            Self::Unreachable => f.write_str("unreachable"),
        }
    }
}

/// All members of a cluster.
pub(super) struct ClusterInventory {
    pub(super) members: Vec<InventoryEntry>,
    /// A member that runs etcdd. It is a learner only if no voter that answers runs etcdd.
    pub(super) etcdd: Option<RespondingEndpoint>,
    /// The version of etcd for which that member says that the cluster is open.
    pub(super) open_for_etcd: Option<String>,
    /// The flags that make a command act on this cluster.
    pub(super) flags: Vec<String>,
}

pub(super) struct InventoryEntry {
    pub(super) listed: Member,
    pub(super) software: MemberSoftware,
    /// `None` if the member answers at no known endpoint.
    pub(super) connection: Option<RespondingEndpoint>,
}

/// An endpoint that has answered.
#[derive(Clone)]
pub(super) struct RespondingEndpoint {
    pub(super) endpoint: String,
    /// Has the timeout for work.
    pub(super) client: Client,
    pub(super) status: StatusResponse,
}

impl ClusterInventory {
    /// Asks all members for their status. Each one that answers counts as etcd.
    pub(super) async fn collect(
        client: &Client,
        options: &MigrateOptions,
    ) -> Result<Self, MigrateError> {
        let mut list = list_members(client).await?;
        list.members.sort_by_key(|member| member.id);
        let query = |endpoint| Some(connect(client, endpoint, options));
        let results = query_all(&list, client.endpoints(), query).await;
        let results: Vec<_> = results.into_iter().map(|(_, result)| result).collect();
        let is_denied =
            |error: &&Error| matches!(error.reason(), Reason::PermissionDenied | Reason::UserEmpty);
        if let Some(error) = results.iter().filter_map(|one| one.as_ref().err()).find(is_denied) {
            return Err(error.clone().into());
        }
        let cluster = list.header.unwrap_or_default().cluster_id;
        let entry = |listed: Member| {
            let mut connections = results.iter().flatten();
            let connection = connections.find(|one| is_from(&one.status, cluster, listed.id));
            let version = connection.map(|connection| connection.status.version.clone());
            let software = version.map_or(MemberSoftware::Unreachable, MemberSoftware::Etcd);
            InventoryEntry { listed, software, connection: connection.cloned() }
        };
        let members = list.members.into_iter().map(entry).collect();
        let flags = match options.etcdctl_flags.is_empty() {
            true => vec![endpoints_flag(client.endpoints())],
            false => options.etcdctl_flags.clone(),
        };
        Ok(Self { members, etcdd: None, open_for_etcd: None, flags })
    }

    /// Looks for a member that runs etcdd, and takes the programs of all members from it.
    pub(super) async fn find_etcdd(&mut self) -> Result<(), MigrateError> {
        let mut connections: Vec<RespondingEndpoint> = self.connections().cloned().collect();
        // Such a member runs etcdd, and answers nothing else.
        for member in &mut self.members {
            if member.connection.as_ref().is_some_and(is_out_of_service) {
                member.software = MemberSoftware::Etcdd;
            }
        }
        connections.retain(|connection| !is_out_of_service(connection));
        connections.sort_by_key(|connection| connection.status.is_learner);
        let mut failure = None;
        for connection in connections {
            let migration = match connection.client.migrate_status().await {
                Ok(status) => status,
                Err(error) if is_unsupported(&error) => continue,
                Err(error) => {
                    failure = Some(error);
                    continue;
                }
            };
            for member in &mut self.members {
                let id = member.listed.id;
                if let Some(known) = migration.members.iter().find(|known| known.id == id) {
                    member.software = MemberSoftware::from_proto(known);
                }
            }
            (self.etcdd, self.open_for_etcd) = (Some(connection), migration.open_for);
            return Ok(());
        }
        failure.map_or(Ok(()), |error| Err(error.into()))
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = &RespondingEndpoint> {
        self.members.iter().filter_map(|member| member.connection.as_ref())
    }
}

/// Whether the member says that its data is wrong.
pub(super) fn is_out_of_service(connection: &RespondingEndpoint) -> bool {
    find_out_of_service(&connection.status.errors).is_some()
}

/// A member in a sentence.
pub(super) fn display_name(id: u64, name: &str) -> String {
    match name {
        "" => format!("member {id:x}"),
        name => format!("member {id:x} ({})", name.escape_debug()),
    }
}

async fn list_members(client: &Client) -> Result<MemberListResponse, MigrateError> {
    let result = client.members(Consistency::Linearizable).await;
    // A member that is out of service refuses each attempt.
    if matches!(result, Err(Error::Deadline { last: Some(_) } | Error::Refused { .. }))
        && let Ok(status) = client.status().await
        && let Some(notice) = find_out_of_service(&status.errors)
    {
        return Err(MigrateError::OutOfService(notice.replace(char::is_control, " ")));
    }
    match result {
        // The cluster may have no quorum.
        Err(Error::Deadline { .. }) => Ok(client.members(Consistency::Serializable).await?),
        result => Ok(result?),
    }
}

async fn connect(
    client: &Client,
    endpoint: String,
    options: &MigrateOptions,
) -> Result<RespondingEndpoint, Error> {
    let client = client.separate(vec![endpoint.clone()])?;
    let status = client.status().await?;
    Ok(RespondingEndpoint {
        endpoint,
        client: client.with_timeout(Some(options.work_timeout)),
        status,
    })
}

/// Whether this is how etcd rejects a call about a migration.
fn is_unsupported(error: &Error) -> bool {
    let Error::Refused { code, message, reason } = error else { return false };
    *code == Code::Unimplemented
        || *reason == Reason::NotSupportedForLearner
        || message.ends_with("unknown method")
}
