//! Repairs a member at startup: replaces its storage engine with a verified copy from the other
//! members, before the engine is opened.

use std::sync::Arc;

use config::Error;
use datadir::DataDir;
use host::OfflineRepairDriver;
use lifecycle::PeerPatience;
use listen::BoundSockets;
use raftlog::{Identity, Marker, Opened};
use tracing::info;

use crate::context::{MemberContext, run_blocking};
use crate::peer_client;
use crate::serving::{serve_peer_urls, start_peer_thread};
use crate::timelines;

/// The advice for a damaged member of a mixed cluster, which may have both etcd and etcdd members.
const MIXED_CLUSTER_REMEDY: &str = "a cluster that is open for etcd has no repairs, so replace \
     this member: remove it, and add it again with an empty data directory";

/// Replaces the engine with a verified copy. The peer sockets are closed when this returns.
pub(crate) async fn run(
    ctx: &Arc<MemberContext>,
    peer_listeners: BoundSockets,
) -> Result<(), Error> {
    // Keep the log open until the end, because its lock keeps other processes out.
    let mut log = run_blocking::<_, Error>(ctx, |ctx| {
        let log = ctx.open_log()?;
        ctx.data.create(&ctx.chosen.stores)?;
        Ok(log)
    })
    .await?;
    let local_id = log.identity.node;
    info!("local-member-id" = %local_id, "starting a repair");
    let copy = fetch_copy(ctx, peer_listeners, log.identity).await;
    run_blocking(ctx, move |ctx| {
        let copy = copy.and_then(|copy| check_history(&ctx.data, &log, &copy).map(|()| copy));
        if let Ok(copy) = &copy {
            info!("index" = copy.position.index.0, "replacing the data with the verified copy");
            let reset_log =
                || host::reset_log_to_copy(&mut log, copy).map_err(datadir::Error::Raftlog);
            ctx.data.install_repair_copy(reset_log)?;
        }
        // Clean up even after a failure, so that the next start tries to run with the old engine,
        // because the cluster may need this member's vote.
        ctx.data.clean_up_repair()?;
        copy
    })
    .await?;
    info!("local-member-id" = %local_id, "repaired local member");
    Ok(())
}

/// Fetches a verified copy, and returns its log position. Fails if an earlier start has blocked
/// repairs.
async fn fetch_copy(
    ctx: &Arc<MemberContext>,
    mut peer_listeners: BoundSockets,
    identity: Identity,
) -> Result<Marker, Error> {
    run_blocking::<_, Error>(ctx, |ctx| Ok(ctx.data.check_repairable()?)).await?;
    check_etcdd_only(ctx, identity).await?;
    let record = ctx.recovery_files().timeline()?;
    timelines::check_repair_is_possible(ctx, &record).await?;
    let (workers, peer_io) = start_peer_thread(&mut peer_listeners)?;
    let repair_driver = Arc::new(OfflineRepairDriver::for_timeline(&record.timeline));
    let (transport, peer_services) =
        ctx.start_transport(identity, peer_io, Arc::clone(&repair_driver) as _)?;
    let serving = serve_peer_urls(peer_listeners, peer_services, workers, ctx)?;
    let config = state::Config { node: identity.node, ..ctx.host_config().state };
    let copy = repair_driver.fetch_copy(&*transport, &ctx.repair_scratch(), config).await;
    drop(transport);
    serving.stop().await;
    let engine = ctx.data.engine.display();
    copy.map_err(|why| {
        Error::DataDir(format!("cannot repair {engine}: {why}; {}", ctx.salvage_hint()))
    })
}

/// Fails if a member in `--initial-cluster` belongs to a mixed cluster. The peers are probed
/// because this member cannot read its own engine. Peers that the flag does not list reject the
/// repair themselves.
async fn check_etcdd_only(ctx: &MemberContext, identity: Identity) -> Result<(), Error> {
    let config = &ctx.config;
    let mut others = datadir::etcd::bootstrap_members(
        &config.cluster.initial_members,
        &config.cluster.initial_token,
    );
    others.retain(|member| member.name != config.name);
    let others =
        peer_client::probe(others, Some(identity.cluster), PeerPatience::Brief, ctx.dialer()).await;
    let Some(mixed) = others.iter().find(|other| other.is_in_mixed_cluster()) else {
        return Ok(());
    };
    let engine = ctx.data.engine.display();
    let name = &mixed.member.name;
    Err(Error::DataDir(format!(
        "cannot repair {engine}: member {name} {}; {MIXED_CLUSTER_REMEDY}",
        mixed.outcome
    )))
}

/// Rejects a copy whose index and term show that it lacks entries that this member has committed.
/// Such a copy comes from a diverged history. The rejection is persisted and blocks later repairs,
/// because that history's index and term keep growing, and would eventually pass the check.
fn check_history(data: &DataDir, log: &Opened, copy: &Marker) -> Result<(), Error> {
    if let Some(evidence) = host::find_history_conflict(log, copy) {
        data.block_repairs(&evidence)?;
    }
    Ok(data.check_repairable()?)
}
