//! Runs generated scripts on a mixed cluster of etcd and etcdd, rotating the member that receives
//! the requests. Afterwards, all members must have the same revision, hash, leases, alarms and auth
//! revision. One script runs in the same way on three members that share a journal (a log in
//! PostgreSQL).
//!
//! `ETCDD_MIXED=all` selects more seeds and every version of etcd. That needs `integration/setup
//! migration`. A version in place of `all`, such as `3.4`, runs these seeds for only that version.

use std::env;

use integration::{Cluster, Server, Tools, WAIT_MAX, eventually};
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, AuthStatusRequest, AuthStatusResponse,
    AuthUserChangePasswordRequest, HashKvRequest, HashKvResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};

use crate::generator::{Generator, TargetServers};
use crate::permissions::AuthMethod;
use crate::route;
use crate::script::Step;
use crate::session::Session;

const MEMBERS: usize = 3;

/// The number of steps that are sent to one member before switching to the next.
const STEPS_PER_MEMBER: usize = 40;

/// The etcd releases, the number of seeds and the number of steps, for a default and a full run.
const DEFAULT_RUN: (&[&str], u64, usize) = (&["3.6"], 1, 400);
const FULL_RUN: (&[&str], u64, usize) = (&["3.7", "3.6", "3.5", "3.4.23"], 6, 1_000);

/// Whether a script has users.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ScriptKind {
    Plain,
    WithAccounts,
}

/// The state on which all members must agree.
#[derive(Debug, Eq, PartialEq)]
struct MemberState {
    revision: i64,
    hash: u32,
    compact_revision: i64,
    leases: Vec<i64>,
    alarms: Vec<i32>,
    /// `None` in a script without users.
    auth_revision: Option<u64>,
}

#[test]
fn generated_scripts_leave_equal_states() {
    run_all(ScriptKind::Plain);
}

#[test]
fn generated_scripts_with_accounts_leave_equal_states() {
    run_all(ScriptKind::WithAccounts);
}

#[test]
fn a_generated_script_leaves_equal_states_on_a_journal() {
    let database = route::database();
    let (_, seeds, steps) = DEFAULT_RUN;
    for seed in crate::seeds_or(0..seeds) {
        let mut cluster = route::prepare_journaled(&database, MEMBERS, &[]);
        cluster.start_all();
        run(cluster, Server::under_test(), ScriptKind::Plain, seed, crate::steps_or(steps));
    }
}

/// Returns the etcd releases that `ETCDD_MIXED` selects.
pub(crate) fn releases() -> Vec<&'static str> {
    let Some(chosen) = chosen() else { return DEFAULT_RUN.0.to_vec() };
    let prefix = if chosen == "all" { "" } else { &chosen };
    let releases: Vec<_> =
        FULL_RUN.0.iter().copied().filter(|name| name.starts_with(prefix)).collect();
    assert!(!releases.is_empty(), "ETCDD_MIXED must be \"all\" or one of {:?}", FULL_RUN.0);
    releases
}

fn chosen() -> Option<String> {
    env::var("ETCDD_MIXED").ok().filter(|value| !value.is_empty())
}

fn run_all(kind: ScriptKind) {
    let (_, seeds, steps) = if chosen().is_some() { FULL_RUN } else { DEFAULT_RUN };
    for release in releases() {
        let etcd = Server::at(Tools::installed().etcd(release));
        // A mixed cluster with etcd 3.4 does not support authentication.
        if kind == ScriptKind::Plain || etcd.version >= (3, 5, 0) {
            for seed in crate::seeds_or(0..seeds) {
                run(start(&etcd, kind, seed), &etcd, kind, seed, crate::steps_or(steps));
            }
        }
    }
}

/// Runs a script on a cluster. `etcd` is the oldest server release among its members.
fn run(cluster: Cluster, etcd: &Server, kind: ScriptKind, seed: u64, steps: usize) {
    let name = format!("etcd {}, {kind:?}, seed {seed}", etcd.minor_version());
    println!("{name}");
    let targets =
        if etcd.version >= (3, 7, 0) { TargetServers::Newest } else { TargetServers::All };
    let mut generator = match kind {
        ScriptKind::Plain => Generator::new(seed, steps, targets),
        ScriptKind::WithAccounts => Generator::with_accounts(seed, steps, targets),
    };
    let mut session = Session::connect_to(cluster);
    let mut count = 0_usize;
    let mut revision = 0_i64;
    while let Some(step) = generator.next_step() {
        let Some(step) = adapt(step, etcd, session.server(), kind) else { continue };
        let result = session.run_step(&step, None);
        generator.observe(&step, &result);
        if result.revision() > revision {
            revision = result.revision();
            println!("revision {revision} after step {count}: {:.150}", step.to_string());
        }
        count += 1;
        if count.is_multiple_of(STEPS_PER_MEMBER) {
            session.switch_member(count / STEPS_PER_MEMBER % MEMBERS);
        }
    }
    assert!(revision > 1, "{name}: no write has succeeded");
    // Retry, because a compaction can be in progress, and a short lease can expire between two
    // reads.
    eventually(WAIT_MAX, &format!("{name}: equal states"), || {
        let states = (0..MEMBERS).map(|position| state(&mut session, position, kind));
        let states = states.collect::<Result<Vec<MemberState>, String>>()?;
        let is_consistent = |state: &MemberState| *state == states[0] && state.revision >= revision;
        if states.iter().all(is_consistent) { Ok(()) } else { Err(format!("{states:#?}")) }
    });
}

