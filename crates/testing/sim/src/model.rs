//! The reference model: a simple implementation of etcd's keyspace, leases and users, against which
//! members are checked.
//!
//! It applies the same commands in the same order as the members, and stores every version of every
//! key in maps. It has no engine, and deletes nothing. A member's responses must equal the model's,
//! byte for byte.

mod access;
mod keyspace;
mod range;
mod txn;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::autopilotpb::Registry;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, CompactionResponse, LeaseGrantResponse,
    LeaseRevokeResponse, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
};
use proto::spliced::{RangeResponse, TxnResponse};
use state::auth::Caller;
use state::mixed::{self, ClusterTransition};
use state::{Command, CommandOp, Level, Members, Outcome, Refusal};
use units::{Entry, EntryKind, Index};

pub(crate) use access::KeyAccess;
pub(crate) use keyspace::{KeyChange, Keyspace, in_range};
pub(crate) use users::AuthModel;

/// The minimum TTL of a lease, in seconds. It is short, so that leases expire within a run.
pub(crate) const TTL_MIN_S: i64 = 2;

/// The result of a command.
pub(crate) type CommandResult = Result<Outcome, Refusal>;

/// The readable revisions of a state: the current revision, and the compact revision, below which
/// reads are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RevisionRange {
    pub(crate) newest: i64,
    pub(crate) compacted: i64,
}

/// The state after all entries that are known to be committed, and the revisions after each of
/// them.
#[derive(Debug)]
pub(crate) struct Model {
    pub(crate) keyspace: Keyspace,
    pub(crate) leases: BTreeMap<i64, Lease>,
    /// The initial users and roles, and those after each auth command, with its index.
    users: Vec<(Index, AuthModel)>,
    /// The members that have a CORRUPT alarm.
    pub(crate) corrupt: BTreeSet<u64>,
    /// The cluster's command level, which determines the commands that it supports.
    level: u16,
    /// Whether this is a mixed cluster.
    pub(crate) is_mixed: bool,
    /// The indexes of the entries that switched between a mixed and an etcdd-only cluster.
    floors: Vec<Index>,
    /// The member list before the latest entry that attempted such a switch.
    pub(crate) members: Arc<Members>,
    /// The desired number of voters in each version of the registry, the autopilot's replicated
    /// state.
    pub(crate) voter_targets: Vec<usize>,
    /// The revisions that could be read after each entry. The first item is the initial state.
    states: Vec<RevisionRange>,
    /// The request ID and the result of each command.
    results: BTreeMap<Index, (u64, CommandResult)>,
}

/// A lease, and the keys that are attached to it.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    /// The entry that has granted it.
    pub(crate) granted: Index,
    /// Each checkpoint's index and remaining TTL in seconds. A TTL of 0 clears the checkpoint.
    checkpoints: Vec<(Index, i64)>,
    /// The TTL that was granted.
    pub(crate) ttl_s: i64,
    pub(crate) keys: BTreeSet<Bytes>,
}

impl Lease {
    /// Returns the checkpointed remaining TTL at this index, if the lease has a checkpoint there.
    pub(crate) fn checkpoint_at(&self, index: Index) -> Option<i64> {
        let (_, left_s) = self.checkpoints.iter().rfind(|(at, _)| *at <= index)?;
        (*left_s > 0).then_some(*left_s)
    }
}

impl Default for Model {
    fn default() -> Self {
        let keyspace = Keyspace::default();
        let leases = BTreeMap::new();
        let users = vec![(Index(0), AuthModel::default())];
        let states = vec![keyspace.revisions()];
        Self {
            keyspace,
            leases,
            users,
            corrupt: BTreeSet::new(),
            level: 0,
            is_mixed: false,
            floors: Vec::new(),
            members: Arc::default(),
            voter_targets: vec![0],
            states,
            results: BTreeMap::new(),
        }
    }
}

