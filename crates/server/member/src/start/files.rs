//! Executes the startup effects that read or write the data directory. All of them block on disk
//! I/O.

use std::fmt::Display;
use std::sync::Arc;

use config::Error;
use datadir::etcd::archived_etcd_dirs;
use datadir::{JournalMemberData, random_id, shell_quote};
use host::SpaceMonitor;
use lifecycle::fencing::{DataExtent, TimelineRecord};
use lifecycle::force::{ForceFlag, RecoveryInputs};
use lifecycle::{
    DataDirKind, Event, LogSummary, RepairMarker, RunOptions, SetAsideReason, StartRecord,
};
use raftlog::{Identity, Opened};
use state::{Member, ReplicatedState, Version};
use tracing::{info, warn};
use transport::Peer;
use units::{ClusterId, Index, NodeId};

use super::{errors, older_peers};
use crate::context::{MemberContext, OpenedEngine, OpenedStorage};
use crate::serving::log_lines;
use crate::timelines;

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
    pub(super) fn open(&mut self, ctx: &MemberContext) -> Result<Event, Error> {
        // Open the engine first, because `MemberContext::prepare_engine` releases the reserved
        // space on a full disk, which opening the log may need.
        let log = ctx.open_log_for(&*self.engine(ctx)?.0)?;
        Ok(Event::Opened(LogSummary::of(self.log.insert(log))))
    }

    /// Returns the members that the engine lists, unless its command level excludes older releases.
    pub(super) fn possibly_older_members(
        &mut self,
        ctx: &MemberContext,
    ) -> Result<Vec<Member>, Error> {
        Ok(match ReplicatedState::stored_members(&*self.engine(ctx)?.0) {
            Ok((members, level)) if level < older_peers::LEVEL_OF_0_1_5 => {
                members.current.into_values().collect()
            }
            // Running the member reads the same records, and then handles a fault as damage.
            Ok(_) | Err(_) => Vec::new(),
        })
    }

    pub(super) fn open_engine(&mut self, ctx: &MemberContext) -> Result<Event, Error> {
        let state =
            ReplicatedState::open(Arc::clone(&self.engine(ctx)?.0), ctx.host_config().state);
        let synced = ctx.data.high_water_mark().read().map_err(datadir::Error::from)?;
        Ok(Event::EngineOpened(state?.published().applied.index.max(Index(synced))))
    }

    pub(super) fn open_local_copy(&mut self, ctx: &MemberContext) -> Result<Event, Error> {
        if !ctx.data.inspect(&ctx.chosen.stores)?.has_log {
            ctx.data.create(&ctx.chosen.stores)?;
        }
        let space = ctx.check_disks();
        let (copy, _) = self
            .local_copy
            .insert((JournalMemberData::open(&ctx.data, || ctx.open_engine())?, space));
        let cluster = copy.cluster();
        let has_state = copy.has_state();
        Ok(Event::LocalCopyOpened { cluster, has_state, is_replaced: copy.was_replaced() })
    }

    pub(super) fn resume_copy(&mut self, cluster: ClusterId) -> Result<(), Error> {
        let (copy, space) = self.local_copy.take().expect("the copy is open");
        let (backend, log) = copy.into_stores(cluster)?;
        self.engine = Some((backend, space));
        self.log = Some(log);
        Ok(())
    }

    pub(super) fn set_aside(
        &mut self,
        ctx: &MemberContext,
        reason: SetAsideReason,
    ) -> Result<(), Error> {
        *self = Self::default();
        let path = ctx.data.set_aside(reason)?;
        warn!("path" = %path.display(), "reason" = ?reason, "set this member's data aside");
        Ok(())
    }

    pub(super) fn enable_mixed_mode(
        &mut self,
        ctx: &MemberContext,
        version: Version,
    ) -> Result<(), Error> {
        state::mixed::seed(&*self.engine(ctx)?.0, version).map_err(Error::Engine)
    }

    pub(super) fn create_log(
        &mut self,
        ctx: &MemberContext,
        identity: Identity,
    ) -> Result<(), Error> {
        let created = ctx.chosen.stores.log.create(&ctx.data.log_site(), identity);
        self.log = Some(created.map_err(Error::Raftlog)?);
        Ok(())
    }

    pub(super) fn bootstrap(&mut self, members: &[Member]) -> Result<(), Error> {
        let log = self.log.as_mut().expect("the log is open");
        host::bootstrap(log, members).map_err(Error::Raftlog)
    }

    /// Hands the engine and the log over to a member that is about to run.
    pub(super) fn take_for_run(
        &mut self,
        ctx: &MemberContext,
        options: &RunOptions,
    ) -> Result<OpenedStorage, Error> {
        let is_restarted = options.is_restarted;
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
            peers: options.peers.iter().map(peer).collect(),
            force_new_cluster: options.forces_cluster,
        })
    }

    /// Returns the engine, which the first call opens or creates.
    pub(super) fn engine(&mut self, ctx: &MemberContext) -> Result<&OpenedEngine, Error> {
        let engine = self.engine.take().map_or_else(|| ctx.prepare_engine(), Ok)?;
        Ok(self.engine.insert(engine))
    }
}

