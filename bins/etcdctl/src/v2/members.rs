//! The v2 commands `member`, `cluster-health` and `backup`.

use std::time::Duration;

use go::quote;
use v2client::{Member, Members};

use super::call::V2CommandCall;
use super::failure::{V2Exit, V2Failure, print};

/// The interval between the checks of `cluster-health --forever`, as in etcd.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn list(call: &V2CommandCall) -> Result<(), V2Failure> {
    call.no_arguments()?;
    let client = call.client()?;
    let members = call.block_on(Members::new(&client).list()).map_err(V2Failure::plain)?;
    let leader = call.block_on(Members::new(&client).leader());
    let leader =
        leader.map_err(|error| V2Failure::plain(format!("Failed to get leader:  {error}")))?;
    for Member { id, name, peer_urls, client_urls, .. } in members {
        let peers = peer_urls.join(",");
        let clients = client_urls.join(",");
        let is_leader = id == leader.id;
        print(if name.is_empty() {
            format!("{id}[unstarted]: peerURLs={peers}\n")
        } else {
            format!(
                "{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={is_leader}\n"
            )
        })?;
    }
    Ok(())
}

pub(super) fn add(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [name, url] = call.exact_arguments::<2>("Provide a name and a single member peerURL")?;
    let client = call.client()?;
    let members = Members::new(&client);
    let added = call.block_on(members.add(&[url.as_str()])).map_err(V2Failure::plain)?;
    print(format!("Added member named {name} with ID {} to cluster\n", added.id))?;
    let mut initial_cluster = Vec::new();
    for member in call.block_on(members.list()).map_err(V2Failure::plain)? {
        let member_name = if member.id == added.id { &name } else { &member.name };
        initial_cluster.extend(member.peer_urls.iter().map(|url| format!("{member_name}={url}")));
    }
    print(format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        quote(name.as_bytes()),
        quote(initial_cluster.join(",").as_bytes()),
    ))
}

pub(super) fn remove(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [id] = call.exact_arguments::<1>("Provide a single member ID")?;
    let client = call.client()?;
    let members = call.block_on(Members::new(&client).list()).map_err(|error| {
        V2Failure::plain(format!("Error while verifying ID against known members: {error}"))
    })?;
    if !members.iter().any(|member| member.id == id) {
        for named in members.iter().filter(|member| member.name == id) {
            eprintln!("Found a member named {id}; if this is correct, please use its ID, eg:");
            eprintln!("\tetcdctl member remove {}", named.id);
        }
        let message = format!("Couldn't find a member in the cluster with an ID of {id}.");
        return Err(V2Failure::plain(message));
    }
    call.block_on(Members::new(&client).remove(&id)).map_err(|error| {
        V2Failure::plain(format!("Received an error trying to remove member {id}: {error}"))
    })?;
    print(format!("Removed member {id} from cluster\n"))
}

pub(super) fn update(call: &V2CommandCall) -> Result<(), V2Failure> {
    let [id, urls] = call.exact_arguments::<2>(
        "Provide an ID and a list of comma separated peerURL \
         (0xabcd http://example.com,http://example1.com)",
    )?;
    let urls: Vec<&str> = urls.split(',').collect();
    let client = call.client()?;
    call.block_on(Members::new(&client).update(&id, &urls)).map_err(V2Failure::plain)?;
    print(format!("Updated member with ID {id} in cluster\n"))
}

pub(super) fn cluster_health(call: &V2CommandCall) -> Result<(), V2Failure> {
    let client = call.client_without_sync()?;
    let api = Members::new(&client);
    let members = match call.block_on(api.list()) {
        Ok(members) => members,
        Err(error) => {
            print("cluster may be unhealthy: failed to list members\n")?;
            return Err(V2Failure::detailed(V2Exit::Server, &error));
        }
    };
    if !call.flags.is_on("forever") {
        let is_healthy = call.block_on(check_all(api, &members))?;
        return if is_healthy { Ok(()) } else { Err(V2Failure::silent(V2Exit::NotHealthy)) };
    }
    call.until_signal(async {
        loop {
            check_all(api, &members).await?;
            print(format!("\nnext check after {} second...\n\n", CHECK_INTERVAL.as_secs()))?;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    })
}

pub(super) fn backup(_: &V2CommandCall) -> Result<(), V2Failure> {
    Err(V2Failure::labeled(
        V2Exit::Error,
        "backup is not supported, because it rewrites the files of an etcd data directory; \
         use `ETCDCTL_API=3 etcdctl snapshot save FILE`",
    ))
}

/// Prints the health of each member and of the cluster. Returns whether all members are healthy.
async fn check_all(api: Members<'_>, members: &[Member]) -> Result<bool, V2Failure> {
    let mut healthy_count = 0;
    for member in members {
        healthy_count += usize::from(check_member(api, member).await?);
    }
    print(match healthy_count {
        all if all == members.len() => "cluster is healthy\n",
        0 => "cluster is unavailable\n",
        _ => "cluster is degraded\n",
    })?;
    Ok(healthy_count == members.len())
}

/// Prints a member's health, as reported by the first of its client URLs that responds.
async fn check_member(api: Members<'_>, member: &Member) -> Result<bool, V2Failure> {
    let Member { id, client_urls, .. } = member;
    for url in client_urls {
        match api.is_healthy(url).await {
            Ok(is_healthy) => {
                let state = if is_healthy { "healthy" } else { "unhealthy" };
                print(format!("member {id} is {state}: got {state} result from {url}\n"))?;
                return Ok(is_healthy);
            }
            Err(error) => {
                print(format!("failed to check the health of member {id} on {url}: {error}\n"))?;
            }
        }
    }
    let reason = if client_urls.is_empty() {
        "no available published client urls".to_owned()
    } else {
        format!("[{}] are all unreachable", client_urls.join(" "))
    };
    print(format!("member {id} is unreachable: {reason}\n"))?;
    Ok(false)
}
