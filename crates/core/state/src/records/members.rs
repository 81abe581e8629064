//! The cluster's members, and the rules for membership changes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::{Fault, View};
use bytes::Bytes;
use mvcc::Overlay;
use prost::Message;
use proto::membershippb::Attributes;
use proto::raftpb;
use serde::{Deserialize, Serialize};
use units::{ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, Index, NodeId, Term};

use crate::level::{Level, Version};
use crate::refusal::Refusal;
use crate::tables::{
    CONF_STATE, MEMBERS, MEMBERS_REMOVED, META, damaged, encode_conf_state, for_each_record,
    member_key, read_member_key,
};

/// A member, as etcd lists and stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member ID.
    pub id: u64,
    /// The URLs at which peers connect to the member.
    #[serde(rename = "peerURLs", default, deserialize_with = "deserialize_list")]
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner, which does not vote.
    #[serde(rename = "isLearner", default, skip_serializing_if = "core::ops::Not::not")]
    pub is_learner: bool,
    /// The human-readable name; empty until the member has published it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The URLs at which clients connect to the member; empty until the member has published them.
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "deserialize_list",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub client_urls: Vec<String>,
}

/// The JSON that etcd stores in the `context` field of a Raft configuration change.
#[derive(Deserialize, Serialize)]
struct ConfChangeContext {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
}

/// Parses a list, and accepts `null`, because Go encodes some empty lists that way.
fn deserialize_list<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// The current members, and the IDs of removed ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The current members.
    pub current: BTreeMap<NodeId, Member>,
    /// The IDs of removed members, which are never reused.
    pub removed: BTreeSet<NodeId>,
}

impl Members {
    /// Returns whether more than half of the voters satisfy `predicate`.
    #[must_use]
    pub fn is_majority(&self, predicate: impl Fn(NodeId) -> bool) -> bool {
        let voters = self.current.iter().filter(|(_, member)| !member.is_learner);
        voters.clone().filter(|(id, _)| predicate(**id)).count() > voters.count() / 2
    }

    pub(crate) fn open(view: &dyn View) -> Result<Self, Fault> {
        let mut members = Self::default();
        for_each_record(view, MEMBERS, &mut |_, value| {
            let member: Member = serde_json::from_slice(value)
                .map_err(|error| damaged(MEMBERS, format_args!("malformed member: {error}")))?;
            members.current.insert(NodeId(member.id), member);
            Ok(())
        })?;
        for_each_record(view, MEMBERS_REMOVED, &mut |key, _| {
            let id = read_member_key(key);
            let id = id.ok_or_else(|| damaged(MEMBERS_REMOVED, "a key is not a member's id"))?;
            members.removed.insert(id);
            Ok(())
        })?;
        Ok(members)
    }

    /// Writes these members and their Raft configuration into a state that has no members.
    pub(crate) fn store(&self, tables: &mut Overlay) {
        let mut conf = ConfState::default();
        for (id, member) in self.current.iter().filter(|(id, _)| !self.removed.contains(id)) {
            insert_sorted(
                if member.is_learner { &mut conf.learners } else { &mut conf.voters },
                *id,
            );
            write_member(tables, member);
        }
        self.removed.iter().for_each(|id| write_removed(tables, *id));
        tables.put(META, CONF_STATE, encode_conf_state(&conf));
    }

    /// Marks the members with these IDs as learners. This corrects etcd's member list: after etcd
    /// updates a learner's URLs, it lists that member as a voter, although its Raft configuration
    /// still has it as a learner.
    #[must_use]
    pub fn with_learners(mut self, ids: &[u64]) -> Self {
        for member in self.current.values_mut() {
            member.is_learner |= ids.contains(&member.id);
        }
        self
    }

    /// Returns the number of voters.
    #[must_use]
    pub fn voters(&self) -> usize {
        self.current.values().filter(|member| !member.is_learner).count()
    }

