//! The known differences between etcdd and etcd, between etcd releases, and between etcdd's
//! deployment modes. Each has its reason, and a workaround that keeps it from failing the
//! comparison.

use prost::Message;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use proto::etcdserverpb::{RangeRequest, WatchResponse};
use proto::mvccpb::Event;

use crate::script::{Step, decode_dynamic, watch_method};
use crate::step_result::StepResult;

/// A known difference between two servers.
pub(crate) struct KnownDifference {
    /// A description of the difference.
    pub(crate) what: &'static str,
    /// The reason why the servers differ.
    pub(crate) reason: &'static str,
    /// How the comparison ignores the difference.
    workaround: Workaround,
}

/// How the comparison ignores a difference.
enum Workaround {
    /// The generator creates no such request, because the data of the servers would differ
    /// afterwards.
    Avoid,
    /// This function makes the results of etcdd and the reference equal if this is their only
    /// difference.
    Normalize(fn(&Step, &mut StepResult, &mut StepResult)),
    /// The reference skips the steps for which this function returns true. Its second argument is
    /// etcdd's result. Only steps that change no data may be skipped.
    Skip(fn(&Step, &StepResult) -> bool),
}

/// The differences between etcdd and etcd 3.7.
pub(crate) const ETCDD_AND_3_7: [KnownDifference; 12] = [
    KnownDifference {
        what: "how a long history is split into responses when a watcher catches up",
        reason: "etcd sends a thousand revisions per response, regardless of their size, and in \
                 fragments if requested; etcdd also ends a response between two revisions when it \
                 has many bytes",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            let len: usize = theirs.messages.iter().map(Message::encoded_len).sum();
            if matches!(step, Step::Settle { .. }) && len > HISTORY_LEN_MIN {
                merge_events(ours);
                merge_events(theirs);
            }
        }),
    },
    KnownDifference {
        what: "an alarm request with an action that does not exist",
        reason: "etcd crashes; etcdd rejects the request",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "a key that a transaction deletes and puts again",
        reason: "etcd accepts this if the delete has no end (`range_end` is one zero byte), and \
                 then assigns the new key to a later generation in its index: HashKV leaves the \
                 key out, a compaction at that revision loses it, and a read then crashes etcd",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "RangeStream with a sort target and no order",
        reason: "etcd sorts each chunk separately and continues after the last key in this order, \
                 so it loses or repeats keys; etcdd sends the same keys as for a Range",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            let sorted_by_chunk = |request: RangeRequest| {
                request.sort_order == 0 && request.sort_target != 0 && !request.count_only
            };
            if step.calls("KV.RangeStream")
                && sorted_by_chunk(step.request())
                && ours.error == theirs.error
            {
                ours.clone_from(theirs);
            }
        }),
    },
    KnownDifference {
        what: "snapshots of the database",
        reason: "the files of two servers with the same data differ",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            if step.calls("Maintenance.Snapshot") && ours.error.is_none() && theirs.error.is_none()
            {
                ours.clone_from(theirs);
            }
        }),
    },
    KnownDifference {
        what: "the hash of the whole database (`Hash`)",
        reason: "it depends on the storage engine, unlike `HashKV`",
        workaround: Workaround::Normalize(|_, ours, theirs| {
            clear(ours, "HashResponse", &["hash"]);
            clear(theirs, "HashResponse", &["hash"]);
        }),
    },
    KnownDifference {
        what: "invalid URLs in `MemberAdd`, if the caller may not add members",
        reason: "etcd checks the URLs first, and etcdd the permission, as for other requests",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            let is_denied = DENIED.iter().any(|text| has_error(ours, text));
            if step.calls("Cluster.MemberAdd") && is_denied && has_error(theirs, BAD_URLS) {
                ours.clone_from(theirs);
            }
        }),
    },
    KnownDifference {
        what: "an election whose keys the observer may not read",
        reason: "etcd ends the stream without an error; etcdd reports the reason",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            let is_denied = DENIED.iter().any(|text| has_error(ours, text));
            if matches!(step, Step::Next { .. }) && is_denied && *theirs == StepResult::default() {
                ours.clone_from(theirs);
            }
        }),
    },
    KnownDifference {
        what: "a transaction without keys, if the token is outdated",
        reason: "etcd rejects it after it has executed it; etcdd needs no permission for it",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            let has_keys = step.to_string().contains("key:");
            if step.calls("KV.Txn") && !has_keys && has_error(theirs, OLD_REVISION) {
                ours.clone_from(theirs);
            }
        }),
    },
    KnownDifference {
        what: "permission for a range that ends before it begins",
        reason: "such a range is empty; etcd's decision depends on the shape of its tree of \
                 permissions, and etcdd needs permission for the first key",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "a watcher whose user loses the permission",
        reason: "etcd keeps sending it events; etcdd ends it",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "a JWT from a later auth revision, in a call that is not a read",
        reason: "etcd rejects such a token only for reads; etcdd rejects it for every call",
        workaround: Workaround::Avoid,
    },
];

