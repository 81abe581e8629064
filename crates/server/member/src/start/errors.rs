//! Builds the error messages of a member that refuses to start, or fails. They match etcd's where
//! etcd has an equivalent.

use std::path::Path;

use config::{BadConfig, Error, JOURNAL_LOSS_REMEDY, OUTDATED_LOG_REMEDY};
use datadir::shell_quote;
use lifecycle::fencing::FenceReason;
use lifecycle::force::ForceRefusal;
use lifecycle::{RepairMarker, StartRefusal, StopReason};
use units::NodeId;

use crate::context::MemberContext;
use crate::failure::MemberFailure;

pub(super) fn from_refusal(refusal: StartRefusal, ctx: &MemberContext) -> Error {
    let log = ctx.data.log.display();
    let engine = ctx.data.engine.display();
    let salvage = ctx.salvage_hint();
    match refusal {
        StartRefusal::DirectoryVanished => {
            let path = ctx.data.member.display();
            Error::DataDir(format!("{path} has disappeared while this member waited"))
        }
        StartRefusal::OlderPeer(url) => Error::Bootstrap(format!(
            "the member at {url} runs an etcdd release before 0.1.5, which cannot be in a cluster \
             with this one; upgrade all members to 0.1.5 first, or stop all members, and start \
             them with this release; if it is no longer a member, stop it"
        )),
        StartRefusal::RegistryLost => Error::Bootstrap(
            "the data directory was written by etcd or its etcdutl, so revoked certificates would \
             be valid again; restore the snapshot with etcdd's etcdutl"
                .to_owned(),
        ),
        StartRefusal::Fenced(fence) => Error::DataDir(fenced_message(&fence, ctx)),
        StartRefusal::Force(refusal @ ForceRefusal::Interrupted) => {
            let leftover = leftover_marker_hint(&ctx.data.member.join("forced"));
            Error::DataDir(format!("{refusal}; {leftover}"))
        }
        StartRefusal::Force(refusal) => Error::Bootstrap(refusal.to_string()),
        StartRefusal::Forked(reason) => {
            let leftover = leftover_marker_hint(&ctx.data.repair_marker_path(RepairMarker::Forked));
            Error::DataDir(format!("{reason}; {leftover}"))
        }
        StartRefusal::Outdated(reason) => {
            let marker_path = ctx.data.repair_marker_path(RepairMarker::Outdated);
let leftover = leftover_marker_hint(&marker_path);
            Error::DataDir(format!("{reason}; {OUTDATED_LOG_REMEDY}; {leftover}; {salvage}"))
        }
        StartRefusal::Wiped(id) => {
            Error::DataDir(format!("{}; {OUTDATED_LOG_REMEDY}", wiped_message(id, ctx)))
        }
        StartRefusal::Removed => Error::Ended(StopReason::Removed),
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
        StartRefusal::MemberMismatch(reason) | StartRefusal::IncompatiblePeers(reason) => {
            Error::Bootstrap(reason)
        }
        StartRefusal::TooManyLearners => Error::Bootstrap(BadConfig::TooManyLearners.to_string()),
        StartRefusal::Journal(fault) => Error::Bootstrap(fault.to_string()),
        StartRefusal::NotInJournal { local_cluster: cluster_id } => {
            let missing = format!("the journal {} has no cluster with this name", ctx.journal());
            Error::Bootstrap(match cluster_id {
                Some(cluster_id) => format!(
                    "{missing}, but {} has data of cluster {cluster_id}: check --journal and \
                     --journal-cluster; if both are right, the journal has lost the cluster: \
                     {JOURNAL_LOSS_REMEDY}",
                    ctx.config.storage.data_dir.display()
                ),
                None => {
 format!("{missing}, and --initial-cluster-state=existing does not create it") }
            })
        }
    }
}

/// Converts a failure to an error. If the member's data is damaged, the message explains how to
/// salvage what is still readable.
pub(super) fn from_failure(failure: MemberFailure, ctx: &MemberContext) -> Error {
    if let MemberFailure::Stopped(StopReason::LogAndEngineMismatch(detail)) = &failure {
        let log = ctx.data.log.display();
        let engine = ctx.data.engine.display();
        return Error::DataDir(format!(
            "the raft log in {log} does not match the data in {engine}: {detail}; if you have \
             copied one data directory over another, files of both are left, such as `redo`: move \
             {} away, and copy it again; {}",
            ctx.data.member.display(),
            ctx.salvage_hint()
        ));
    }
    if let MemberFailure::Stopped(reason @ StopReason::StaleLog { .. }) = &failure {
        return Error::Ended(StopReason::Unfit(format!("{reason}; {}", ctx.salvage_hint())));
    }
    let mut error = failure.into_error();
    let text = match &mut error {
        Error::Engine(
            backend::Fault::Corrupt { what: detail, .. }
            | backend::Fault::Foreign { what: detail, .. },
        )
        | Error::Ended(StopReason::Engine(backend::Fault::Corrupt { what: detail, .. }))
        | Error::Raftlog(
            raftlog::Fault::Corrupt { what: detail, .. }
            | raftlog::Fault::Foreign { what: detail, .. },
        )
        | Error::Ended(StopReason::Log(raftlog::Fault::Corrupt { what: detail, .. })) => detail,
        _ => return error,
    };
    *text = format!("{text}; {}", ctx.salvage_hint());
    error
}

/// Returns the message for a member that has run before, but has no Raft log.
pub(super) fn wiped_message(id: NodeId, ctx: &MemberContext) -> String {
    let log = ctx.data.log.display();
    format!("member {id} has already been bootstrapped, but {log} contains no raft log")
}

/// Returns the exit message of a fenced member, whose cluster has been replaced by a successor.
pub(super) fn fenced_message(fence: &FenceReason, ctx: &MemberContext) -> String {
    let flag = format!("--data-dir {}", shell_quote(&ctx.config.storage.data_dir));
    let log =
        ctx.config.storage.wal_dir.iter().map(|path| format!(" --wal-dir {}", shell_quote(path)));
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
