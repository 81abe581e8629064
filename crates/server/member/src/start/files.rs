//! Executes the startup effects that read or write the data directory. All of them block on disk
//! I/O.

use std::fmt::Display;
use std::sync::Arc;

use config::Error;
use datadir::etcd::archived_etcd_dirs;
use datadir::{JournalMemberData, shell_quote};
use host::SpaceMonitor;
use lifecycle::fencing::{DataExtent, TimelineRecord};
use lifecycle::{DataDirKind, Effect, Event, LogSummary, RepairMarker};
use raftlog::Opened;
use state::{Machine, Member};
use tracing::{info, warn};
use transport::Peer;
use units::{Index, NodeId};

use super::{errors, recovery_effects};
use crate::context::{MemberContext, OpenedEngine, OpenedStorage};
use crate::serving::log_lines;

/// The storage engine and the Raft log during startup. Each is `None` until it is opened.
#[derive(Default)]
pub(super) struct StartupStorage {
    engine: Option<OpenedEngine>,
    log: Option<Opened>,
    /// With `--consensus=journal`, the member's local copy of the state. It is converted to
    /// `engine` and `log` once the cluster ID has been read from the journal.
    local_copy: Option<(JournalMemberData, SpaceMonitor)>,
}

impl StartupStorage {
    pub(super) fn execute(&mut self, ctx: &MemberContext, effect: Effect) -> Result<Event, Error> {
        match effect {
            Effect::Inspect => return inspect(ctx).map(Event::Inspected),
            Effect::Open => {
                // Open the engine first, because `MemberContext::prepare_engine` releases the
                // reserved space on a full disk, which opening the log may need.
                let log = ctx.open_log_for(&*self.engine(ctx)?.0)?;
                return Ok(Event::Opened(LogSummary::of(self.log.insert(log))));
            }
            Effect::OpenEngine => {
                let state =
                    Machine::open(Arc::clone(&self.engine(ctx)?.0), ctx.host_config().state);
                let synced = ctx.data.high_water_mark().read().map_err(datadir::Error::from)?;
                return Ok(Event::EngineOpened(
                    state?.published().applied.index.max(Index(synced)),
                ));
            }
            Effect::ReadIdentity => return Ok(Event::IdentityRead(ctx.open_log()?.identity)),
            Effect::SetAside(reason) => {
                *self = Self::default();
                let path = ctx.data.set_aside(reason)?;
                warn!("path" = %path.display(), "reason" = ?reason, "set this member's data aside");
            }
            Effect::MakeDirectory => {
                ctx.data.create(&ctx.chosen.stores)?;
                // Reset the leftover records, because an operator may have deleted only the log and
                // the engine of a previous member.
                if self.log.is_none() {
                    ctx.data.high_water_mark().reset().map_err(datadir::Error::from)?;
                    ctx.recovery_files().set_timeline(&TimelineRecord::default())?;
                }
            }
            Effect::CreateEngine => drop(self.engine(ctx)?),
            Effect::EnableMixedMode(version) => {
                state::open::seed(&*self.engine(ctx)?.0, version).map_err(Error::Engine)?;
            }
            Effect::CreateLog(identity) => {
                let created = ctx.chosen.stores.log.create(&ctx.data.log_site(), identity);
                self.log = Some(created.map_err(Error::Raftlog)?);
            }
            Effect::Bootstrap(members) => {
                let log = self.log.as_mut().expect("the log is open");
                host::bootstrap(log, &members).map_err(Error::Raftlog)?;
            }
            Effect::WriteWipedNote(id) => {
                ctx.data
                    .write_repair_marker(RepairMarker::Outdated, &errors::wiped_message(id, ctx))?;
            }
            Effect::MeasureData(index) => {
                return Ok(Event::DataMeasured(extent_or_warn(measure_extent(ctx, index))));
            }
            Effect::SaveTimeline(_) | Effect::SaveForce(_) | Effect::FinishForce(_) => {
                recovery_effects::save_record(ctx, effect)?;
            }
            Effect::OpenLocalCopy => return self.open_local_copy(ctx),
            Effect::ResumeLocalCopy(cluster) => {
                let (copy, space) = self.local_copy.take().expect("the copy is open");
                let (backend, log) = copy.into_stores(cluster)?;
                (self.engine, self.log) = (Some((backend, space)), Some(log));
            }
            effect => unreachable!("{effect:?} is not a file effect"),
        }
        Ok(Event::Done)
    }