impl Model {
    /// Applies the next committed entry.
    pub(crate) fn apply(&mut self, entry: &Entry) {
        assert_eq!(entry.index.0 as usize, self.states.len(), "entries are committed in order");
        if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
            let command = state::decode(entry.data.clone()).expect("entries contain commands");
            let request = command.header.as_ref().map_or(0, |header| header.id);
            let result = self.execute(entry.index, &command);
            self.keyspace.commit();
            self.results.insert(entry.index, (request, result));
        }
        self.states.push(self.keyspace.revisions());
    }

    /// The revisions that could be read after this entry; `None` if it is not known to be
    /// committed.
    pub(crate) fn revisions_at(&self, index: Index) -> Option<RevisionRange> {
        self.states.get(usize::try_from(index.0).ok()?).copied()
    }

    /// Returns whether all members support auth commands.
    pub(crate) fn supports_auth(&self) -> bool {
        self.level >= 2 || self.is_mixed
    }

    /// Returns the log floor at this index: the last entry that switched between a mixed and an
    /// etcdd-only cluster.
    pub(crate) fn floor_at(&self, index: Index) -> Option<Index> {
        self.floors.iter().copied().rfind(|floor| *floor <= index)
    }

    /// The users and roles after the last entry.
    pub(crate) fn users(&self) -> &AuthModel {
        &self.users.last().expect("there are users and roles at each index").1
    }

    /// The users and roles after this entry.
    pub(crate) fn users_at(&self, index: Index) -> &AuthModel {
        self.users_since(index).next().expect("there are users and roles at each index")
    }

    /// The users and roles after this entry, and those after each later change.
    pub(crate) fn users_since(&self, index: Index) -> impl Iterator<Item = &AuthModel> {
        let earlier = self.users.partition_point(|(from, _)| *from <= index);
        self.users[earlier.saturating_sub(1)..].iter().map(|(_, users)| users)
    }

    /// The request ID and the result of the command at this index.
    pub(crate) fn result_at(&self, index: Index) -> Option<&(u64, CommandResult)> {
        self.results.get(&index)
    }

    /// Executes a range request on the state with these revisions.
    pub(crate) fn range(
        &self,
        request: &RangeRequest,
        at: RevisionRange,
    ) -> Result<RangeResponse, Refusal> {
        range::range(&self.keyspace, request, at)
    }

    /// Executes a read-only transaction on the state with these revisions.
    pub(crate) fn read_txn(
        &self,
        request: &TxnRequest,
        at: RevisionRange,
    ) -> Result<TxnResponse, Refusal> {
        txn::read(&self.keyspace, request, at)
    }

    /// Executes a command if no alarm forbids it, and its caller has permission for it.
    fn execute(&mut self, index: Index, command: &Command) -> CommandResult {
        let Command { put, txn, delete_range, compaction, lease_grant, lease_revoke, .. } = command;
        let writes = put.is_some() || txn.is_some() || delete_range.is_some();
        let is_about_leases = lease_grant.is_some() || lease_revoke.is_some();
        if !self.corrupt.is_empty() && (writes || is_about_leases || compaction.is_some()) {
            return Err(Refusal::Corrupt);
        }
        let before = index.previous();
        if self.users_at(before).is_enabled {
            let header = command.header.clone().unwrap_or_default();
            let caller = Caller { user: &header.username, revision: header.auth_revision };
            self.check_access(caller, &KeyAccess::for_command(command), before)?;
        }
        match CommandOp::of(command) {
            CommandOp::SetRegistry(next) => {
                self.set_registry(&next.decode().expect("members encode the registry"))
            }
            _ => self.dispatch(index, command),
        }
    }

    fn set_registry(&mut self, next: &Registry) -> CommandResult {
        if next.version != self.voter_targets.len() as u64 {
            return Err(Refusal::RegistryChanged);
        }
        self.voter_targets.push(next.voters as usize);
        Ok(Outcome::Done)
    }

    fn raise_level(&mut self, id: u64, version: &str) -> CommandResult {
        let level = version.split_once('+').map_or(0, |(_, level)| parse_level(level));
        // The leader proposed this level before the cluster became a mixed cluster.
        if id != 0 && level > Level::MIGRATION.0 && self.level < Level::MIGRATION.0 {
            return Err(Refusal::Unsupported);
        }
        self.level = self.level.max(level);
        self.is_mixed &= self.level == 0;
        Ok(Outcome::Done)
    }

    fn dispatch(&mut self, index: Index, command: &Command) -> CommandResult {
        if let Some(request) = &command.put {
            return self.execute_put(request);
        }
        if let Some(request) = &command.txn {
            return txn::write(self, request).map(Outcome::Txn);
        }
        if let Some(request) = &command.delete_range {
            return Ok(Outcome::DeleteRange(self.delete_range(request)));
        }
        if let Some(request) = &command.compaction {
            self.keyspace.compact(request.revision)?;
            return Ok(Outcome::Compact(CompactionResponse { header: self.header() }));
        }
        if let Some(request) = &command.lease_grant {
            if self.leases.contains_key(&request.id) {
                return Err(Refusal::LeaseExists);
            }
            let ttl_s = request.ttl.max(TTL_MIN_S);
            let lease =
                Lease { granted: index, checkpoints: Vec::new(), ttl_s, keys: BTreeSet::new() };
            self.leases.insert(request.id, lease);
            let header = self.header();
            let id = request.id;
            let granted = LeaseGrantResponse { header, id, ttl: ttl_s, ..Default::default() };
            return Ok(Outcome::LeaseGrant(granted));
        }
        if let Some(request) = &command.lease_revoke {
            let lease = self.leases.remove(&request.id).ok_or(Refusal::LeaseNotFound)?;
            for key in lease.keys {
                self.keyspace.delete(&key);
            }
            return Ok(Outcome::LeaseRevoke(LeaseRevokeResponse { header: self.header() }));
        }
        if let Some(request) = &command.lease_checkpoint {
            // A command with an ID was proposed in an etcdd-only cluster, and has no effect in a
            // mixed one.
            let is_valid = command.id == 0 || self.level >= Level::MIGRATION.0;
            for one in request.checkpoints.iter().filter(|_| is_valid) {
                if let Some(lease) = self.leases.get_mut(&one.id) {
                    lease.checkpoints.push((index, one.remaining_ttl));
                }
            }
            return Ok(Outcome::Done);
        }
        if let Some(request) = &command.cluster_version_set {
            return self.raise_level(command.id, &request.ver);
        }
        if let Some(transition) = mixed::transition(command) {
            return self.migrate(index, command, transition);
        }
        if let Some(request) = &command.alarm {
            return Ok(Outcome::Alarm(self.alarm(request)));
        }
        if command.cluster_member_attr_set.is_some()
            || command.downgrade_info_set.is_some() && self.level >= 3
        {
            return Ok(Outcome::Done);
        }
        if command.downgrade_info_set.is_some() {
            return Err(Refusal::Unsupported);
        }
        match command.downgrade_version_test {
            Some(_) if self.level >= 1 => Ok(Outcome::Done),
            // All other commands are auth commands.
            None if self.supports_auth() => self.execute_auth(index, command),
            _ => Err(Refusal::Unsupported),
        }
    }

    /// Switches between a mixed and an etcdd-only cluster.
    fn migrate(
        &mut self,
        index: Index,
        command: &Command,
        transition: ClusterTransition,
    ) -> CommandResult {
        let (expected, is_possible, reopens) = match transition {
            ClusterTransition::Finish => {
                (ClusterTransition::Finish.command(&self.members), self.level == 0, false)
            }
            ClusterTransition::Reopen(version) => {
                let is_possible = self.level >= Level::MIGRATION.0 && self.corrupt.is_empty();
                (ClusterTransition::Reopen(version).command(&self.members), is_possible, true)
            }
        };
        // The command lists the members that its proposer has queried. They must still be the
        // current members.
        if !is_possible || expected.alarm != command.alarm {
            return Err(Refusal::Unsupported);
        }
        self.is_mixed = reopens;
        self.level = if reopens { 0 } else { Level::MIGRATION.0 };
        self.floors.push(index);
        if reopens {
            for lease in self.leases.values_mut() {
                lease.checkpoints.push((index, 0));
            }
        }
        Ok(Outcome::Done)
    }

    /// Executes an alarm request. Members have no quota, so CORRUPT is the only alarm.
    fn alarm(&mut self, request: &AlarmRequest) -> AlarmResponse {
        let id = request.member_id;
        let listed: Vec<u64> = match request.action() {
            AlarmAction::Get => self.corrupt.iter().copied().collect(),
            AlarmAction::Activate => {
                self.corrupt.insert(id);
                vec![id]
            }
            AlarmAction::Deactivate => self.corrupt.take(&id).into_iter().collect(),
        };
        let alarm = |member_id| AlarmMember { member_id, alarm: AlarmType::Corrupt.into() };
        AlarmResponse { header: self.header(), alarms: listed.into_iter().map(alarm).collect() }
    }

    fn execute_auth(&mut self, index: Index, command: &Command) -> CommandResult {
        let mut users = self.users().clone();
        // etcd builds a token from the index before the token's own entry.
        let token_index = if self.level == 0 { index.previous() } else { index };
        let outcome = users.execute(token_index, command)?;
        self.users.push((index, users));
        Ok(outcome)
    }

    fn execute_put(&mut self, request: &PutRequest) -> CommandResult {
        self.check_lease(request)?;
        self.check_key_exists(request)?;
        Ok(Outcome::Put(self.put(request)))
    }

    fn check_lease(&self, request: &PutRequest) -> Result<(), Refusal> {
        let known = request.lease == 0 || self.leases.contains_key(&request.lease);
        if known { Ok(()) } else { Err(Refusal::LeaseNotFound) }
    }

    fn check_key_exists(&self, request: &PutRequest) -> Result<(), Refusal> {
        let keeps = request.ignore_value || request.ignore_lease;
        let exists = self.keyspace.get(&request.key).is_some();
        if keeps && !exists { Err(Refusal::KeyNotFound) } else { Ok(()) }
    }

    fn put(&mut self, request: &PutRequest) -> proto::spliced::PutResponse {
        let before = self.keyspace.get(&request.key).cloned();
        let old = before.clone().unwrap_or_default();
        let value = if request.ignore_value { old.value } else { request.value.clone() };
        let lease = if request.ignore_lease { old.lease } else { request.lease };
        self.move_lease(&request.key, old.lease, lease);
        self.keyspace.put(&request.key, value, lease);
        let prev_kv = before.filter(|_| request.prev_kv).map(|before| encode_record(&before));
        proto::spliced::PutResponse { header: self.header(), prev_kv }
    }

    fn delete_range(
        &mut self,
        request: &proto::etcdserverpb::DeleteRangeRequest,
    ) -> proto::spliced::DeleteRangeResponse {
        let newest = self.keyspace.newest();
        let removed: Vec<_> =
            self.keyspace.live_records(&request.key, &request.range_end, newest).cloned().collect();
        for one in &removed {
            self.move_lease(&one.key, one.lease, 0);
            self.keyspace.delete(&one.key);
        }
        let prev_kvs = removed.iter().filter(|_| request.prev_kv).map(encode_record).collect();
        let header = self.header();
        let deleted = removed.len() as i64;
        proto::spliced::DeleteRangeResponse { header, deleted, prev_kvs }
    }

    fn move_lease(&mut self, key: &Bytes, from: i64, to: i64) {
        if let Some(lease) = self.leases.get_mut(&from) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.leases.get_mut(&to) {
            lease.keys.insert(key.clone());
        }
    }

    fn header(&self) -> Option<ResponseHeader> {
        header(self.keyspace.newest())
    }
}

fn parse_level(text: &str) -> u16 {
    text.parse().expect("a leader writes the level as a number")
}

/// Returns a response header with this revision.
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

pub(crate) fn encode_record(record: &proto::mvccpb::KeyValue) -> Bytes {
    record.encode_to_vec().into()
}
