//! Compares the member state that `HashKV` does not cover: revisions, leases, users and roles.
//!
//! Each voter responds from its own state after a linearizable read, so a member that merely lags
//! does not count as different. Learners are skipped, because etcd's serve none of these requests.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Error, Get};
use futures_util::future::{join_all, try_join_all};

use super::inventory::{ClusterInventory, InventoryEntry, display_name, is_out_of_service};

/// How many times users and roles are read while they differ, since an administrator may be
/// changing them.
const ROUNDS_MAX: usize = 3;

/// How many users or roles are read concurrently. etcd sends each request through its Raft log.
const CONCURRENT_READS_MAX: usize = 32;

const NON_UTF8_NAME_ERROR: &str = "the name of a user or a role is not UTF-8, and etcdd cannot \
    store it: list and delete it with the etcdctl of etcd";

/// The users and roles of a member.
#[derive(PartialEq, Eq)]
struct AuthState {
    /// Whether authentication is enabled, and the auth revision. etcd 3.4 does not report these.
    status: Option<(bool, u64)>,
    users: BTreeMap<String, Vec<String>>,
    /// The permissions of each role, as a set, because their order depends on the etcd build.
    roles: BTreeMap<String, BTreeSet<RolePermission>>,
}

/// The key, the range end and the permission type.
type RolePermission = (Vec<u8>, Vec<u8>, i32);

/// Why the members' leases, users and roles cannot be compared.
#[derive(Debug, thiserror::Error)]
pub(super) enum ComparisonError {
    #[error("{NON_UTF8_NAME_ERROR}")]
    NonUtf8Name,
    #[error("{member} cannot be compared ({why})")]
    Request { member: String, why: Error },
}

/// Returns a message for each difference between the voters that are in service.
///
/// # Errors
///
/// Fails with a message that names the member that could not be queried.
pub(super) async fn find_differences(
    inventory: &ClusterInventory,
) -> Result<Vec<String>, ComparisonError> {
    let voters: Vec<(&InventoryEntry, &Client)> = inventory
        .members
        .iter()
        .filter_map(|member| Some((member, member.connection.as_ref()?)))
        .filter(|(_, connection)| !connection.status.is_learner && !is_out_of_service(connection))
        .map(|(member, connection)| (member, &connection.client))
        .collect();
    let members: Vec<&InventoryEntry> = voters.iter().map(|(member, _)| *member).collect();
    let first = query_voters(&voters, fetch_leases).await?;
    let (second, third) =
        (query_voters(&voters, fetch_leases).await?, query_voters(&voters, fetch_leases).await?);
    let newest = first.iter().map(|(revision, _)| *revision).max();
    let is_current: Vec<_> = second.iter().map(|(revision, _)| Some(*revision) >= newest).collect();
    // Leases come and go, so compare only those that some member has in both the first and the
    // third round. They existed throughout the second round, so every member must list them there.
    let stable = first.iter().zip(&third).flat_map(|(one, other)| one.1.intersection(&other.1));
    let stable: BTreeSet<i64> = stable.copied().collect();
    let stable_leases: Vec<_> = second.iter().map(|(_, lease_ids)| lease_ids & &stable).collect();
    // `AuthStatus` stops some etcd 3.4 releases, so send it only if no member is that old.
    let supports_auth_status =
        inventory.members.iter().all(|one| one.software.release().is_none_or(|it| it >= [3, 5, 0]));
    let mut auth_differences = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let all =
            query_voters(&voters, |client| fetch_auth_state(client, supports_auth_status)).await?;
        auth_differences = describe_outliers(&members, &all, "users, roles or their revision");
        if auth_differences.is_empty() {
            break;
        }
    }
    Ok([
        describe_outliers(&members, &is_current, "revision"),
        describe_outliers(&members, &stable_leases, "leases"),
        auth_differences,
    ]
    .concat())
}

/// Returns a message for each member whose value differs from the majority's. If there is no
/// majority, every member is reported.
pub(super) fn describe_outliers<T: PartialEq>(
    members: &[&InventoryEntry],
    values: &[T],
    subject: &str,
) -> Vec<String> {
    let is_outlier =
        |value: &T| 2 * values.iter().filter(|one| *one == value).count() <= values.len();
    let outliers = members.iter().zip(values).filter(|(_, value)| is_outlier(value));
    outliers
        .map(|(member, _)| {
            format!(
                "{} differs from other members in its {subject}",
                display_name(member.listed.id, &member.listed.name)
            )
        })
        .collect()
}

async fn query_voters<'a, T, F: Future<Output = Result<T, Error>>>(
    voters: &[(&InventoryEntry, &'a Client)],
    query: impl Fn(&'a Client) -> F,
) -> Result<Vec<T>, ComparisonError> {
    let results = join_all(voters.iter().map(|(_, client)| query(client))).await;
    let with_context =
        voters.iter().zip(results).map(|((InventoryEntry { listed, .. }, _), result)| {
            result.map_err(|why| {
                if why.to_string().contains("not UTF-8") {
                    return ComparisonError::NonUtf8Name;
                }
                ComparisonError::Request { member: display_name(listed.id, &listed.name), why }
            })
        });
    with_context.collect()
}

/// Returns a member's revision and lease IDs. The linearizable read first makes sure that the
/// member has applied all committed entries.
async fn fetch_leases(client: &Client) -> Result<(i64, BTreeSet<i64>), Error> {
    let revision =
        client.get(Get::new("\0").count_only()).await?.header.unwrap_or_default().revision;
    Ok((revision, client.leases().await?.leases.iter().map(|lease| lease.id).collect()))
}

async fn fetch_auth_state(client: &Client, supports_auth_status: bool) -> Result<AuthState, Error> {
    let status = if supports_auth_status { Some(client.auth_status().await?) } else { None };
    let (mut users, mut roles) = (BTreeMap::new(), BTreeMap::new());
    for names in client.users().await?.users.chunks(CONCURRENT_READS_MAX) {
        let found = try_join_all(names.iter().map(|name| client.user(name))).await?;
        users.extend(names.iter().cloned().zip(found.into_iter().map(|user| user.roles)));
    }
    for names in client.roles().await?.roles.chunks(CONCURRENT_READS_MAX) {
        let found = try_join_all(names.iter().map(|name| client.role(name))).await?;
        let permissions = found.into_iter().map(|role| {
            let all = role.perm.into_iter();
            all.map(|one| (one.key.into(), one.range_end.into(), one.perm_type)).collect()
        });
        roles.extend(names.iter().cloned().zip(permissions));
    }
    // Ignore the root role's permissions. etcd up to 3.5 returns the stored ones, while 3.6 and
    // later return a single permission for all keys.
    roles.entry("root".to_owned()).and_modify(BTreeSet::clear);
    Ok(AuthState { status: status.map(|one| (one.enabled, one.auth_revision)), users, roles })
}
