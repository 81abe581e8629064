//! Translates Raft log entries between etcd and etcdd.
//!
//! The translation depends only on the entry, so all members of a cluster end up with identical
//! logs. An entry keeps its index and term. If the destination server has no use for the command,
//! the entry becomes a no-op.
//!
//! This file also classifies the entries of a mixed cluster.

use std::path::Path;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::RequestOp;
use proto::etcdserverpb::request_op::Request;
use state::auth::ROOT;
use state::mixed::{ClusterTransition, UndecodableCommand, V2Request};
use state::{
    Auth, Command, CommandOp, Level, Members, MembersDigest, Published, UserChange, Version,
};
use units::{Entry, EntryKind, Index};

use super::snap;
use super::v2::member_id_in_path;
use crate::Error;

/// The first etcd version whose entries contain password hashes instead of plaintext passwords.
pub(super) const PASSWORD_HASH_VERSION_MIN: Version = Version { major: 3, minor: 5, patch: 0 };

/// The error text for an entry whose [effect depends on the etcd version](depends_on_version).
const VERSION_DEPENDENT: &str = "versions of etcd apply it differently, and it is not in the \
    database yet; start the cluster with its present program and without clients, write any key, \
    and stop it with SIGTERM";

/// Decodes the command in an etcd or etcdd entry. Returns an empty command for entries without one,
/// such as configuration changes and etcd's v2 requests.
fn command(entry: &Entry, log: &Path) -> Result<Command, Error> {
    if entry.kind != EntryKind::Normal || V2Request::of(entry).is_some() {
        return Ok(Command::default());
    }
    state::decode(entry.data.clone()).or_else(|error| match UndecodableCommand::read(&entry.data) {
        Some(UndecodableCommand::NoEffect) => Ok(Command::default()),
        Some(UndecodableCommand::Equivalent(command)) => Ok(*command),
        _ => Err(entry_error(entry, log, &error.to_string())),
    })
}

/// Returns whether etcd may have applied the entry, although etcdd cannot decode it.
fn is_only_for_etcd(entry: &Entry, log: &Path) -> bool {
    command(entry, log).is_err() && UndecodableCommand::read(&entry.data).is_some()
}

/// Translates an etcd entry for etcdd. The database already contains the effects of all commands up
/// to `consistent_index`, so only membership changes and member attributes are kept from those
/// entries.
pub(super) fn from_etcd(
    entry: Entry,
    consistent_index: Index,
    auth: &Auth,
    log: &Path,
) -> Result<Entry, Error> {
    if entry.kind != EntryKind::Normal {
        return Ok(entry);
    }
    let command = match V2Request::of(&entry) {
        Some(request) => {
            command_from_v2(&request).map_err(|reason| entry_error(&entry, log, reason))?
        }
        None if entry.index <= consistent_index && is_only_for_etcd(&entry, log) => {
            Command::default()
        }
        None => command(&entry, log)?,
    };
    let is_in_database = entry.index <= consistent_index
        && !matches!(CommandOp::of(&command), CommandOp::SetAttributes(_));
    if is_in_database || is_version_or_login(&command) {
        return Ok(Entry { data: Bytes::new(), ..entry });
    }
    // Only etcd 3.4 writes plaintext passwords to its entries.
    let has_password = password(&command).is_some_and(|(plain, _)| !plain.is_empty());
    if has_password || depends_on_version(&command, auth) {
        return Err(entry_error(&entry, log, VERSION_DEPENDENT));
    }
    Ok(Entry { data: state::encode(&command), ..entry })
}

/// Ensures that a translated entry has the same result as in etcd, and fails if that is impossible.
/// `published` is the state after the committed entries that precede this one.
///
/// The results can differ in two edge cases: a permission with an empty key, and a key whose lease
/// does not exist. etcdd follows etcd's rules for them only once the cluster has enabled
/// [`Level::IMPORTED`], and a newly converted cluster has not.
pub(super) fn preserve_etcd_result(
    entry: Entry,
    published: &Published,
    log: &Path,
) -> Result<Entry, Error> {
    let is_next = entry.index == published.applied.index.next();
    match published.level_for(&command(&entry, log)?)? {
        Ok(level) if level < Level::IMPORTED => Ok(entry),
        // etcd rejected the command, so make it a no-op. etcd 3.4 does not advance its consistent
        // index for such an entry.
        Err(_) if is_next => Ok(Entry { data: Bytes::new(), ..entry }),
        Ok(_) | Err(_) => Err(entry_error(&entry, log, VERSION_DEPENDENT)),
    }
}