pub(super) fn check_lock(ctx: &MemberContext) -> Event {
    let locked_path = ctx.data.locked_path().map(|path| path.display().to_string());
    Event::LockChecked { locked_path, has_member_dir: ctx.data.member.exists() }
}

pub(super) fn load_records(ctx: &MemberContext) -> Result<Event, Error> {
    if ctx.data.repair_parts_file(&ctx.chosen.stores)? {
        warn!("file" = "member/parts", "replaced a damaged file");
    }
    if ctx.recovery_files().discard_damaged_timeline()? {
        warn!("file" = "member/timeline.json", "replaced a damaged file");
    }
    Ok(Event::RecordsLoaded(Box::new(recovery_inputs(ctx)?)))
}

/// Collects the flags and the stored records that concern forced starts and restores.
fn recovery_inputs(ctx: &MemberContext) -> Result<RecoveryInputs, Error> {
    let config = &ctx.config;
    let files = ctx.recovery_files();
    // Ignore errors here. The inspection fails for an etcd data directory, and a later startup step
    // reports any other cause.
    let contents = ctx.data.inspect(&ctx.chosen.stores).ok();
    let initial_members = datadir::etcd::bootstrap_members(
        &config.cluster.initial_members,
        &config.cluster.initial_token,
    );
    let others = initial_members.into_iter().filter(|member| member.name != config.name);
    Ok(RecoveryInputs {
        flag: config.recovery.force_new.then(|| ForceFlag {
            is_one_shot: config.is_force_one_shot(),
            token: config.recovery.force_again.clone(),
            id: config.recovery.force_id.clone(),
            is_part_of_join: config.recovery.force_has_more_steps,
            needs_join: config.autopilot.machine_dir.is_some(),
        }),
        force: files.force_record()?,
        timeline: files.timeline()?,
        has_data: contents.as_ref().is_none_or(|it| it.has_engine && it.has_log),
        has_log: contents.is_some_and(|it| it.has_log),
        peer_urls: config.peers.advertise_urls.to_strings().join(","),
        initial_peers: others.flat_map(|member| member.peer_urls).collect(),
        restore_scope: timelines::restore_scope(config),
        random: (random_id() >> 32) as u32,
    })
}

pub(super) fn save_record(ctx: &MemberContext, record: StartRecord) -> Result<(), datadir::Error> {
    match record {
        StartRecord::Timeline(record) => _ = timelines::save_record(ctx, &record),
        StartRecord::NoTimeline => ctx.recovery_files().set_timeline(&TimelineRecord::default())?,
        StartRecord::NoHighWaterMark => ctx.data.high_water_mark().reset()?,
        StartRecord::NoMarker(marker) => ctx.data.clear_repair_marker(marker)?,
        StartRecord::Wiped(id) => {
            ctx.data
                .write_repair_marker(RepairMarker::Outdated, &errors::wiped_message(id, ctx))?;
        }
        StartRecord::Force(record) => ctx.recovery_files().set_force_record(&record)?,
        StartRecord::FinishedForce(record) => {
            ctx.data.clear_outdated_markers()?;
            ctx.recovery_files().set_timeline(&record)?;
        }
    }
    Ok(())
}

/// Reads the position of the member's latest writes. A fenced member reports how many of them are
/// missing from the new cluster.
pub(super) fn measure_data(ctx: &MemberContext, index: Index) -> Event {
    Event::DataMeasured(extent_or_warn(measure_extent(ctx, index)))
}

fn measure_extent(ctx: &MemberContext, index: Index) -> Result<DataExtent, Error> {
    // Check first, because opening a missing engine would create it.
    if !ctx.data.inspect(&ctx.chosen.stores)?.has_engine {
        return Err(Error::DataDir(format!("{} is missing", ctx.data.engine.display())));
    }
    let engine = ctx.open_engine().map_err(Error::Engine)?;
    let log = ctx.open_log_for(&*engine)?;
    let state = ReplicatedState::open(engine, ctx.host_config().state)?;
    let extent = host::data_extent(state.published(), &*log.log.reader(), index);
    extent.map_err(|error| Error::DataDir(error.to_string()))
}

/// Logs and discards a measurement error, because a fenced member must exit even if its data cannot
/// be read.
pub(super) fn extent_or_warn(extent: Result<DataExtent, impl Display>) -> Option<DataExtent> {
    extent.inspect_err(|error| warn!("error" = %error, "failed to count this member's writes")).ok()
}

/// Determines whether the data directory is in etcd's or etcdd's format, and what it contains.
pub(super) fn inspect(ctx: &MemberContext) -> Result<Event, Error> {
    let data_dir = &ctx.config.storage.data_dir;
    if let Some(conversion) = ctx.etcd_conversion() {
        if conversion.is_needed()? {
            return Ok(Event::Inspected(DataDirKind::Etcd));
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
    log_lines::starting(ctx, &contents);
    Ok(Event::Inspected(DataDirKind::Etcdd(contents)))
}