    /// Hands the engine and the log over to a member that is about to run.
    pub(super) fn take_for_run(
        &mut self,
        ctx: &MemberContext,
        peers: &[Member],
        is_restarted: bool,
        force_new_cluster: bool,
    ) -> Result<OpenedStorage, Error> {
        let (engine, log) = self.engine.take().zip(self.log.take()).expect("both are open");
        // Remove the copy that an interrupted repair may have left behind.
        ctx.data.clean_up_repair()?;
        ctx.data.clear_clean_stop()?;
        if let Some(repaired) = &log.repaired {
            warn!("what" = repaired, "repaired WAL");
        }
        if is_restarted && !ctx.config.cluster.discovery_token.is_empty() {
            warn!(
                "wal-dir" = %ctx.data.log.display(),
                "discovery token is ignored since cluster already initialized; valid logs are found"
            );
        }
        info!(
            "cluster-id" = %log.identity.cluster,
            "local-member-id" = %log.identity.node,
            "commit-index" = is_restarted.then_some(log.hard_state.commit.0),
            "{} local member",
            if is_restarted { "restarting" } else { "starting" }
        );
        let peer = |member: &Member| Peer { id: NodeId(member.id), urls: member.peer_urls.clone() };
        Ok(OpenedStorage {
            engine,
            log,
            peers: peers.iter().map(peer).collect(),
            force_new_cluster,
        })
    }

    /// Returns the engine, which the first call opens or creates.
    fn engine(&mut self, ctx: &MemberContext) -> Result<&OpenedEngine, Error> {
        let engine = self.engine.take().map_or_else(|| ctx.prepare_engine(), Ok)?;
        Ok(self.engine.insert(engine))
    }

    fn open_local_copy(&mut self, ctx: &MemberContext) -> Result<Event, Error> {
        if !ctx.data.inspect(&ctx.chosen.stores)?.has_log {
            ctx.data.create(&ctx.chosen.stores)?;
        }
        let space = ctx.check_disks();
        let (copy, _) = self
            .local_copy
            .insert((JournalMemberData::open(&ctx.data, || ctx.open_engine())?, space));
        let (cluster, has_state) = (copy.cluster(), copy.has_state());
        Ok(Event::LocalCopyOpened { cluster, has_state, is_replaced: copy.was_replaced() })
    }
}

/// Reads the position of the member's latest writes. A *fenced* member, whose cluster was replaced
/// by a restore or a forced start, uses this to report how many of its writes are missing from the
/// new cluster.
fn measure_extent(ctx: &MemberContext, index: Index) -> Result<DataExtent, Error> {
    // Check first, because opening a missing engine would create it.
    if !ctx.data.inspect(&ctx.chosen.stores)?.has_engine {
        return Err(Error::DataDir(format!("{} is missing", ctx.data.engine.display())));
    }
    let engine = ctx.open_engine().map_err(Error::Engine)?;
    let log = ctx.open_log_for(&*engine)?;
    let state = Machine::open(engine, ctx.host_config().state)?;
    let extent = host::data_extent(state.published(), &*log.log.reader(), index);
    extent.map_err(|error| Error::DataDir(error.to_string()))
}

/// Logs and discards a measurement error, because a fenced member must exit even if its data cannot
/// be read.
pub(super) fn extent_or_warn(extent: Result<DataExtent, impl Display>) -> Option<DataExtent> {
    extent.inspect_err(|error| warn!("error" = %error, "failed to count this member's writes")).ok()
}

/// Determines whether the data directory is in etcd's or etcdd's format, and what it contains.
fn inspect(ctx: &MemberContext) -> Result<DataDirKind, Error> {
    let data_dir = &ctx.config.data_dir;
    if let Some(conversion) = ctx.etcd_conversion() {
        if conversion.is_needed()? {
            return Ok(DataDirKind::Etcd);
        }
        for path in archived_etcd_dirs(data_dir)? {
            info!(
                "path" = %path.display(),
                "remove-with" = format!("etcdutl cleanup --data-dir {}", shell_quote(data_dir)),
                "etcd's files from before the conversion are kept; they lack all later writes"
            );
        }
    }
    let contents = ctx.data.inspect(&ctx.chosen.stores)?;
    // This repair marker applies to only one start, because the operator may put the current log
    // back afterwards.
    if let Some((note @ RepairMarker::BelowHighWaterMark, _)) = contents.repair_marker {
        ctx.data.clear_repair_marker(note)?;
    }
    log_lines::starting(ctx, &contents);
    Ok(DataDirKind::Etcdd(contents))
}
