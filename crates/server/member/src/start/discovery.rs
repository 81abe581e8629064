//! Finds the initial members through DNS SRV records or etcd's discovery service, for a new member
//! that has no `--initial-cluster`.

mod dns;
mod service;

use crate::context::MemberContext;
use crate::{ClusterState, Config, Error};

/// Returns the configuration with `initial_cluster` set to the discovered members. If discovery is
/// not configured, the configuration is unchanged.
pub(crate) async fn discover(ctx: &MemberContext) -> Result<Config, Error> {
    let mut config = ctx.config.clone();
    let token = &ctx.config.cluster.discovery_token;
    let found = if let Some(domain) = &config.cluster.discovery_srv {
        let found = dns::discover_members(&config, domain).await;
        found.map_err(|why| format!("error setting up initial cluster: {why}"))
    } else if token.is_empty() {
        return Ok(config);
    } else if config.cluster.initial_state == ClusterState::Existing {
        Err("discovery URL should not be set when joining existing initial cluster".to_owned())
    } else {
        config.cluster.initial_token.clone_from(token);
        let found = service::discover_members(&config).await;
        found.map_err(|why| format!("failed to join discovery cluster ({why})"))
    };
    config.cluster.initial_members = found.map_err(Error::Bootstrap)?;
    // Check the consensus and transport again, because they were chosen before the members were
    // known.
    let members = config.cluster.initial_members.len();
    if let Some(max) = ctx.chosen.consensus.members_max().filter(|max| members > *max) {
        return Err(Error::Bootstrap(format!(
            "discovery has found {members} members, but --consensus supports at most {max}"
        )));
    }
    let schemes = ctx.chosen.transport.schemes();
    if let Some(url) = config.peer_urls().find(|url| !schemes.contains(&url.scheme())) {
        return Err(Error::Bootstrap(format!(
            "discovery has found the peer URL {url}, but --peer-transport cannot connect to it"
        )));
    }
    Ok(config)
}