    /// Validates a change by etcd's rules. The result is the same on every member.
    ///
    /// # Errors
    ///
    /// Returns the refusal with which the state machine rejects the change.
    pub fn admit(&self, change: &MemberChange, learners_max: usize) -> Result<(), Refusal> {
        let id = change.id();
        if self.removed.contains(&id) {
            return Err(Refusal::MemberNotFound);
        }
        let belongs_to_another = |url: &String| {
            let mut others = self.current.iter().filter(|(other, _)| **other != id);
            others.any(|(_, member)| member.peer_urls.contains(url))
        };
        let existing = self.current.get(&id);
        match (change, existing) {
            (MemberChange::Add(_), Some(_)) => Err(Refusal::MemberExists),
            (MemberChange::Add(member), None) => {
                let learners = self.current.len() - self.voters();
                if member.peer_urls.iter().any(belongs_to_another) {
                    Err(Refusal::PeerUrlExists)
                } else if member.is_learner && learners >= learners_max {
                    Err(Refusal::TooManyLearners)
                } else {
                    Ok(())
                }
            }
            (_, None) => Err(Refusal::MemberNotFound),
            (MemberChange::Remove { .. }, Some(member)) => {
                let is_last_voter = !member.is_learner && self.voters() == 1;
                if is_last_voter { Err(Refusal::LastVoter) } else { Ok(()) }
            }
            (MemberChange::Promote { .. }, Some(member)) => {
                if member.is_learner {
                    Ok(())
                } else {
                    Err(Refusal::MemberNotLearner)
                }
            }
            (MemberChange::Update { peer_urls, .. }, Some(_)) => {
                let is_in_use = peer_urls.iter().any(belongs_to_another);
                if is_in_use { Err(Refusal::PeerUrlExists) } else { Ok(()) }
            }
        }
    }
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Add a member, as a voter or as a learner.
    Add(Member),
    /// Make a learner a voter.
    Promote {
        /// The learner's ID.
        id: NodeId,
    },
    /// Remove a member. Its ID cannot be reused.
    Remove {
        /// The member's ID.
        id: NodeId,
    },
    /// Replace the peer URLs of a member.
    Update {
        /// The member's ID.
        id: NodeId,
        /// The new URLs.
        peer_urls: Vec<String>,
    },
}

/// Applies a membership change. It either updates both the members and the Raft configuration, or
/// is refused and changes nothing.
pub(crate) fn apply_change(
    change: MemberChange,
    (members, conf_state): (&mut Arc<Members>, &mut Arc<ConfState>),
    tables: &mut Overlay,
    learners_max: usize,
) -> Result<(), Refusal> {
    members.admit(&change, learners_max)?;
    // This copies the members, because the published state still refers to the old ones.
    let members = Arc::make_mut(members);
    let state = Arc::make_mut(conf_state);
    let id = change.id();
    let mut existing = members.current.get_mut(&id);
    match change {
        MemberChange::Add(member) => {
            insert_sorted(
                if member.is_learner { &mut state.learners } else { &mut state.voters },
                id,
            );
            write_member(tables, &member);
            members.current.insert(id, member);
        }
        MemberChange::Promote { .. } => {
            remove_sorted(&mut state.learners, id);
            insert_sorted(&mut state.voters, id);
            let member = existing.as_mut().expect("`admit` has checked that the member exists");
            member.is_learner = false;
            write_member(tables, member);
        }
        MemberChange::Remove { .. } => {
            remove_sorted(&mut state.learners, id);
            remove_sorted(&mut state.voters, id);
            members.current.remove(&id);
            members.removed.insert(id);
            write_removed(tables, id);
        }
        MemberChange::Update { peer_urls, .. } => {
            let member = existing.as_mut().expect("`admit` has checked that the member exists");
            member.peer_urls = peer_urls;
            write_member(tables, member);
        }
    }
    tables.put(META, CONF_STATE, encode_conf_state(state));
    Ok(())
}

/// Returns the learner limit to enforce when applying a change, given the command level and the
/// cluster version. etcd 3.4 and 3.5 always allow exactly one learner, and all members must refuse
/// the same changes. From [`Level::CORRECTED`] on, only the proposing member enforces its limit,
/// because members can be configured with different limits.
pub(crate) fn learner_limit(level: Level, version: Option<Version>, configured: usize) -> usize {
    let allows_one_learner =
        |version: Version| (Version::etcd(4)..Version::etcd(6)).contains(&version);
    match level {
        Level::FIRST if version.is_some_and(allows_one_learner) => 1,
        _ if level >= Level::CORRECTED => usize::MAX,
        _ => configured,
    }
}

/// Stores the name and the client URLs that a member has published. If the member has been removed
/// since, nothing happens.
pub(crate) fn apply_attributes(
    id: u64,
    attributes: &Attributes,
    members: &mut Arc<Members>,
    tables: &mut Overlay,
) {
    if let Some(member) = Arc::make_mut(members).current.get_mut(&NodeId(id)) {
        member.name.clone_from(&attributes.name);
        member.client_urls.clone_from(&attributes.client_urls);
        write_member(tables, member);
    }
}

impl MemberChange {
    /// Parses the change in a log entry. Returns `None` if the entry has no valid change.
    #[must_use]
    pub fn of_entry(entry: &Entry) -> Option<Self> {
        let data = (entry.kind == EntryKind::ConfChange).then(|| entry.data.clone())?;
        Self::read(&raftpb::ConfChange::decode(data).ok()?).ok()
    }

    /// Returns the ID of the affected member.
    #[must_use]
    pub fn id(&self) -> NodeId {
        match self {
            Self::Add(member) => NodeId(member.id),
            Self::Promote { id } | Self::Remove { id } | Self::Update { id, .. } => *id,
        }
    }

