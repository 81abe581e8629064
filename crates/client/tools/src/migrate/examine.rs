//! Collects the facts about a cluster that decide whether it can move to etcdd.

use client::{Client, Error, Reason};
use futures_util::future::join_all;
use hyper::StatusCode;
use proto::V2_DEPTH_MAX;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use serde_json::Value;

use super::findings::{Facts, Finding, MemberFacts, Severity, V2Keys, findings};
use super::inventory::{ClusterInventory, InventoryEntry, MigrateError, MigrateOptions, Program};
use super::progress::Progress;
use crate::QueryError;
use crate::member_queries::AuthProbe;
use crate::page;
use crate::shell::addressed;

/// Examines a running cluster, and says what to mend before its members are replaced. Some of them
/// may run etcdd already.
///
/// # Errors
///
/// If the members cannot be listed, or if the user lacks a permission.
pub async fn check(
    client: &Client,
    options: &MigrateOptions,
) -> Result<Vec<Finding>, MigrateError> {
    let mut inventory = ClusterInventory::take(client, options).await?;
    inventory.find_etcdd().await?;
    let members = join_all(inventory.members.iter().map(|member| examine(member, options))).await;
    let in_words = |error: Error| QueryError::other(error);
    let has_auth = auth_probe(&inventory).ask(client).await.map_err(in_words);
    // With authentication, etcd 3.4 is a problem anyway.
    let has_users_of_3_4 =
        if has_auth == Ok(false) { has_users_of_3_4(client, &inventory).await } else { Ok(false) };
    let progress = Progress::of(&inventory).await?;
    let mut found = findings(&Facts {
        members,
        differences: comparison(progress),
        has_auth,
        has_users_of_3_4: has_users_of_3_4.map_err(in_words),
        is_downgrading: is_downgrading(&inventory).await.map_err(in_words),
        free_bytes: options.free_bytes,
        kept_free_bytes: options.kept_free_bytes,
    });
    for finding in found.iter_mut().filter(|finding| finding.severity == Severity::Problem) {
        finding.text = addressed(&finding.text, &inventory.flags);
    }
    Ok(found)
}

/// The differences between the members, and why others could not be compared.
fn comparison(progress: Progress) -> Vec<String> {
    // The topic about health has the errors that members report.
    let uncompared = progress.problems.into_iter().filter(|one| !one.contains(" reports: "));
    let advised = progress.differences.into_iter().map(|difference| {
        format!("{difference}: save a snapshot of each member, and replace the one that is wrong")
    });
    advised.chain(uncompared).collect()
}

async fn examine(member: &InventoryEntry, options: &MigrateOptions) -> MemberFacts {
    let may_serve_v2 = member.program.release().is_some_and(|release| release < [3, 6, 0]);
    let v2 = match member.contact.as_ref().filter(|_| may_serve_v2) {
        None => V2Keys::Impossible,
        Some(contact) => {
            let (tls, within) = (options.tls.as_ref(), options.page_timeout);
            v2_keys(page::get(&contact.endpoint, "/v2/keys?recursive=true", tls, within).await)
        }
    };
    let metrics = match &member.contact {
        Some(contact) => {
            let (tls, within) = (options.tls.as_ref(), options.page_timeout);
            page::get(&contact.endpoint, "/metrics", tls, within).await.and_then(|(code, text)| {
                if code.is_success() {
                    Ok(text)
                } else {
                    Err(QueryError::HttpStatus("/metrics", code))
                }
            })
        }
        None => Ok(String::new()),
    };
    MemberFacts {
        metrics,
        listed: member.listed.clone(),
        program: member.program.clone(),
        status: member.contact.as_ref().map(|contact| contact.status.clone()),
        v2,
    }
}

fn v2_keys(page: Result<(StatusCode, String), QueryError>) -> V2Keys {
    let (code, text) = match page {
        Ok(page) => page,
        Err(why) => return V2Keys::Unknown(why.to_string()),
    };
    let listing: Value = match serde_json::from_str(&text) {
        Ok(listing) => listing,
        Err(error) if error.to_string().starts_with("recursion limit") => return V2Keys::TooDeep,
        Err(_) => Value::Null,
    };
    match listing.get("node") {
        Some(root) if depth(root) > V2_DEPTH_MAX => V2Keys::TooDeep,
        Some(root) => V2Keys::Listed(root["nodes"].as_array().map_or(0, Vec::len)),
        None if code == StatusCode::NOT_FOUND => V2Keys::Impossible,
        None => V2Keys::Unknown(format!("/v2/keys answers {code}")),
    }
}

/// The most levels of a key below this node of a listing.
fn depth(node: &Value) -> usize {
    node["nodes"].as_array().into_iter().flatten().map(|below| 1 + depth(below)).max().unwrap_or(0)
}

fn auth_probe(inventory: &ClusterInventory) -> AuthProbe {
    let knows_status = |member: &InventoryEntry| {
        member.program == Program::Etcdd || member.program.release() >= Some([3, 5, 0])
    };
    if inventory.members.iter().all(knows_status) { AuthProbe::Status } else { AuthProbe::Login }
}

async fn has_users_of_3_4(client: &Client, inventory: &ClusterInventory) -> Result<bool, Error> {
    let runs_3_4 = |member: &InventoryEntry| matches!(member.program.release(), Some([3, 4, _]));
    Ok(inventory.members.iter().any(runs_3_4) && !client.users().await?.users.is_empty())
}

async fn is_downgrading(inventory: &ClusterInventory) -> Result<bool, Error> {
    let mut downgrades = inventory.contacts().filter_map(|one| one.status.downgrade_info.as_ref());
    if downgrades.any(|downgrade| downgrade.enabled) {
        return Ok(true);
    }
    // The status of 3.5 does not tell. It refuses to validate a downgrade while one is enabled, and
    // when one has lowered the cluster's version.
    let mut voters = inventory.contacts().filter(|contact| !contact.status.is_learner);
    let Some(voter) = voters.find(|contact| contact.status.version.starts_with("3.5.")) else {
        return Ok(false);
    };
    match voter.client.downgrade(DowngradeAction::Validate, "3.4".to_owned()).await {
        Ok(_) => Ok(false),
        Err(error) => match error.reason() {
            Reason::DowngradeInProcess | Reason::InvalidDowngradeTargetVersion => Ok(true),
            _ => Err(error),
        },
    }
}
