//! Decides how a member starts, once, from its data directory and its flags.

mod journal;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use datadir::{JournalConnector, LocalCopy};
use raftlog::Opened;
use state::Version;
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use transport::Peer;
use units::NodeId;

use self::journal::{IfMissing, await_cluster};
use crate::ask::Expected;
use crate::assemble::{Engine, Plan};
use crate::bootstrap::{Origin, origin};
use crate::config::ClusterState;
use crate::discovery::discover;
use crate::error::LOSS_REMEDY;
use crate::{Error, ask, survey};

/// How a member starts.
enum Start {
    /// It founds a cluster, alone or with others. Its data directory is empty.
    Founding,
    /// It joins a cluster that exists. Its data directory is empty.
    Joining,
    /// An earlier start ended before the member got into its cluster. It left this engine and log.
    Interrupted { engine: Engine, log: Option<Opened> },
    /// It was a member before, and continues with its engine and log.
    Restarted { engine: Engine, log: Opened },
}

/// The engine and log with which a member starts.
pub(crate) struct Begun {
    pub(crate) engine: Engine,
    pub(crate) log: Opened,
    /// The other members, if its own state does not know them yet.
    pub(crate) peers: Vec<Peer>,
    /// Whether it was a member before. A journal's member has another ID nevertheless.
    pub(crate) is_restarted: bool,
}

/// Opens the engine and log, or creates them.
pub(crate) async fn begin(plan: &Arc<Plan>) -> Result<Begun, Error> {
    let begun = match &plan.chosen.journal {
        Some(connector) => begin_with_journal(plan, connector).await?,
        None => Start::decide(plan).await?.carry_out(plan).await?,
    };
    // An interrupted repair leaves its copy behind.
    blocking(plan, |plan| Ok(plan.data.end_repair()?)).await?;
    let Begun { log, is_restarted, .. } = &begun;
    if let Some(repaired) = &log.repaired {
        warn!("what" = repaired, "repaired WAL");
    }
    if *is_restarted && !plan.config.cluster.discovery_token.is_empty() {
        warn!(
            "wal-dir" = %plan.data.log.display(),
            "discovery token is ignored since cluster already initialized; valid logs are found"
        );
    }
    info!(
        "cluster-id" = %log.identity.cluster,
        "local-member-id" = %log.identity.node,
        "commit-index" = is_restarted.then_some(log.hard_state.commit.0),
        "{} local member",
        if *is_restarted { "restarting" } else { "starting" }
    );
    Ok(begun)
}

/// Waits for the journal, and opens the local copy. An empty directory stays empty until then.
async fn begin_with_journal(
    plan: &Arc<Plan>,
    connector: &JournalConnector,
) -> Result<Begun, Error> {
    let open = |plan: &Plan| -> Result<_, Error> {
        if !plan.data.has_log {
            plan.data.make(&plan.chosen.stores)?;
        }
        let space = plan.space();
        let copy = LocalCopy::open(&plan.data, || plan.open_engine())?;
        plan.is_reloaded.store(copy.is_replaced(), Ordering::SeqCst);
        Ok((copy, space))
    };
    let is_used = plan.data.has_log || plan.data.has_engine;
    let local = if is_used { Some(blocking(plan, open).await?) } else { None };
    let known = local.as_ref().and_then(|(copy, _)| copy.cluster());
    let is_new = known.is_none() && plan.config.initial_cluster_state == ClusterState::New;
    let if_missing = if is_new { IfMissing::Create } else { IfMissing::Report };
    let Some(cluster) = await_cluster(connector, if_missing).await? else {
        let missing = format!("the journal {connector} has no cluster with this name");
        return Err(Error::Bootstrap(match known {
            Some(known) => format!(
                "{missing}, but {} has data of cluster {known}: check --journal and \
                 --journal-cluster; if both are right, the journal has lost the cluster: \
                 {LOSS_REMEDY}",
                plan.config.data_dir.display()
            ),
            None => format!("{missing}, and --initial-cluster-state=existing does not create it"),
        }));
    };
    blocking(plan, move |plan| {
        let (copy, space) = local.map_or_else(|| open(plan), Ok)?;
        let is_restarted = copy.has_state();
        let (backend, log) = copy.begin(cluster)?;
        Ok(Begun { engine: (backend, space), log, peers: Vec::new(), is_restarted })
    })
    .await
}

