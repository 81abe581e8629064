//! Builds the error messages of a member that refuses to start, or fails. They match etcd's where
//! etcd has an equivalent.

use std::path::Path;

use config::{BadConfig, Error, LOSS_REMEDY, OUTDATED_REMEDY};
use datadir::shell_word;
use lifecycle::fencing::FenceReason;
use lifecycle::force::ForceRefusal;
use lifecycle::{Ending, RepairNote, StartRefusal, StopReason};
use units::NodeId;

use crate::failure::MemberFailure;
use crate::plan::MemberPlan;

pub(super) fn from_refusal(refusal: StartRefusal, plan: &MemberPlan) -> Error {
    let (log, engine) = (plan.data.log.display(), plan.data.engine.display());
    let salvage = plan.salvage_hint();
    match refusal {
        StartRefusal::Fenced(fence) => Error::DataDir(fenced_message(&fence, plan)),
        StartRefusal::Force(refusal @ ForceRefusal::Interrupted) => {
            let leftover = leftover_marker_hint(&plan.data.member.join("forced"));
            Error::DataDir(format!("{refusal}; {leftover}"))
        }
        StartRefusal::Force(refusal) => Error::Bootstrap(refusal.to_string()),
        StartRefusal::Forked(why) => {
            let leftover = leftover_marker_hint(&plan.data.note_path(RepairNote::Forked));
            Error::DataDir(format!("{why}; {leftover}"))
        }
        StartRefusal::Outdated(why) => {
            let leftover = leftover_marker_hint(&plan.data.note_path(RepairNote::Outdated));
            Error::DataDir(format!("{why}; {OUTDATED_REMEDY}; {leftover}; {salvage}"))
        }
        StartRefusal::Wiped(id) => {
            Error::DataDir(format!("{}; {OUTDATED_REMEDY}", emptied_message(id, plan)))
        }
        StartRefusal::Removed => Error::Ended(Ending::Removed),
        StartRefusal::EngineMissing => {
            Error::DataDir(format!("database file ({engine}) of the backend is missing; {salvage}"))
        }
        StartRefusal::LogMissing(applied) => Error::DataDir(format!(
            "the raft log in {log} is missing, although this member has stored data up to index \
             {applied}: restore it, or set --wal-dir to its directory; if it is lost and other \
             members have the data, remove this member from the cluster and add it again with an \
             empty data directory; {salvage}"
        )),
        StartRefusal::IdentityMismatch => Error::DataDir(format!(
            "the raft log in {log} belongs to another member or cluster: start this member with \
             the flags of its first start"
        )),
        StartRefusal::AlreadyBootstrapped(id) => {
            Error::Bootstrap(format!("member {id} has already been bootstrapped"))
        }
        StartRefusal::ClusterUnknown => Error::Bootstrap(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
             the given URLs"
                .to_owned(),
        ),
        StartRefusal::MemberMismatch(why) | StartRefusal::IncompatiblePeers(why) => {
            Error::Bootstrap(why)
        }
        StartRefusal::TooManyLearners => Error::Bootstrap(BadConfig::TooManyLearners.to_string()),
        StartRefusal::Journal(fault) => Error::Bootstrap(fault.to_string()),
        StartRefusal::NotInJournal { local_cluster: known } => {
            let missing = format!("the journal {} has no cluster with this name", plan.journal());
            Error::Bootstrap(match known {
                Some(known) => format!(
                    "{missing}, but {} has data of cluster {known}: check --journal and \
                     --journal-cluster; if both are right, the journal has lost the cluster: \
                     {LOSS_REMEDY}",
                    plan.config.data_dir.display()
                ),
                None => {
 format!("{missing}, and --initial-cluster-state=existing does not create it") }
            })
        }
    }
}

/// Converts a failure to an error. If the member's data is damaged, the message explains how to
/// salvage what is still readable.
pub(super) fn from_failure(failure: MemberFailure, plan: &MemberPlan) -> Error {
    if let MemberFailure::Stopped(StopReason::LogAndEngineMismatch(what)) = &failure {
        let (log, engine) = (plan.data.log.display(), plan.data.engine.display());
        return Error::DataDir(format!(
            "the raft log in {log} does not match the data in {engine}: {what}; if you have \
             copied one data directory over another, files of both are left, such as `redo`: move \
             {} away, and copy it again; {}",
            plan.data.member.display(),
            plan.salvage_hint()
        ));
    }
    let is_stale = matches!(failure, MemberFailure::Stopped(StopReason::StaleLog { .. }));
    let mut error = failure.into_error();
    let text = match &mut error {
        Error::Engine(
            backend::Fault::Corrupt { what, .. } | backend::Fault::Foreign { what, .. },
        )
        | Error::Ended(Ending::Engine(backend::Fault::Corrupt { what, .. }))
        | Error::Raftlog(
            raftlog::Fault::Corrupt { what, .. } | raftlog::Fault::Foreign { what, .. },
        )
        | Error::Ended(Ending::Log(raftlog::Fault::Corrupt { what, .. })) => what,
        Error::Ended(Ending::Unfit(what)) if is_stale => what,
        _ => return error,
    };
    *text = format!("{text}; {}", plan.salvage_hint());
    error
}

/// Returns the message for a member that has run before, but has no Raft log.
pub(super) fn emptied_message(id: NodeId, plan: &MemberPlan) -> String {
    let log = plan.data.log.display();
    format!("member {id} has already been bootstrapped, but {log} contains no raft log")
}

/// Returns the exit message of a *fenced* member. Such a member must not run, because a restore or
/// `--force-new-cluster` on another machine has replaced its cluster with a *successor*.
pub(super) fn fenced_message(fence: &FenceReason, plan: &MemberPlan) -> String {
    let flag = format!("--data-dir {}", shell_word(&plan.config.data_dir));
    let log = plan.config.wal_dir.iter().map(|path| format!(" --wal-dir {}", shell_word(path)));
    let log = String::from_iter(log);
    format!(
        "{fence}; to keep the successor, save this member's data with `etcdutl snapshot save \
         {flag}{log} FILE`, move the data away, and add the member again; to keep this side, stop \
         the successor, and run `etcdutl unfence {flag}` for each fenced member"
    )
}

/// Returns advice for the case that a marker file is left over from earlier contents of the data
/// directory.
fn leftover_marker_hint(marker: &Path) -> String {
    format!(
        "if you have copied a complete data directory over this one, and it has no such file, \
         delete {}",
        marker.display()
    )
}
