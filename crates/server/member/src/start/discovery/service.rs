//! etcd's v3 discovery protocol: the bootstrap members of a new cluster register in the keyspace of
//! an existing cluster.
//!
//! ```text
//!   /_etcd/registry/TOKEN/_config/size   the number of bootstrap members, written by an operator
//!   /_etcd/registry/TOKEN/members/ID     name=url,name=url
//! ```
//!
//! The bootstrap members are the first `size` members by create revision, so all of them find the
//! same list.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Duration;

use api::ids;
use client::{Client, Code, Get, Keys, Order, Put, SortBy, Watch};
use config::format_initial_cluster;
use tokio::time::sleep;
use tracing::{info, warn};
use urls::Urls;

use crate::Config;

/// The first backoff after a failed request. It doubles with each failure, as in etcd.
const BACKOFF_MIN: Duration = Duration::from_secs(2);

/// The longest backoff, as in etcd.
const BACKOFF_MAX: Duration = Duration::from_secs(256);

/// Why the initial cluster cannot be read from the discovery service.
#[derive(Debug, thiserror::Error)]
pub(super) enum DiscoveryServiceError {
    #[error(transparent)]
    Client(#[from] client::Error),
    #[error("discovery: invalid peer URL")]
    InvalidPeerUrl,
    #[error("{0}")]
    Rejected(String),
}

/// Registers this member, waits until all bootstrap members have registered, and returns them.
pub(super) async fn discover_members(
    config: &Config,
) -> Result<BTreeMap<String, Urls>, DiscoveryServiceError> {
    info!("Bootstrapping cluster using v3 discovery.");
    let token = &config.cluster.discovery_token;
    let urls = &config.peers.advertise_urls;
    let root = format!("/_etcd/registry/{}", token.trim_matches('/'));
    let client = Client::new(config.cluster.discovery_client.clone());
    let session = DiscoverySession {
        // Require a leader, because a leaderless discovery server would never report new
        // registrations.
        client: client?.requiring_leader(),
        key: format!("{root}/members/{}", ids::bootstrap_member(urls, token)),
        value: format_initial_cluster([(&config.name, urls)]),
        root,
    };
    let mut backoff = BACKOFF_MIN;
    loop {
        match session.try_register().await {
            Ok(Some(cluster)) => {
                let members = urls::parse_cluster(&cluster)
                    .map_err(|_| DiscoveryServiceError::InvalidPeerUrl)?;
                info!("cluster" = cluster, "discovery joined cluster successfully");
                return Ok(members);
            }
            Ok(None) => backoff = BACKOFF_MIN,
            Err(DiscoveryStepError::Permanent(reason)) => {
                return Err(DiscoveryServiceError::Rejected(reason));
            }
            Err(DiscoveryStepError::Temporary(error)) => {
                warn!(
                    "error" = %error,
                    "backoff" = go::format_duration(backoff),
                    "retry connecting to discovery service"
                );
                sleep(backoff).await;
                backoff = BACKOFF_MAX.min(backoff * 2);
            }
        }
    }
}

/// A client for the keys under one discovery token, with the key and value that register this
/// member.
struct DiscoverySession {
    client: Client,
    root: String,
    key: String,
    value: String,
}

/// Why a discovery step has failed.
enum DiscoveryStepError {
    /// Retrying cannot help, so an operator must act.
    Permanent(String),
    /// The step is retried.
    Temporary(String),
}

impl From<&str> for DiscoveryStepError {
    fn from(reason: &str) -> Self {
        Self::Permanent(reason.to_owned())
    }
}

impl From<client::Error> for DiscoveryStepError {
    fn from(error: client::Error) -> Self {
        match error {
            client::Error::Refused {
                code: Code::InvalidArgument | Code::PermissionDenied, ..
            } => Self::Permanent(error.to_string()),
            // Report the last underlying error, because the timeout would hide causes such as a
            // rejected certificate.
            client::Error::Deadline { last: Some(last) } => Self::Temporary(last.to_string()),
            _ => Self::Temporary(error.to_string()),
        }
    }
}

impl DiscoverySession {
    /// Returns the value for `--initial-cluster` once all bootstrap members have registered.
    /// Otherwise registers this member or waits for a change, and returns `None`.
    async fn try_register(&self) -> Result<Option<String>, DiscoveryStepError> {
        let size = self.cluster_size().await?;
        let keys = || Keys::prefix(format!("{}/members/", self.root));
        let response =
            self.client.get(Get::new(keys()).sorted(SortBy::Create, Order::Ascending)).await?;
        let mut registered = Vec::new();
        let mut own_registration = None;
        for record in &response.kvs {
            let value = String::from_utf8_lossy(&record.value).trim().to_owned();
            if !value.contains('=') {
                warn!("memberInfo" = value, "invalid peer info returned from discovery service");
            } else if registered.len() < size {
                if record.key == self.key {
                    own_registration = Some(value.clone());
                }
                registered.push(value);
            }
        }
        if own_registration.is_none() && registered.len() == size {
            warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
            return Err("discovery: cluster is full".into());
        }
        if own_registration.as_deref() != Some(self.value.trim()) {
            self.client.put(Put::new(self.key.clone(), self.value.clone())).await?;
            info!(
                "memberKey" = self.key,
                "memberInfo" = self.value,
                "register member itself successfully"
            );
            return Ok(None);
        }
        if registered.len() == size {
            return Ok(Some(registered.join(",")));
        }
        info!(
            "clusterSize" = size,
            "found-peers" = registered.len(),
            "waiting for peers from discovery service"
        );
        let next = response.header.map_or(0, |header| header.revision).saturating_add(1);
        let mut watcher = self.client.watch(Watch::new(keys()).start_revision(next)).await?;
        watcher.next().await.transpose()?;
        Ok(None)
    }

    async fn cluster_size(&self) -> Result<usize, DiscoveryStepError> {
        let response = self.client.get(Get::new(format!("{}/_config/size", self.root))).await?;
        let record = response.kvs.first().ok_or("discovery: size key not found")?;
        let size = String::from_utf8_lossy(&record.value).parse::<NonZeroUsize>();
        Ok(size.map_err(|_| "discovery: size key is bad")?.get())
    }
}
