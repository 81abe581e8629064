//! Collects the facts that `etcdctl migrate check` needs to decide whether a cluster can migrate to
//! etcdd.

use client::{Client, Error, Reason};
use futures_util::future::join_all;
use hyper::StatusCode;
use proto::V2_DEPTH_MAX;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use serde_json::Value;
use tls::Connector;
use tokio::time::timeout;
use urls::Url;

use super::findings::{
    MemberFacts, MigrationFacts, MigrationFinding, MigrationSeverity, V2Keys, evaluate,
};
use super::inventory::{
    ClusterInventory, InventoryEntry, MemberSoftware, MigrateError, MigrateOptions,
};
use super::progress::MigrationProgress;
use crate::QueryError;
use crate::http_client;
use crate::member_queries::AuthProbe;
use crate::shell::with_flags;

/// Checks a running cluster, and reports what to fix before its members are replaced. Some members
/// may already run etcdd.
///
/// # Errors
///
/// Fails if the members cannot be listed, or if the user lacks a permission.
pub async fn check(
    client: &Client,
    options: &MigrateOptions,
) -> Result<Vec<MigrationFinding>, MigrateError> {
    let mut inventory = ClusterInventory::collect(client, options).await?;
    inventory.find_etcdd().await?;
    let members =
        join_all(inventory.members.iter().map(|member| collect_member_facts(member, options)))
            .await;
    let to_query_error = |error: Error| QueryError::other(error);
    let has_auth = auth_probe(&inventory).is_auth_enabled(client).await.map_err(to_query_error);
    // Look for etcd 3.4 users only if authentication is disabled. If it is enabled, a member that
    // runs etcd 3.4 blocks the migration anyway.
    let has_etcd_3_4_users = if has_auth == Ok(false) {
        has_etcd_3_4_users(client, &inventory).await
    } else {
        Ok(false)
    };
    let progress = MigrationProgress::from_inventory(&inventory).await?;
    let mut findings = evaluate(&MigrationFacts {
        members,
        differences: comparison_problems(progress),
        has_auth,
        has_etcd_3_4_users: has_etcd_3_4_users.map_err(to_query_error),
        is_downgrading: is_downgrading(&inventory).await.map_err(to_query_error),
        free_bytes: options.free_bytes,
        reserved_bytes: options.reserved_bytes,
    });
    for finding in
        findings.iter_mut().filter(|finding| finding.severity == MigrationSeverity::Problem)
    {
        finding.text = with_flags(&finding.text, &inventory.etcdctl_flags);
    }
    Ok(findings)
}

/// Returns the differences between the members, and the reasons why any could not be compared.
fn comparison_problems(progress: MigrationProgress) -> Vec<String> {
    // Omit the errors that members report, because the health check already lists them.
    let not_compared =
        progress.problems.into_iter().filter(|problem| !problem.contains(" reports: "));
    let with_advice = progress.differences.into_iter().map(|difference| {
        format!("{difference}: save a snapshot of each member, and replace the one that is wrong")
    });
    with_advice.chain(not_compared).collect()
}

async fn collect_member_facts(member: &InventoryEntry, options: &MigrateOptions) -> MemberFacts {
    let may_serve_v2 = member.software.release().is_some_and(|release| release < [3, 6, 0]);
    let v2 = match member.connection.as_ref().filter(|_| may_serve_v2) {
        None => V2Keys::NotServed,
        Some(connection) => {
            let tls = options.tls.as_ref();
            let timeout = options.http_timeout;
            parse_v2_listing(
                http_client::get(&connection.endpoint, "/v2/keys?recursive=true", tls, timeout)
                    .await,
            )
        }
    };
    let metrics = match &member.connection {
        Some(connection) => {
            let tls = options.tls.as_ref();
            let timeout = options.http_timeout;
            http_client::get(&connection.endpoint, "/metrics", tls, timeout).await.and_then(
                |(code, text)| {
                    if code.is_success() {
                        Ok(text)
                    } else {
                        Err(QueryError::HttpStatus("/metrics", code))
                    }
                },
            )
        }
        None => Ok(String::new()),
    };
    MemberFacts {
        metrics,
        list_entry: member.list_entry.clone(),
        software: member.software.clone(),
        status: member.connection.as_ref().map(|connection| connection.status.clone()),
        v2_keys: v2,
        dial_error: match member.connection {
            Some(_) => dial_error(&member.list_entry.peer_urls, options).await,
            None => None,
        },
    }
}