/// Returns whether an etcdd member of a mixed cluster may be unable to apply this entry as etcd
/// does. Such a member stops serving requests.
pub(super) fn could_stop_member(
    entry: &Entry,
    version: Version,
    log: &Path,
) -> Result<bool, Error> {
    if is_only_for_etcd(entry, log) {
        return Ok(true);
    }
    let command = command(entry, log)?;
    Ok(V2Request::of(entry).is_some_and(|request| !request.is_applicable())
        || state::mixed::incompatibility(&command, Some(version)).is_some())
}

/// Returns the entry's command if it switches the cluster between mixed and etcdd-only.
pub(super) fn migration_command(entry: &Entry) -> Option<Command> {
    let data = (entry.kind == EntryKind::Normal).then(|| entry.data.clone())?;
    state::decode(data).ok().filter(|command| state::mixed::transition(command).is_some())
}

/// Returns whether the entry makes a mixed cluster with these members etcdd-only.
pub(super) fn finishes_migration(entry: &Entry, members: &Members) -> bool {
    migration_command(entry).is_some_and(|command| {
        matches!(CommandOp::of(&command), CommandOp::Transition(ClusterTransition::Finish, digest)
            if digest == MembersDigest::of(members.current.keys()))
    })
}

/// Translates an etcdd entry into one that etcd 3.4 and all later versions can apply.
pub(super) fn to_etcd(entry: Entry, auth: &Auth, log: &Path) -> Result<Entry, Error> {
    if entry.kind != EntryKind::Normal {
        return Ok(entry);
    }
    let mut command = command(&entry, log)?;
    // Drop etcdd's own commands. Also drop `SetAttributes`: etcd 3.4 does not know it, and etcd
    // members publish their names at every start. Drop v2 requests too: the caller has checked that
    // the v2 store is empty and that no entry adds to it, so they have no effect.
    if matches!(
        CommandOp::of(&command),
        CommandOp::RecordBackup(_)
            | CommandOp::SetAttributes(_)
            | CommandOp::SetRegistry(_)
            | CommandOp::V2(_)
    ) || is_version_or_login(&command)
    {
        return Ok(Entry { data: Bytes::new(), ..entry });
    }
    // etcd 3.4 would ignore the hash, and set an empty password.
    let has_hash = password(&command).is_some_and(|(_, hashed)| !hashed.is_empty());
    if has_hash || depends_on_version(&command, auth) {
        return Err(entry_error(&entry, log, VERSION_DEPENDENT));
    }
    // A lease expiry carries no auth revision, and etcd 3.5 would reject it for that reason.
    let is_revocation = matches!(CommandOp::of(&command), CommandOp::Revoke(_));
    let expiry = command.header.as_mut().filter(|_| is_revocation);
    if let Some(header) =
        expiry.filter(|header| header.username == ROOT && header.auth_revision == 0)
    {
        header.auth_revision = u64::MAX;
    }
    Ok(Entry { data: command.encode_to_vec().into(), ..entry })
}

/// Translates a v2 request that publishes a member's attributes. All others become empty commands.
fn command_from_v2(request: &V2Request) -> Result<Command, &'static str> {
    let mut command = Command::default();
    if !matches!(request.method.as_str(), "PUT" | "POST") {
        return Ok(command);
    }
    let path = String::from_utf8_lossy(&request.path);
    if let Some(id) = member_id_in_path(&path) {
        let member = snap::parse_member(id, &[&String::from_utf8_lossy(&request.value)]);
        let member = member.ok_or("the attributes of a member are malformed")?;
        let set = command.cluster_member_attr_set.get_or_insert_default();
        set.member_id = member.id;
        let attributes = set.member_attributes.get_or_insert_default();
        attributes.name = member.name;
        attributes.client_urls = member.client_urls;
    }
    Ok(command)
}