/// The differences between the proxy and the member behind it.
pub(crate) const PROXY_AND_MEMBER: [KnownDifference; 3] = [
    KnownDifference {
        what: "the headers of responses to watchers, and how events are grouped",
        reason: "watchers share the responses of one watcher of the member, and the proxy answers \
                 some requests with the newest revision that it has seen",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            if matches!(step, Step::Settle { .. } | Step::Watch { .. }) {
                for result in [ours, theirs] {
                    clear(result, "WatchResponse", &["header"]);
                    merge_events(result);
                }
            }
        }),
    },
    KnownDifference {
        what: "a progress request on a stream whose token or permission is no longer valid",
        reason: "the proxy reads the cluster's revision with that token, and ends the stream if \
                 it cannot, so that the client logs in again",
        workaround: Workaround::Normalize(|_, ours, theirs| {
            if is_closed_by_proxy(ours) {
                theirs.clone_from(ours);
            }
        }),
    },
    KnownDifference {
        what: "callers with certificates",
        reason: "the member sees only the certificate of the proxy, so these scripts go directly \
                 to the member",
        workaround: Workaround::Avoid,
    },
];

/// The differences between a cluster whose log is a journal in PostgreSQL, and a Raft cluster.
pub(crate) const JOURNAL_AND_RAFT: [KnownDifference; 2] = [
    KnownDifference {
        what: "`MemberAdd` and `MemberPromote`, if the caller may change members",
        reason: "a journal has no quorum that a new member would change: members register \
                 themselves, and both calls are not supported",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            let is_change = step.calls("Cluster.MemberAdd") || step.calls("Cluster.MemberPromote");
            let is_denied = DENIED.iter().any(|text| has_error(theirs, text));
            if is_change && !is_denied && has_error(ours, NOT_CAPABLE) {
                theirs.clone_from(ours);
            }
        }),
    },
    KnownDifference {
        what: "learners in the list of members",
        reason: "only the reference has added the learners of a script",
        workaround: Workaround::Normalize(|_, _, theirs| {
            let is_learner = |member: &Value| {
                let flag = member.as_message().and_then(|one| one.get_field_by_name("isLearner"));
                flag.is_some_and(|flag| flag.as_bool() == Some(true))
            };
            remove_members(theirs, is_learner);
        }),
    },
];

/// Additional differences of a journal cluster after its member has restarted.
pub(crate) const RESTARTED_JOURNAL_AND_RAFT: [KnownDifference; 2] = [
    KnownDifference {
        what: "a killed member in the list of members, without peer URLs",
        reason: "a member has a new ID at each start, and the former one stays until it expires",
        workaround: Workaround::Normalize(|_, ours, _| {
            let has_no_url = |member: &Value| {
                let urls = member.as_message().and_then(|one| one.get_field_by_name("peerURLs"));
                urls.is_some_and(|urls| urls.as_list().is_some_and(<[Value]>::is_empty))
            };
            remove_members(ours, has_no_url);
        }),
    },
    KnownDifference {
        what: "the remaining time of a lease, by one second",
        reason: "a new leader adds two election timeouts, which are longer on this route",
        workaround: Workaround::Normalize(|step, ours, _| {
            for message in ours.messages.iter_mut().filter(|_| step.calls("Lease.LeaseTimeToLive"))
            {
                let number = |name| message.get_field_by_name(name).and_then(|it| it.as_i64());
                if let (Some(left), Some(granted)) = (number("TTL"), number("grantedTTL"))
                    && left == granted + 1
                {
                    message.set_field_by_name("TTL", Value::I64(granted));
                }
            }
        }),
    },
];

