//! Compares what the hash of keys does not cover: revisions, leases, users and roles.
//!
//! Each voter answers from its own state, after a linearizable read. So a member that only lags
//! does not differ. etcd's learners answer none of these requests.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Error, Get};
use futures_util::future::{join_all, try_join_all};

use super::inventory::{ClusterInventory, InventoryEntry, called, is_out_of_service};

/// How often users and roles are read while they differ. An administrator may be changing them.
const ROUNDS_MAX: usize = 3;

/// So many users or roles are read at once. etcd sends each request through its log.
const AT_ONCE: usize = 32;

const BAD_NAME: &str = "the name of a user or a role is not UTF-8, and etcdd cannot store it: list \
    and delete it with the etcdctl of etcd";

/// The users and roles of a member.
#[derive(PartialEq, Eq)]
struct Accounts {
    /// Whether they are enabled, and their revision. etcd 3.4 does not tell.
    status: Option<(bool, u64)>,
    users: BTreeMap<String, Vec<String>>,
    /// The order of permissions depends on the build of etcd.
    roles: BTreeMap<String, BTreeSet<Permission>>,
}

/// The key, the end of the range, and the kind of access.
type Permission = (Vec<u8>, Vec<u8>, i32);

/// Why the members' leases, users and roles cannot be compared.
#[derive(Debug, thiserror::Error)]
pub(super) enum ComparisonError {
    #[error("{BAD_NAME}")]
    NonUtf8Name,
    #[error("{member} cannot be compared ({why})")]
    Request { member: String, why: Error },
}

/// A sentence for each difference between the voters that serve.
///
/// # Errors
///
/// A sentence that says which member could not be asked.
pub(super) async fn differences(
    inventory: &ClusterInventory,
) -> Result<Vec<String>, ComparisonError> {
    let voters: Vec<(&InventoryEntry, &Client)> = inventory
        .members
        .iter()
        .filter_map(|member| Some((member, member.contact.as_ref()?)))
        .filter(|(_, contact)| !contact.status.is_learner && !is_out_of_service(contact))
        .map(|(member, contact)| (member, &contact.client))
        .collect();
    let members: Vec<&InventoryEntry> = voters.iter().map(|(member, _)| *member).collect();
    let first = ask_all(&voters, leases).await?;
    let (second, third) = (ask_all(&voters, leases).await?, ask_all(&voters, leases).await?);
    let newest = first.iter().map(|(revision, _)| *revision).max();
    let is_current: Vec<_> = second.iter().map(|(revision, _)| Some(*revision) >= newest).collect();
    // A lease that any member has before and after the second round has existed all the time.
    let lasting = first.iter().zip(&third).flat_map(|(one, other)| one.1.intersection(&other.1));
    let lasting: BTreeSet<i64> = lasting.copied().collect();
    let kept: Vec<_> = second.iter().map(|(_, leases)| leases & &lasting).collect();
    // The request for the revision stops some releases of etcd 3.4.
    let has_status =
        inventory.members.iter().all(|one| one.program.release().is_none_or(|it| it >= [3, 5, 0]));
    let mut of_accounts = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let all = ask_all(&voters, |client| accounts(client, has_status)).await?;
        of_accounts = odd_ones(&members, &all, "users, roles or their revision");
        if of_accounts.is_empty() {
            break;
        }
    }
    Ok([
        odd_ones(&members, &is_current, "revision"),
        odd_ones(&members, &kept, "leases"),
        of_accounts,
    ]
    .concat())
}

/// A sentence for each member whose value is not that of most members. Without such a value, all
/// members are named.
pub(super) fn odd_ones<T: PartialEq>(
    members: &[&InventoryEntry],
    values: &[T],
    what: &str,
) -> Vec<String> {
    let is_odd = |value: &T| 2 * values.iter().filter(|one| *one == value).count() <= values.len();
    let odd = members.iter().zip(values).filter(|(_, value)| is_odd(value));
    odd.map(|(member, _)| {
        format!(
            "{} differs from other members in its {what}",
            called(member.listed.id, &member.listed.name)
        )
    })
    .collect()
}

async fn ask_all<'a, T, F: Future<Output = Result<T, Error>>>(
    voters: &[(&InventoryEntry, &'a Client)],
    ask: impl Fn(&'a Client) -> F,
) -> Result<Vec<T>, ComparisonError> {
    let answers = join_all(voters.iter().map(|(_, client)| ask(client))).await;
    let named = voters.iter().zip(answers).map(|((InventoryEntry { listed, .. }, _), answer)| {
        answer.map_err(|why| {
            if why.to_string().contains("not UTF-8") {
                return ComparisonError::NonUtf8Name;
            }
            ComparisonError::Request { member: called(listed.id, &listed.name), why }
        })
    });
    named.collect()
}

/// The revision and the leases of a member that has applied all that is committed.
async fn leases(client: &Client) -> Result<(i64, BTreeSet<i64>), Error> {
    let revision =
        client.get(Get::new("\0").count_only()).await?.header.unwrap_or_default().revision;
    Ok((revision, client.leases().await?.leases.iter().map(|lease| lease.id).collect()))
}

async fn accounts(client: &Client, has_status: bool) -> Result<Accounts, Error> {
    let status = if has_status { Some(client.auth_status().await?) } else { None };
    let (mut users, mut roles) = (BTreeMap::new(), BTreeMap::new());
    for names in client.users().await?.users.chunks(AT_ONCE) {
        let found = try_join_all(names.iter().map(|name| client.user(name))).await?;
        users.extend(names.iter().cloned().zip(found.into_iter().map(|user| user.roles)));
    }
    for names in client.roles().await?.roles.chunks(AT_ONCE) {
        let found = try_join_all(names.iter().map(|name| client.role(name))).await?;
        let permissions = found.into_iter().map(|role| {
            let all = role.perm.into_iter();
            all.map(|one| (one.key.into(), one.range_end.into(), one.perm_type)).collect()
        });
        roles.extend(names.iter().cloned().zip(permissions));
    }
    // Up to 3.5, etcd shows the stored permissions of this role, and from 3.6 on, one for all keys.
    roles.entry("root".to_owned()).and_modify(BTreeSet::clear);
    Ok(Accounts { status: status.map(|one| (one.enabled, one.auth_revision)), users, roles })
}
