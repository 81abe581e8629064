//! Compares the member state that `HashKV` does not cover (revisions, leases, users and roles), for
//! `etcdctl migrate`.
//!
//! Each voter responds from its own state after a linearizable read, so a member that merely lags
//! does not count as different. Learners are skipped, because a learner that runs etcd serves none
//! of these requests.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Error, Get};
use futures_util::future::{join_all, try_join_all};

use super::inventory::{ClusterInventory, InventoryEntry, display_name, is_out_of_service};

/// The maximum number of times that users and roles are read. A difference is rechecked, because an
/// administrator may be changing them.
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

/// Returns a message for each difference between the voters. Voters that are out of service (they
/// serve no clients) are skipped.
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
    // Read the revisions and leases three times. By the second round, every member must have
    // reached the newest revision of the first.
    let first_round = query_voters(&voters, fetch_leases).await?;
    let second_round = query_voters(&voters, fetch_leases).await?;
    let third_round = query_voters(&voters, fetch_leases).await?;
    let newest = first_round.iter().map(|(revision, _)| *revision).max();
    let is_current: Vec<_> =
        second_round.iter().map(|(revision, _)| Some(*revision) >= newest).collect();
    // Leases can be granted and revoked at any time. So compare only the leases that some member
    // listed in both the first and the third round. Those existed throughout the second round, so
    // every member must have listed them in that round.
    let stable_lease_ids = first_round
        .iter()
        .zip(&third_round)
        .flat_map(|(earlier, later)| earlier.1.intersection(&later.1));
    let stable_lease_ids: BTreeSet<i64> = stable_lease_ids.copied().collect();
    let stable_leases: Vec<_> =
        second_round.iter().map(|(_, lease_ids)| lease_ids & &stable_lease_ids).collect();
    // Some etcd 3.4 releases stop when they apply an `AuthStatus` request, so send it only if no
    // member is that old.
    let supports_auth_status = inventory
        .members
        .iter()
        .all(|earlier| earlier.software.release().is_none_or(|release| release >= [3, 5, 0]));
    let mut auth_differences = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let auth_states =
            query_voters(&voters, |client| fetch_auth_state(client, supports_auth_status)).await?;
        auth_differences =
            describe_outliers(&members, &auth_states, "users, roles or their revision");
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
    let is_outlier = |value: &T| {
        2 * values.iter().filter(|candidate| *candidate == value).count() <= values.len()
    };
    let outliers = members.iter().zip(values).filter(|(_, value)| is_outlier(value));
    outliers
        .map(|(member, _)| {
            format!(
                "{} differs from other members in its {subject}",
                display_name(member.list_entry.id, &member.list_entry.name)
            )
        })
        .collect()
}

async fn query_voters<'a, T, F: Future<Output = Result<T, Error>>>(
    voters: &[(&InventoryEntry, &'a Client)],
    query: impl Fn(&'a Client) -> F,
) -> Result<Vec<T>, ComparisonError> {
    let results = join_all(voters.iter().map(|(_, client)| query(client))).await;
    let with_context = voters.iter().zip(results).map(
        |((InventoryEntry { list_entry: listed, .. }, _), result)| {
            result.map_err(|error| {
                if error.to_string().contains("not UTF-8") {
                    return ComparisonError::NonUtf8Name;
                }
                ComparisonError::Request {
                    member: display_name(listed.id, &listed.name),
                    why: error,
                }
            })
        },
    );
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
    let mut users = BTreeMap::new();
    let mut roles = BTreeMap::new();
    for names in client.users().await?.users.chunks(CONCURRENT_READS_MAX) {
        let responses = try_join_all(names.iter().map(|name| client.user(name))).await?;
        users.extend(names.iter().cloned().zip(responses.into_iter().map(|user| user.roles)));
    }
    for names in client.roles().await?.roles.chunks(CONCURRENT_READS_MAX) {
        let responses = try_join_all(names.iter().map(|name| client.role(name))).await?;
        let permissions = responses.into_iter().map(|role| {
            let entries = role.perm.into_iter();
            entries.map(|item| (item.key.into(), item.range_end.into(), item.perm_type)).collect()
        });
        roles.extend(names.iter().cloned().zip(permissions));
    }
    // Ignore the root role's permissions. etcd up to 3.5 returns the stored ones, while 3.6 and
    // later return a single permission for all keys.
    roles.entry("root".to_owned()).and_modify(BTreeSet::clear);
    Ok(AuthState { status: status.map(|item| (item.enabled, item.auth_revision)), users, roles })
}