/// Removes the matching members from the member lists in a result.
fn remove_members(result: &mut StepResult, is_removed: impl Fn(&Value) -> bool) {
    for message in &mut result.messages {
        if let Some(Value::List(members)) = message.get_field_by_name_mut("members") {
            members.retain(|member| !is_removed(member));
        }
    }
}

/// The differences between etcd 3.7 and 3.5.1. etcdd behaves like 3.7.
pub(crate) const ETCD_3_7_AND_3_5: [KnownDifference; 14] = [
    KnownDifference {
        what: "a watcher that starts at the compacted revision, if that revision is a deletion",
        reason: "3.5.1 removes the deletion during the compaction",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "HashKV during a compaction",
        reason: "in 3.5.1 the hash depends on the progress of the compaction, so scripts only use \
                 physical compactions, which wait for the end",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "a put in a nested transaction when the database has no space",
        reason: "3.5 only checks the puts of the outer transaction",
        workaround: Workaround::Skip(|step, ours| {
            has_error(ours, NO_SPACE) && step.to_string().contains("request_txn")
        }),
    },
    KnownDifference {
        what: "a watcher that starts at a negative revision",
        reason: "3.5 treats it like a watcher without a start revision",
        workaround: Workaround::Skip(|step, _| step.to_string().contains("start_revision:-")),
    },
    KnownDifference {
        what: "an alarm of an unknown type",
        reason: "3.5.1 crashes",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "kill -9",
        reason: "before 3.5.3, a killed member may apply entries twice after its restart, so 3.5.1 \
                 is stopped with SIGTERM instead",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "HashKV of the revision of a compaction",
        reason: "3.5.1 does not store this hash, and answers that the revision is compacted",
        workaround: Workaround::Normalize(|_, ours, theirs| {
            if hash_revision(ours).is_some() && has_error(theirs, COMPACTED) {
                ours.clone_from(theirs);
            }
        }),
    },
    KnownDifference {
        what: "leases with negative ids, after a restart",
        reason: "3.5 only loads leases with positive ids when it starts",
        workaround: Workaround::Avoid,
    },
    KnownDifference {
        what: "RangeStream",
        reason: "new in 3.7",
        workaround: Workaround::Skip(|step, _| step.calls("KV.RangeStream")),
    },
    KnownDifference {
        what: "a sort order or a sort target that does not exist",
        reason: "3.5.1 does not check them: it ignores some values and crashes on others",
        workaround: Workaround::Skip(|_, ours| has_error(ours, INVALID_SORT)),
    },
    KnownDifference {
        what: "which error is returned for a transaction with several errors",
        reason: "3.7 checks one operation after the other, and the lease of a put before its key; \
                 3.5 checks all puts before the ranges, and the key first",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            let is_operation_error = |result: &StepResult| {
                [COMPACTED, FUTURE, NO_KEY, NO_LEASE].iter().any(|text| has_error(result, text))
            };
            if step.calls("KV.Txn") && is_operation_error(ours) && is_operation_error(theirs) {
                theirs.clone_from(ours);
            }
        }),
    },
    KnownDifference {
        what: "the lease of a key in a range with `keys_only`",
        reason: "3.7 answers such a range from its index, which does not contain leases",
        workaround: Workaround::Normalize(|step, ours, theirs| {
            if step.to_string().contains("keys_only:true") {
                clear(ours, "KeyValue", &["lease"]);
                clear(theirs, "KeyValue", &["lease"]);
            }
        }),
    },
    KnownDifference {
        what: "the revision of a hash",
        reason: "this field was added in 3.6",
        workaround: Workaround::Normalize(|_, ours, _| {
            clear(ours, "HashKVResponse", &["hash_revision"])
        }),
    },
    KnownDifference {
        what: "the version, the quota, the downgrade and the alarms in a status",
        reason: "the versions differ, the fields for quota and downgrade were added in 3.6, and \
                 3.5 adds a space after an alarm",
        workaround: Workaround::Normalize(|_, ours, theirs| {
            let fields = ["version", "dbSizeQuota", "downgradeInfo", "errors"];
            clear(ours, "StatusResponse", &fields);
            clear(theirs, "StatusResponse", &fields);
        }),
    },
];

