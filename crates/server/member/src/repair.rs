//! `--auto-repair` for an engine that is damaged or missing, and for a log that is outdated.
//!
//! A member that meets damage notes this in its data directory, and ends. Its next start replaces
//! the engine with a verified copy from the other members, before it opens the engine.
//!
//! An outdated log lacks entries and votes that the member has promised to keep. Such a member does
//! not start before a repair has succeeded.
//!
//! A journal's member notes damage in the same way, also without the flag. Its next start sets the
//! engine aside, and loads the state from the journal. If that start meets damage again, the member
//! only ends: the cause can be in the journal, and then each further copy has it, too.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, fmt, io, thread};

use backend::Fault;
use datadir::DataDir;
use host::{Ending, Rescue};
use listen::Bound;
use raftlog::{Identity, Marker, Opened};
use tracing::{error, info, warn};
use units::Term;

use crate::ask::Expected;
use crate::assemble::Plan;
use crate::bootstrap::Origin;
use crate::member::{among_peers, serve_peers};
use crate::parts::ChosenParts;
use crate::start::blocking;
use crate::{Config, Error, ask};

/// The pause before the program restarts, so that a disk that damages every copy does not keep the
/// other members busy without a break.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// What to do with a damaged member of an open cluster.
const OPEN_REMEDY: &str = "a cluster that is open for etcd has no repairs, so replace \
     this member: remove it, and add it again with an empty data directory";

/// What to do if a copy from the journal is damaged, too.
const DAMAGED_AGAIN: &str = "the state that was loaded from the journal is damaged, too; check \
     this member's disk; if other members fail in the same way, the journal has the damage: \
     restore a snapshot under a new name with etcdutl snapshot restore --journal --journal-cluster";

/// Whether a member has noted damage that its next start repairs. Clones share the value.
#[derive(Clone, Default)]
pub(crate) struct Restart(Arc<AtomicBool>);

impl Restart {
    /// If damage is noted, [executes the program again](execute_again).
    pub(crate) fn if_due(&self, cause: &Error) {
        if self.0.load(Ordering::SeqCst) {
            error!("error" = %cause, "the data of this member is damaged; restarting to repair it");
            let error = execute_again();
            warn!("error" = %error, "failed to restart; the next start repairs this member");
        }
    }
}