/// Starts a cluster whose first member runs etcd, and whose second one runs etcdd. The seed chooses
/// the third member's binary, the token type, and the first leader.
fn start(etcd: &Server, kind: ScriptKind, seed: u64) -> Cluster {
    let has_web_tokens = kind == ScriptKind::WithAccounts && seed % 3 == 2;
    let tokens =
        if has_web_tokens { AuthMethod::JsonWebTokens } else { AuthMethod::SimpleTokens }.flags();
    let flags: Vec<&str> = tokens.iter().map(String::as_str).chain(["--bcrypt-cost=4"]).collect();
    let mut cluster = Cluster::prepare(etcd, MEMBERS, &flags);
    cluster.start_etcd();
    let migrated = if seed % 4 < 2 { 1..2 } else { 1..MEMBERS };
    cluster.members[migrated].iter_mut().for_each(|member| member.restart_as(Server::under_test()));
    cluster.make_leader(usize::from(seed.is_multiple_of(2) == (kind == ScriptKind::Plain)));
    cluster
}

/// Adapts a step for a member that runs the server `through`, or returns `None` to skip it. This
/// removes the cases in which etcd members diverge from each other, or crash.
fn adapt(step: Step, etcd: &Server, through: &Server, kind: ScriptKind) -> Option<Step> {
    let has_accounts = kind == ScriptKind::WithAccounts;
    // Watchers change no state.
    let is_watch = matches!(step, Step::Watch { .. } | Step::Settle { .. });
    // The final comparison must be able to authenticate as root.
    let locks_out = step.calls("Auth.UserChangePassword")
        && step.request::<AuthUserChangePasswordRequest>().name == "root";
    // During an alarm, 3.5 checks no permissions, and 3.4 applies nested puts.
    let alarms_differ = etcd.version < (3, 5, 0) || etcd.version < (3, 6, 0) && has_accounts;
    let crashes = through.version < (3, 6, 0) && has_invalid_sort(&step);
    if is_watch || locks_out || crashes || alarms_differ && step.calls("Maintenance.Alarm") {
        return None;
    }
    if through.version >= (3, 7, 0) || !step.calls("KV.Txn") {
        return Some(step);
    }
    // Up to 3.6, only the member that receives a transaction checks its top-level range operations.
    let cannot_fail = |operation: &RequestOp| match &operation.request {
        Some(Request::RequestRange(range)) => range.revision == 0 && !has_accounts,
        _ => true,
    };
    let mut txn: TxnRequest = step.request();
    txn.success.retain(cannot_fail);
    txn.failure.retain(cannot_fail);
    Some(Step::call("KV.Txn", &txn))
}

/// Returns whether a sort order or sort target is an unknown enum value, which is printed as a
/// number.
fn has_invalid_sort(step: &Step) -> bool {
    let text = step.to_string();
    ["sort_order:", "sort_target:"].iter().any(|field| {
        let mut values = text.split(field).skip(1);
        values.any(|value| !value.starts_with(|first: char| first.is_ascii_uppercase()))
    })
}

/// Reads the state of a member, after it has applied all committed entries.
fn state(session: &mut Session, position: usize, kind: ScriptKind) -> Result<MemberState, String> {
    session.switch_member(position);
    let read = RangeRequest { key: "a".into(), ..RangeRequest::default() };
    let read: RangeResponse = call(session, "KV.Range", &read)?;
    let raised: AlarmResponse = call(session, "Maintenance.Alarm", &AlarmRequest::default())?;
    // A script can leave an alarm of an unknown type, which has no effect.
    let mut alarms: Vec<i32> = raised.alarms.iter().map(|alarm| alarm.alarm).collect();
    alarms.sort_unstable();
    if alarms.contains(&AlarmType::Corrupt.into()) {
        return Err(format!("member {position} reports {raised:?}"));
    }
    // After a compaction at revision 0, a request without a revision returns the hash from the time
    // of that compaction, so pass the revision explicitly.
    let newest = HashKvRequest { revision: read.header.map_or(0, |header| header.revision) };
    let hash: HashKvResponse = call(session, "Maintenance.HashKV", &newest)?;
    let listed: LeaseLeasesResponse =
        call(session, "Lease.LeaseLeases", &LeaseLeasesRequest::default())?;
    let mut leases: Vec<i64> = listed.leases.iter().map(|lease| lease.id).collect();
    leases.sort_unstable();
    let status = (kind == ScriptKind::WithAccounts).then(|| {
        call::<AuthStatusResponse>(session, "Auth.AuthStatus", &AuthStatusRequest::default())
    });
    Ok(MemberState {
        revision: hash.header.map_or(0, |header| header.revision),
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        leases,
        alarms,
        auth_revision: status.transpose()?.map(|status| status.auth_revision),
    })
}

fn call<T: Message + Default>(
    session: &mut Session,
    method: &str,
    request: &impl Message,
) -> Result<T, String> {
    let result = session.run_step(&Step::call(method, request), None);
    let failure = || format!("{method} through {}: {result}", session.server().path.display());
    let message = result.messages.first().ok_or_else(failure)?;
    message.transcode_to().map_err(|error| error.to_string())
}