/// Returns whether the command sets a version or issues a token. Neither carries over when a
/// cluster switches between etcd and etcdd.
fn is_version_or_login(command: &Command) -> bool {
    use CommandOp::{LogIn, SetDowngrade, SetVersion, TestDowngrade};
    matches!(CommandOp::of(command), LogIn(_) | SetDowngrade(_) | SetVersion(_) | TestDowngrade(_))
}

/// Returns whether the command's permission check depends on the etcd version. In transactions,
/// etcd 3.5.1 does not check the permissions for leases, `prev_kv` and nested transactions. So one
/// member may already have applied the command, while another would reject it after the conversion.
fn depends_on_version(command: &Command, auth: &Auth) -> bool {
    let is_unchecked = |op: &RequestOp| match &op.request {
        Some(Request::RequestPut(put)) => put.prev_kv || put.lease != 0,
        request => matches!(request, Some(Request::RequestTxn(_))),
    };
    let CommandOp::Txn(txn) = CommandOp::of(command) else { return false };
    auth.is_enabled()
        && command.header.as_ref().is_none_or(|header| header.username != ROOT)
        && txn.success.iter().chain(&txn.failure).any(is_unchecked)
}

/// Returns the plaintext password and the hash in a command, even if it adds a user with the
/// `no_password` option.
fn password(command: &Command) -> Option<(&str, &str)> {
    let CommandOp::ChangeUsers(change) = CommandOp::of(command) else { return None };
    match change {
        UserChange::AddUser(user) => Some((&user.password, &user.hashed_password)),
        other => other.password(),
    }
}

/// Returns the error for an entry that cannot be converted.
pub(super) fn entry_error(entry: &Entry, log: &Path, reason: &str) -> Error {
    let index = entry.index;
    let log = log.display();
    Error::DataDir(format!("entry {index} of the raft log in {log} cannot be converted: {reason}"))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{PutRequest, RequestHeader, TxnRequest};
    use units::Term;

    use super::*;

    /// Translates an entry in both directions, with authentication enabled. Returns the command for
    /// etcdd, and the one for etcd.
    fn translated(data: Bytes) -> [Result<Command, Error>; 2] {
        let entry = Entry { kind: EntryKind::Normal, term: Term(2), index: Index(9), data };
        let auth = Auth::open(true, 5, vec![], vec![]).unwrap();
        let log = Path::new("wal");
        [from_etcd(entry.clone(), Index(8), &auth, log), to_etcd(entry, &auth, log)]
            .map(|entry| command(&entry?, log))
    }

    fn command_from_user(user: &str) -> Command {
        let header = RequestHeader { username: user.to_owned(), ..RequestHeader::default() };
        Command { header: Some(header), ..Command::default() }
    }

    #[test]
    fn entries_that_etcd_versions_apply_differently_are_rejected() {
        let is_translatable =
            |command: &Command| translated(state::encode(command)).map(|result| result.is_ok());
        for (user, lease, expected) in [("ann", 0, true), ("ann", 7, false), ("root", 7, true)] {
            let request = Some(Request::RequestPut(PutRequest { lease, ..PutRequest::default() }));
            let txn = TxnRequest { failure: vec![RequestOp { request }], ..TxnRequest::default() };
            assert_eq!(
                is_translatable(&Command { txn: Some(txn), ..command_from_user(user) }),
                [expected; 2]
            );
        }
        let mut plain = command_from_user("root");
        let mut hashed = command_from_user("root");
        plain.auth_user_add.get_or_insert_default().password = "secret".to_owned();
        hashed.auth_user_add.get_or_insert_default().hashed_password = "aGFzaA==".to_owned();
        assert_eq!(
            (is_translatable(&plain), is_translatable(&hashed)),
            ([false, true], [true, false])
        );
    }

    #[test]
    fn a_lease_expiry_gets_an_auth_revision_that_etcd_accepts() {
        let mut expiry = command_from_user("root");
        expiry.lease_revoke.get_or_insert_default().id = 7;
        let [_, translated] = translated(state::encode(&expiry));
        assert_eq!(translated.unwrap().header.unwrap().auth_revision, u64::MAX);
    }
}