/// Replaces this process with a new start of the same program. That ends all threads, also those of
/// a failed engine, and keeps the process id. Returns only if it fails.
pub(crate) fn execute_again() -> io::Error {
    thread::sleep(RESTART_PAUSE);
    match env::current_exe() {
        Ok(program) => Command::new(program).args(env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

/// Whether a start may fetch a copy from peers. With `--force-new-cluster`, there are none.
fn is_enabled(config: &Config, chosen: &ChosenParts) -> bool {
    let is_durable = chosen.stores.engine.is_durable() && chosen.stores.log.is_durable();
    config.cluster.auto_repair
        && !config.cluster.force_new
        && is_durable
        && chosen.journal.is_none()
}

/// Inspects the data directory. A missing engine and an outdated log are errors unless they can be
/// repaired.
pub(crate) fn inspect(config: &Config, chosen: &ChosenParts) -> Result<DataDir, Error> {
    if chosen.journal.is_some() {
        return Ok(DataDir::inspect_for_journal(&config.site(), &chosen.stores)?);
    }
    let data = DataDir::inspect_for_repair(&config.site(), &chosen.stores)?;
    if is_enabled(config, chosen) {
        return Ok(data);
    }
    match data.outdated()? {
        // The only member of a new cluster has made no promises to others.
        Some(_) if config.cluster.force_new && data.has_engine => {}
        Some(why) => return Err(Error::DataDir(with_remedy(&why))),
        None => {}
    }
    Ok(DataDir::inspect(&config.site(), &chosen.stores)?)
}

/// The message for a member with an outdated log.
pub(crate) fn with_remedy(why: &impl fmt::Display) -> String {
    format!(
        "{why}; it may have forgotten its votes, so start it with its newest data directory or \
         with --auto-repair, or remove it from the cluster and add it again with an empty data \
         directory; if it was just restored from a snapshot, stop all members of the old cluster \
         instead, and start it again"
    )
}

impl Plan {
    /// Whether this start must replace the engine first.
    pub(crate) fn needs_repair(&self) -> bool {
        is_enabled(&self.config, &self.chosen) && self.data.needs_repair()
    }

    /// Records whether the log is as a restore leaves it: it begins after the entries that add the
    /// founders, and has received none. The old cluster has the same ids if its token was the same.
    pub(crate) fn note_whether_restored(&self, log: &Opened) {
        let is_restored = log.last == log.marker.position && log.last.term == Term(1);
        self.is_restored.store(is_restored, Ordering::SeqCst);
    }

    /// The error for a member without a log that has run before. If repairs are enabled, this
    /// leaves an empty log without an engine, which the next start repairs.
    pub(crate) fn refuse_emptied(&self, origin: &Origin) -> Result<Error, Error> {
        let why = format!(
            "member {} has already been bootstrapped, but {} contains no raft log",
            origin.id,
            self.data.log.display()
        );
        if is_enabled(&self.config, &self.chosen) {
            self.data.make(&self.chosen.stores)?;
            // The note comes first, so that no crash leaves a log that looks like a new member's.
            self.data.note_outdated(&why)?;
            drop(self.create_log(origin)?);
            self.restart.0.store(true, Ordering::SeqCst);
        }
        Ok(Error::DataDir(with_remedy(&why)))
    }

    /// Prepares a repair at the next start, if the member ends because its data is damaged or
    /// outdated.
    pub(crate) fn note_damage(&self, cause: &Error) {
        if let Error::Ended(ending) = cause
            && ending.is_outdated()
            && self.chosen.stores.log.is_durable()
            // A repair would undo the restore, which is right once the old leader has ended.
            && !self.is_restored.load(Ordering::SeqCst)
        {
            match self.data.note_outdated(&ending.to_string()) {
                Ok(()) if is_enabled(&self.config, &self.chosen) => {
                    self.restart.0.store(true, Ordering::SeqCst);
                }
                Ok(()) => {}
                Err(error) => warn!("error" = %error, "failed to note that the log is outdated"),
            }
        }
        let is_damage = matches!(
            cause,
            Error::Inconsistent(_)
                | Error::Engine(Fault::Corrupt { .. })
                | Error::Ended(Ending::Engine(Fault::Corrupt { .. }))
        );
        if is_damage && self.is_reloaded.load(Ordering::SeqCst) {
            error!("error" = %cause, "{DAMAGED_AGAIN}");
            return;
        }
        // Without a log the member has no id, so a restart would only meet the damage again.
        let has_log = || inspect(&self.config, &self.chosen).is_ok_and(|data| data.has_log);
        let is_repairable = self.chosen.journal.is_some() || is_enabled(&self.config, &self.chosen);
        if is_damage && is_repairable && has_log() {
            match self.data.note_damage(&cause.to_string()) {
                Ok(()) => self.restart.0.store(true, Ordering::SeqCst),
                Err(error) => warn!("error" = %error, "failed to prepare a repair"),
            }
        }
    }
}

/// Replaces the engine with a verified copy. The peer URLs are free again when this returns.
pub(crate) async fn run(plan: &Arc<Plan>, peers: Bound) -> Result<(), Error> {
    // The log stays open to the end, because its lock keeps other processes out.
    let mut log = blocking(plan, |plan| {
        let log = plan.open_log()?;
        plan.data.make(&plan.chosen.stores)?;
        Ok(log)
    })
    .await?;
    let own = log.identity.node;
    info!("local-member-id" = %own, "starting a repair");
    let copy = fetch(plan, peers, log.identity).await;
    blocking(plan, move |plan| {
        let copy = copy.and_then(|copy| check_history(&plan.data, &log, &copy).map(|()| copy));
        if let Ok(copy) = &copy {
            info!("index" = copy.position.index.0, "replacing the data with the verified copy");
            let fit_log = || host::fit_log(&mut log, copy).map_err(datadir::Error::Raftlog);
            plan.data.adopt_copy(fit_log)?;
        }
        // After a failure, the next start tries the old engine. The cluster may need its vote.
        plan.data.end_repair()?;
        copy
    })
    .await?;
    info!("local-member-id" = %own, "repaired local member");
    Ok(())
}

/// Fetches a verified copy, unless an earlier start has refused repairs.
async fn fetch(plan: &Arc<Plan>, mut peers: Bound, identity: Identity) -> Result<Marker, Error> {
    blocking(plan, |plan| Ok(plan.data.check_repairable()?)).await?;
    check_closed(plan, identity).await?;
    let (workers, among_peers) = among_peers(&mut peers)?;
    let rescue = Arc::new(Rescue::default());
    let (transport, carried) = plan.transport(identity, among_peers, Arc::clone(&rescue) as _)?;
    let serving = serve_peers(peers, carried, workers, plan)?;
    let config = state::Config { node: identity.node, ..plan.host_config().state };
    let copy = rescue.fetch(&*transport, &plan.scratch(), config).await;
    drop(transport);
    serving.end().await;
    let engine = plan.data.engine.display();
    copy.map_err(|why| Error::DataDir(format!("cannot repair {engine}: {why}")))
}

/// Fails if a member in the flags belongs to an open cluster. This member cannot read that in its
/// own engine. Members that the flags do not list refuse the repair themselves.
async fn check_closed(plan: &Plan, identity: Identity) -> Result<(), Error> {
    let config = &plan.config;
    let mut others =
        datadir::etcd::founders(&config.initial_cluster, &config.initial_cluster_token);
    others.retain(|member| member.name != config.name);
    let others = ask::programs(
        others,
        &Expected::Id(identity.cluster),
        &plan.reach(),
        config.connect_timeout(),
    )
    .await;
    let Some(open) = others.iter().find(|other| other.is_open()) else { return Ok(()) };
    let (engine, name) = (plan.data.engine.display(), &open.member.name);
    Err(Error::DataDir(format!(
        "cannot repair {engine}: member {name} {}; {OPEN_REMEDY}",
        open.finding
    )))
}

/// Rejects a copy that cannot contain the log's committed entries. The refusal is stored, because
/// the index and the term of another history pass those of this log sooner or later.
fn check_history(data: &DataDir, log: &Opened, copy: &Marker) -> Result<(), Error> {
    if let Some(evidence) = host::foreign_history(log, copy) {
        data.refuse_repairs(&evidence)?;
    }
    Ok(data.check_repairable()?)
}