impl Start {
    /// Inspects the data directory, and opens an existing engine and log. Creates nothing.
    async fn decide(plan: &Arc<Plan>) -> Result<Self, Error> {
        let (state, data) = (plan.config.initial_cluster_state, &plan.data);
        // A log that had no engine has got one by a repair.
        if !data.has_engine && !data.has_log {
            return Ok(match state {
                ClusterState::New => Self::Founding,
                ClusterState::Existing => Self::Joining,
            });
        }
        // The engine comes before the log, because `Plan::engine` frees the reserve of a full disk.
        let engine = blocking(plan, Plan::engine).await?;
        if !data.has_log {
            let backend = Arc::clone(&engine.0);
            blocking(plan, move |plan| plan.check_unused(&backend)).await?;
            return Ok(Self::Interrupted { engine, log: None });
        }
        let log = blocking(plan, Plan::open_log).await?;
        // An empty log belongs to a member that joined and has received nothing yet, or to a
        // founder that stopped before it wrote the first entries.
        if log.last.index.0 > 0 || state == ClusterState::Existing {
            return Ok(Self::Restarted { engine, log });
        }
        Ok(Self::Interrupted { engine, log: Some(log) })
    }

    /// Creates what is missing. A new member does so only after the checks against its cluster.
    async fn carry_out(self, plan: &Arc<Plan>) -> Result<Begun, Error> {
        let (engine, log) = match self {
            Self::Restarted { engine, log } => {
                return Ok(Begun { engine, log, peers: Vec::new(), is_restarted: true });
            }
            Self::Interrupted { engine, log } => (Some(engine), log),
            Self::Founding | Self::Joining => (None, None),
        };
        let origin = origin(&discover(plan).await?, &plan.reach()).await?;
        let others = origin.members.iter().filter(|member| member.id != origin.id.0);
        let peer =
            |member: &state::Member| Peer { id: NodeId(member.id), urls: member.peer_urls.clone() };
        let peers = others.map(peer).collect();
        let open_version = open_version(plan, &origin).await?;
        blocking(plan, move |plan| {
            // A log in memory is empty at every start, and the start has warned of that.
            if origin.has_started() && plan.chosen.stores.log.is_durable() {
                return Err(plan.refuse_emptied(&origin)?);
            }
            plan.data.make(&plan.chosen.stores)?;
            // The engine is made first, because a log without an engine means that it was lost.
            let engine = engine.map_or_else(|| plan.engine(), Ok)?;
            // This precedes the log, because a member with a log does not ask its peers again.
            if let Some(version) = open_version {
                state::open::seed(&*engine.0, version).map_err(Error::Engine)?;
            }
            let mut log = log.map_or_else(|| plan.create_log(&origin), Ok)?;
            if (log.identity.node, log.identity.cluster) != (origin.id, origin.cluster) {
                return Err(Error::DataDir(format!(
                    "the raft log in {} belongs to another member or cluster: start this member \
                     with the flags of its first start",
                    plan.data.log.display()
                )));
            }
            if origin.founds {
                host::bootstrap(&mut log, &origin.members).map_err(Error::Raftlog)?;
            }
            Ok(Begun { engine, log, peers, is_restarted: false })
        })
        .await
    }
}

/// The version for which the cluster of a new member is open, or `None` if it is closed.
async fn open_version(plan: &Plan, origin: &Origin) -> Result<Option<Version>, Error> {
    let mut others = origin.members.clone();
    others.retain(|member| member.id != origin.id.0);
    // An etcd with another token or list has another id, and is a mistake in the flags, too.
    let expected = if origin.founds { Expected::Any } else { Expected::Id(origin.cluster) };
    let others =
        ask::programs(others, &expected, &plan.reach(), plan.config.connect_timeout()).await;
    let version = if origin.founds {
        survey::check_founding(&others).map(|()| None)
    } else {
        survey::joining(&others)
    };
    version.map_err(Error::Bootstrap)
}

/// Runs a function that blocks on the disk.
pub(crate) async fn blocking<T: Send + 'static>(
    plan: &Arc<Plan>,
    act: impl FnOnce(&Plan) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let plan = Arc::clone(plan);
    let done = spawn_blocking(move || act(&plan)).await;
    done.unwrap_or_else(|error| Err(Error::System(error.to_string())))
}