/// A watch history of more than this many bytes counts as long. Both servers must split shorter
/// histories into the same responses.
const HISTORY_LEN_MIN: usize = 1 << 20;

/// The errors for callers without permission.
const DENIED: [&str; 5] = [
    "etcdserver: invalid auth token",
    "etcdserver: permission denied",
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
    OLD_REVISION,
];

const BAD_URLS: &str = "etcdserver: given member URLs are invalid";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
const INVALID_SORT: &str = "etcdserver: invalid sort option";
const NOT_CAPABLE: &str = "etcdserver: not capable";
const NO_KEY: &str = "etcdserver: key not found";
const NO_LEASE: &str = "etcdserver: requested lease not found";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const OLD_REVISION: &str = "etcdserver: revision of auth store is old";

impl KnownDifference {
    /// Returns whether the reference skips this step.
    pub(crate) fn skips(&self, step: &Step, ours: &StepResult) -> bool {
        matches!(self.workaround, Workaround::Skip(skip) if skip(step, ours))
    }

    /// Removes this difference from two results.
    pub(crate) fn normalize(&self, step: &Step, ours: &mut StepResult, theirs: &mut StepResult) {
        if let Workaround::Normalize(normalize) = self.workaround {
            normalize(step, ours, theirs);
        }
    }
}

fn hash_revision(result: &StepResult) -> Option<i64> {
    result.messages.first()?.get_field_by_name("hash_revision")?.as_i64()
}

/// Merges consecutive responses to the same watcher. Responses that split one revision into
/// fragments are not merged.
fn merge_events(result: &mut StepResult) {
    let mut joined: Vec<WatchResponse> = Vec::new();
    for message in &result.messages {
        let Ok(mut response) = message.transcode_to::<WatchResponse>() else { return };
        match joined.last_mut() {
            Some(last) if last.watch_id == response.watch_id && follows(last, &response) => {
                last.fragment = response.fragment;
                last.events.append(&mut response.events);
            }
            _ => joined.push(response),
        }
    }
    let kind = watch_method().output();
    result.messages = joined
        .iter()
        .map(|response| decode_dynamic(kind.clone(), &response.encode_to_vec()))
        .collect();
}

/// Returns whether `next` starts with a different revision than `last` ends with.
fn follows(last: &WatchResponse, next: &WatchResponse) -> bool {
    let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
    match (last.events.last(), next.events.first()) {
        (Some(last), Some(next)) => revision(last) != revision(next),
        _ => false,
    }
}

fn has_error(result: &StepResult, text: &str) -> bool {
    result.error.as_ref().is_some_and(|error| error.message == text)
}

/// Returns whether the proxy has closed this watch stream, because the cluster denies its caller.
pub(crate) fn is_closed_by_proxy(result: &StepResult) -> bool {
    DENIED.iter().any(|text| has_error(result, &format!("a call to the cluster failed: {text}")))
}

/// Clears these fields in all messages of a type, at any nesting depth.
fn clear(result: &mut StepResult, kind: &str, fields: &[&str]) {
    result.messages.iter_mut().for_each(|message| clear_in(message, kind, fields));
}

fn clear_in(message: &mut DynamicMessage, kind: &str, fields: &[&str]) {
    if message.descriptor().name() == kind {
        fields.iter().for_each(|field| message.clear_field_by_name(field));
    }
    for (_, value) in message.fields_mut() {
        match value {
            Value::Message(inner) => clear_in(inner, kind, fields),
            Value::List(list) => {
                let inner = list.iter_mut().filter_map(Value::as_message_mut);
                inner.for_each(|inner| clear_in(inner, kind, fields));
            }
            _ => {}
        }
    }
}