    /// Converts this into a Raft configuration change, with the context that etcd members expect.
    #[must_use]
    pub fn to_conf_change(&self, request_id: u64) -> ConfChange {
        let context = |member: &Member, is_promote| {
            let context = ConfChangeContext { member: member.clone(), is_promote };
            serde_json::to_vec(&context).expect("serializing a member to JSON cannot fail")
        };
        let bare_member = |id: &NodeId, peer_urls: &[String]| Member {
            id: id.0,
            peer_urls: peer_urls.to_vec(),
            is_learner: false,
            name: String::new(),
            client_urls: Vec::new(),
        };
        let (kind, context) = match self {
            Self::Add(member) if member.is_learner => {
                (ConfChangeKind::AddLearnerNode, context(member, false))
            }
            Self::Add(member) => (ConfChangeKind::AddNode, context(member, false)),
            Self::Promote { id } => (ConfChangeKind::AddNode, context(&bare_member(id, &[]), true)),
            Self::Remove { .. } => (ConfChangeKind::RemoveNode, Vec::new()),
            Self::Update { id, peer_urls } => {
                let member = bare_member(id, peer_urls);
                let json =
                    serde_json::to_vec(&member).expect("serializing a member to JSON cannot fail");
                (ConfChangeKind::UpdateNode, json)
            }
        };
        ConfChange { id: request_id, kind, node: Some(self.id()), context: context.into() }
    }

    /// Parses a change from the log. Both the change type and the context say whether a new member
    /// is a learner. The type takes precedence, because Raft uses it.
    pub(crate) fn read(change: &raftpb::ConfChange) -> Result<Self, Refusal> {
        // In Raft messages, ID 0 means no node.
        let id = change.node_id.filter(|id| *id != 0).ok_or(Refusal::MemberNotFound)?;
        let context = || {
            let bytes = change.context.as_ref().map_or(&[][..], |bytes| &bytes[..]);
            let context = serde_json::from_slice(bytes).ok();
            let matching = context.filter(|context: &ConfChangeContext| context.member.id == id);
            matching.ok_or(Refusal::Unsupported)
        };
        let kind = raftpb::ConfChangeType::try_from(change.r#type.unwrap_or_default())
            .map_err(|_| Refusal::Unsupported)?;
        let is_learner = kind == raftpb::ConfChangeType::ConfChangeAddLearnerNode;
        Ok(match kind {
            raftpb::ConfChangeType::ConfChangeAddNode
            | raftpb::ConfChangeType::ConfChangeAddLearnerNode => {
                let ConfChangeContext { member, is_promote } = context()?;
                if is_promote {
                    Self::Promote { id: NodeId(id) }
                } else {
                    Self::Add(Member { is_learner, ..member })
                }
            }
            raftpb::ConfChangeType::ConfChangeRemoveNode => Self::Remove { id: NodeId(id) },
            raftpb::ConfChangeType::ConfChangeUpdateNode => {
                Self::Update { id: NodeId(id), peer_urls: context()?.member.peer_urls }
            }
        })
    }
}

fn write_member(tables: &mut Overlay, member: &Member) {
    let json = serde_json::to_vec(member).expect("serializing a member to JSON cannot fail");
    tables.put(MEMBERS, member_key(NodeId(member.id)), json);
}

fn write_removed(tables: &mut Overlay, id: NodeId) {
    tables.delete(MEMBERS, member_key(id));
    tables.put(MEMBERS_REMOVED, member_key(id), Bytes::from_static(b"removed"));
}

fn insert_sorted(nodes: &mut Vec<NodeId>, node: NodeId) {
    if let Err(index) = nodes.binary_search(&node) {
        nodes.insert(index, node);
    }
}

fn remove_sorted(nodes: &mut Vec<NodeId>, node: NodeId) {
    if let Ok(index) = nodes.binary_search(&node) {
        nodes.remove(index);
    }
}

/// Returns the first log entries of a new cluster, which are committed from the start. Each adds
/// one bootstrap member. As in etcd, all members create the same entries, because they all start
/// with the same flags.
#[must_use]
pub fn bootstrap(members: &[Member]) -> Vec<Entry> {
    let mut members: Vec<&Member> = members.iter().collect();
    // The flags of different members may list the members in different orders.
    members.sort_by_key(|member| member.id);
    let entries = (1..).zip(members).map(|(index, member)| {
        let change = MemberChange::Add(member.clone()).to_conf_change(0);
        let change = raftpb::ConfChange {
            id: None,
            r#type: Some(i32::from(change.kind as u8)),
            node_id: change.node.map(|NodeId(id)| id),
            context: Some(change.context),
        };
        let data = change.encode_to_vec().into();
        Entry { kind: EntryKind::ConfChange, term: Term(1), index: Index(index), data }
    });
    entries.collect()
}