/// Dials a member's peer URLs as etcdd does, and returns the error if none of them is reachable.
/// There is no TLS handshake, because `etcdctl` has no peer certificate.
async fn dial_error(peer_urls: &[String], options: &MigrateOptions) -> Option<String> {
    let connector = Connector::new(&tls::Settings::default(), &[]).with_peer_proxy();
    let mut errors = Vec::new();
    for url in peer_urls.iter().filter_map(|url| url.parse::<Url>().ok()) {
        // The path of a Unix socket is relative to the member's working directory.
        if url.is_unix() || url.is_quic() {
            return None;
        }
        match timeout(options.http_timeout, connector.connect_port(&url, url.port())).await {
            Ok(Ok(_)) => return None,
            Ok(Err(error)) => errors.push(error.to_string()),
            Err(_) => errors.push(format!("dial tcp {}: i/o timeout", url.address())),
        }
    }
    (!errors.is_empty()).then(|| errors.join("; "))
}

fn parse_v2_listing(response: Result<(StatusCode, String), QueryError>) -> V2Keys {
    let (code, text) = match response {
        Ok(response) => response,
        Err(request_error) => return V2Keys::Unknown(request_error.to_string()),
    };
    let listing: Value = match serde_json::from_str(&text) {
        Ok(listing) => listing,
        Err(error) if error.to_string().starts_with("recursion limit") => return V2Keys::TooDeep,
        Err(_) => Value::Null,
    };
    match listing.get("node") {
        Some(root) if depth(root) > V2_DEPTH_MAX => V2Keys::TooDeep,
        Some(root) => V2Keys::Listed(root["nodes"].as_array().map_or(0, Vec::len)),
        None if code == StatusCode::NOT_FOUND => V2Keys::NotServed,
        None => V2Keys::Unknown(format!("/v2/keys answers {code}")),
    }
}

/// Returns the number of levels under a node of a v2 listing.
fn depth(node: &Value) -> usize {
    node["nodes"].as_array().into_iter().flatten().map(|child| 1 + depth(child)).max().unwrap_or(0)
}

fn auth_probe(inventory: &ClusterInventory) -> AuthProbe {
    let supports_auth_status = |member: &InventoryEntry| {
        member.software == MemberSoftware::Etcdd || member.software.release() >= Some([3, 5, 0])
    };
    if inventory.members.iter().all(supports_auth_status) {
        AuthProbe::Status
    } else {
        AuthProbe::Login
    }
}

/// Returns whether the cluster has users, and at least one member runs etcd 3.4.
async fn has_etcd_3_4_users(client: &Client, inventory: &ClusterInventory) -> Result<bool, Error> {
    let runs_3_4 = |member: &InventoryEntry| matches!(member.software.release(), Some([3, 4, _]));
    Ok(inventory.members.iter().any(runs_3_4) && !client.users().await?.users.is_empty())
}

async fn is_downgrading(inventory: &ClusterInventory) -> Result<bool, Error> {
    let mut downgrades =
        inventory.connections().filter_map(|responder| responder.status.downgrade_info.as_ref());
    if downgrades.any(|downgrade| downgrade.enabled) {
        return Ok(true);
    }
    // etcd 3.5 does not report a downgrade in its status, so detect one with a validation request.
    // etcd rejects that request while a downgrade is enabled, or after a downgrade has lowered the
    // cluster version.
    let mut voters = inventory.connections().filter(|connection| !connection.status.is_learner);
    let Some(voter) = voters.find(|connection| connection.status.version.starts_with("3.5."))
    else {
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
