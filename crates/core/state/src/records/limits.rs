//! Multi-tenancy limits: prefix quotas with their current usage, and per-user rate limits.
//!
//! The usage of a prefix is counted once, when its quota is created: see the `counting` module.
//! From then on, every change to a key under the prefix writes the new usage in the same batch. A
//! key counts towards every quota whose prefix it has.
//!
//! A write is refused if it raises a prefix's key count or byte count, and that count ends up above
//! its limit. A transaction is judged by its net effect. Rate limits are only stored here: each
//! member enforces them for its own clients.

mod counting;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::successors;
use core::ops::{Bound, ControlFlow};

use backend::{Direction, Fault, Projection, View};
use bytes::Bytes;
use mvcc::{Group, Interval, Overlay, Reader, Usage, Walk};
use prost::Message;
use proto::etcdserverpb::PutRequest;
use proto::limits::{LIMITS_MAX, LimitChange, LimitList, PrefixQuota, UserLimit};
use proto::prefix_end;

use crate::refusal::Refusal;
use crate::tables::{CLUSTER, QUOTA, USER_LIMIT, damaged, for_each_record};

/// The number of records that a usage scan reads ahead. The scan reads all records anyway, so this
/// only bounds its memory.
const SCAN_READ_AHEAD: usize = 256;

/// The prefix quotas and the per-user rate limits.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// The quotas, sorted by prefix. They are in an `Arc`, so that a write batch that changes keys
    /// has to copy only `used`.
    rules: Arc<Vec<QuotaRule>>,
    /// The usage for each of `rules`.
    used: Vec<QuotaUsage>,
    users: Arc<BTreeMap<String, UserLimit>>,
}

/// A put or delete to check against the quotas.
pub(crate) enum KeyChange<'a> {
    Put(&'a PutRequest),
    Delete(Interval),
}

/// A quota without its usage.
#[derive(Clone, Debug)]
struct QuotaRule {
    prefix: Bytes,
    bytes_max: Option<u64>,
    keys_max: Option<u64>,
    /// The index of the closest enclosing rule: the one whose prefix is the longest proper prefix
    /// of `prefix`.
    parent: Option<usize>,
}

/// A number of live keys, and the total length of these keys and their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuotaUsage {
    keys: u64,
    bytes: u64,
}

impl Limits {
    /// Lists all limits, including the usage of each quota.
    #[must_use]
    pub fn list(&self) -> LimitList {
        let mut list = LimitList::default();
        list.quotas = self.quotas();
        list.users = self.users.values().cloned().collect();
        list
    }

    /// Returns whether there are no quotas and no rate limits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_quotas() && !self.has_user_limits()
    }

    /// Returns whether any prefix has a quota.
    #[must_use]
    pub fn has_quotas(&self) -> bool {
        !self.used.is_empty()
    }

    /// Returns whether any user has a rate limit.
    #[must_use]
    pub fn has_user_limits(&self) -> bool {
        !self.users.is_empty()
    }

    /// Returns the limits of a user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&UserLimit> {
        self.users.get(name)
    }

    /// Returns the current usage of an interval, if it exactly matches a prefix that has a quota.
    #[must_use]
    pub fn usage(&self, interval: &Interval) -> Option<Usage> {
        // The empty prefix covers all keys. A request expresses that as a range from `\0`, because
        // its key cannot be empty.
        let is_all = *interval == Interval::all().from(Bytes::from_static(&[0]));
        let prefix = if is_all { Bytes::new() } else { interval.start().clone() };
        let QuotaUsage { keys, bytes } = self.used[self.find(&prefix).ok()?];
        let usage = Usage { keys, bytes, estimated: false };
        (is_all || *interval == prefix_interval(&prefix)).then_some(usage)
    }

    /// If there are any limits, returns a message that tells the operator why the cluster cannot be
    /// migrated back to etcd.
    #[must_use]
    pub fn obstacle(&self) -> Option<&'static str> {
        (!self.is_empty()).then_some(
            "the cluster has quotas or limits of users, and etcd does not enforce them: remove \
             them with `etcdctl quota delete` and `etcdctl limit delete`",
        )
    }

    pub(crate) fn open(view: &dyn View) -> Result<Self, Fault> {
        let mut quotas = Vec::new();
        let mut users = BTreeMap::new();
        let malformed = |_: prost::DecodeError| damaged(CLUSTER, "a limit is malformed");
        for_each_record(view, CLUSTER, &mut |key, value| {
            if key.starts_with(QUOTA) {
                quotas.push(PrefixQuota::decode(value).map_err(malformed)?);
            } else if key.starts_with(USER_LIMIT) {
                let limit = UserLimit::decode(value).map_err(malformed)?;
                users.insert(limit.user.clone(), limit);
            }
            Ok(())
        })?;
        let mut limits = Self { users: Arc::new(users), ..Self::default() };
        limits.set_quotas(quotas);
        Ok(limits)
    }

    /// Applies a change to the limits, and adds it to the write batch.
    pub(crate) fn change(
        &mut self,
        change: LimitChange,
        batch: &mut Group,
    ) -> Result<Result<(), Refusal>, Fault> {
        if !change.is_valid() {
            return Ok(Err(Refusal::LimitOutOfBounds));
        }
        Ok(match change {
            LimitChange::SetQuota(quota) => self.set_quota(quota, batch)?,
            LimitChange::DeleteQuota(prefix) => self.delete_quota(&prefix, batch.tables_mut()),
            LimitChange::SetUserLimit(limit) => self.set_user(limit, batch.tables_mut()),
            LimitChange::DeleteUserLimit(user) => self.delete_user(&user, batch.tables_mut()),
            _ => Err(Refusal::LimitOutOfBounds),
        })
    }

    /// Returns whether the key counts towards any quota.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.has_quotas() && covering_rules(&self.rules, key).next().is_some()
    }

    /// Updates the usage of every quota that covers `key`, and adds the new usage to the batch.
    pub(crate) fn update_usage(
        &mut self,
        key: &[u8],
        before: QuotaUsage,
        after: QuotaUsage,
        tables: &mut Overlay,
    ) {
        for index in covering_rules(&self.rules, key) {
            self.used[index] = self.used[index].plus(after).minus(before);
            store_quota(&self.rules[index].with_usage(self.used[index]), tables);
        }
    }

    /// Returns the quota that these changes would exceed, with the usage that it would reach. If
    /// they exceed several nested quotas, returns the one with the longest prefix.
    pub(crate) fn exceeded_by(
        &self,
        reader: &Reader<'_>,
        changes: &[KeyChange<'_>],
    ) -> Result<Option<PrefixQuota>, Fault> {
        let NetEffect { puts, deletes } = self.net_effect(reader, changes)?;
        let deletes = merge_intervals(deletes);
        let mut new_usage = BTreeMap::new();
        for (key, (before, after)) in &puts {
            for index in covering_rules(&self.rules, key) {
                let usage = new_usage.entry(index).or_insert(self.used[index]);
                *usage = usage.plus(*after).minus(*before);
            }
        }
        for (index, mut after) in new_usage.into_iter().rev() {
            let rule = &self.rules[index];
            let before = self.used[index];
            // Deletes can only lower the usage, so scan their keys only while the usage is over the
            // limit.
            for keys in &deletes {
                let start = keys.start().max(&rule.prefix);
                if rule.allows(before, after) || !keys.contains(start) {
                    continue;
                }
                scan(reader, &keys.from(start.clone()), &mut |key, used| {
                    if !key.starts_with(&rule.prefix) || rule.allows(before, after) {
                        return ControlFlow::Break(());
                    }
                    if !puts.contains_key(key) {
                        after = after.minus(used);
                    }
                    ControlFlow::Continue(())
                })?;
            }
            if !rule.allows(before, after) {
                return Ok(Some(rule.with_usage(after)));
            }
        }
        Ok(None)
    }

    /// For each key that is put, computes its usage before and after the command. Also collects the
    /// deleted ranges. Changes nothing.
    fn net_effect<'a>(
        &self,
        reader: &Reader<'_>,
        changes: &'a [KeyChange<'_>],
    ) -> Result<NetEffect<'a>, Fault> {
        let mut effect = NetEffect::default();
        for change in changes {
            match change {
                KeyChange::Put(put) if self.covers(&put.key) => {
                    let key = &put.key[..];
                    let (before, current) = match effect.puts.get(key) {
                        Some(earlier) => *earlier,
                        None => {
                            let stored = QuotaUsage::stored(reader, key)?;
                            let is_deleted = effect.deletes.iter().any(|keys| keys.contains(key));
                            (stored, if is_deleted { QuotaUsage::default() } else { stored })
                        }
                    };
                    let after = match (put.ignore_value, current.keys) {
                        (false, _) => QuotaUsage::of(key, &put.value),
                        (true, 0) => QuotaUsage::of(key, &[]),
                        (true, _) => current,
                    };
                    effect.puts.insert(key, (before, after));
                }
                KeyChange::Put(_) => {}
                KeyChange::Delete(keys) => {
                    let deleted = effect.puts.iter_mut().filter(|(key, _)| keys.contains(key));
                    deleted.for_each(|(_, (_, after))| *after = QuotaUsage::default());
                    effect.deletes.push(keys);
                }
            }
        }
        Ok(effect)
    }

    fn set_quota(
        &mut self,
        mut quota: PrefixQuota,
        batch: &mut Group,
    ) -> Result<Result<(), Refusal>, Fault> {
        let mut quotas = self.quotas();
        let (index, used) = match self.find(&quota.prefix) {
            Ok(index) => {
                quotas.remove(index);
                (index, self.used[index])
            }
            Err(_) if quotas.len() >= LIMITS_MAX => return Ok(Err(Refusal::LimitOutOfBounds)),
            Err(index) => (index, Self::count_usage(&batch.reader(), &quota)?),
        };
        quota.keys = used.keys;
        quota.bytes = used.bytes;
        quota.counted_at = 0;
        store_quota(&quota, batch.tables_mut());
        quotas.insert(index, quota);
        self.set_quotas(quotas);
        Ok(Ok(()))
    }

    fn delete_quota(&mut self, prefix: &[u8], tables: &mut Overlay) -> Result<(), Refusal> {
        let index = self.find(prefix).map_err(|_| Refusal::LimitNotFound)?;
        let mut quotas = self.quotas();
        quotas.remove(index);
        self.set_quotas(quotas);
        tables.delete(CLUSTER, [QUOTA, prefix].concat());
        Ok(())
    }

    fn set_user(&mut self, limit: UserLimit, tables: &mut Overlay) -> Result<(), Refusal> {
        if self.users.len() >= LIMITS_MAX && !self.users.contains_key(&limit.user) {
            return Err(Refusal::LimitOutOfBounds);
        }
        tables.put(CLUSTER, [USER_LIMIT, limit.user.as_bytes()].concat(), limit.encode_to_vec());
        Arc::make_mut(&mut self.users).insert(limit.user.clone(), limit);
        Ok(())
    }

    fn delete_user(&mut self, user: &str, tables: &mut Overlay) -> Result<(), Refusal> {
        Arc::make_mut(&mut self.users).remove(user).ok_or(Refusal::LimitNotFound)?;
        tables.delete(CLUSTER, [USER_LIMIT, user.as_bytes()].concat());
        Ok(())
    }

    fn find(&self, prefix: &[u8]) -> Result<usize, usize> {
        self.rules.binary_search_by(|rule| rule.prefix[..].cmp(prefix))
    }

    fn quotas(&self) -> Vec<PrefixQuota> {
        assert_eq!(self.rules.len(), self.used.len(), "each quota must have a usage");
        self.rules.iter().zip(&self.used).map(|(rule, used)| rule.with_usage(*used)).collect()
    }

    /// Replaces the in-memory quotas with `quotas`, which must be sorted by prefix.
    fn set_quotas(&mut self, quotas: Vec<PrefixQuota>) {
        let mut rules = Vec::with_capacity(quotas.len());
        self.used.clear();
        for PrefixQuota { prefix, bytes_max, keys_max, bytes, keys, .. } in quotas {
            let parent = covering_rules(&rules, &prefix).next();
            rules.push(QuotaRule { prefix, bytes_max, keys_max, parent });
            self.used.push(QuotaUsage { keys, bytes });
        }
        self.rules = Arc::new(rules);
    }
}

/// The combined effect of a command's changes.
#[derive(Default)]
struct NetEffect<'a> {
    /// For each key that is put under a quota, its usage before and after the command.
    puts: BTreeMap<&'a [u8], (QuotaUsage, QuotaUsage)>,
    deletes: Vec<&'a Interval>,
}

impl QuotaRule {
    /// Returns whether a command may change the usage from `before` to `after`. A count that is
    /// already over its limit may stay the same or fall.
    fn allows(&self, before: QuotaUsage, after: QuotaUsage) -> bool {
        let fits = |max: Option<u64>, from: u64, to: u64| max.is_none_or(|max| to <= max.max(from));
        fits(self.bytes_max, before.bytes, after.bytes)
            && fits(self.keys_max, before.keys, after.keys)
    }

    fn with_usage(&self, used: QuotaUsage) -> PrefixQuota {
        let mut quota = PrefixQuota::new(self.prefix.clone(), self.bytes_max, self.keys_max);
        quota.keys = used.keys;
        quota.bytes = used.bytes;
        quota
    }
}

impl QuotaUsage {
    /// Returns the usage of one key.
    pub(crate) fn of(key: &[u8], value: &[u8]) -> Self {
        Self { keys: 1, bytes: (key.len() + value.len()) as u64 }
    }

    /// Returns the usage of a key at the newest revision, which is zero if the key does not exist.
    pub(crate) fn stored(reader: &Reader<'_>, key: &[u8]) -> Result<Self, Fault> {
        let record = reader.get(key, reader.newest())?;
        Ok(record.map(|record| Self::of(key, &record.value())).unwrap_or_default())
    }

    fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }

    /// Subtracts with saturation. A corrupt value can make the counts wrong, and the member must
    /// then keep running until it is repaired.
    fn minus(self, other: Self) -> Self {
        let keys = self.keys;
        let bytes = self.bytes;
        Self { keys: keys.saturating_sub(other.keys), bytes: bytes.saturating_sub(other.bytes) }
    }
}

/// Returns the indexes of the rules that cover a key, from the longest prefix to the shortest.
fn covering_rules(rules: &[QuotaRule], key: &[u8]) -> impl Iterator<Item = usize> {
    // Every rule that covers the key is either the last rule that sorts at or before the key, or
    // one of that rule's ancestors.
    let last = rules.partition_point(|rule| rule.prefix[..] <= *key).checked_sub(1);
    successors(last, move |index| rules[*index].parent)
        .filter(move |index| key.starts_with(&rules[*index].prefix))
}

/// Merges intervals into disjoint ones that cover the same keys.
fn merge_intervals(mut intervals: Vec<&Interval>) -> Vec<Interval> {
    intervals.retain(|keys| keys.contains(keys.start()));
    intervals.sort_by(|left, right| left.start().cmp(right.start()));
    let mut disjoint: Vec<Interval> = Vec::new();
    for keys in intervals {
        let Some(last) = disjoint.last_mut().filter(|last| last.contains(keys.start())) else {
            disjoint.push(keys.clone());
            continue;
        };
        let covers_end = match last.bounds().1 {
            Bound::Excluded(end) | Bound::Included(end) => keys.contains(end),
            Bound::Unbounded => false,
        };
        if covers_end {
            *last = keys.from(last.start().clone());
        }
    }
    disjoint
}

fn prefix_interval(prefix: &Bytes) -> Interval {
    Interval::new(prefix.clone(), prefix_end(prefix))
}

fn store_quota(quota: &PrefixQuota, tables: &mut Overlay) {
    tables.put(CLUSTER, [QUOTA, &quota.prefix[..]].concat(), quota.encode_to_vec());
}

/// Passes the live keys of an interval to the visitor, each with its usage.
fn scan(
    reader: &Reader<'_>,
    keys: &Interval,
    visit: &mut dyn FnMut(&[u8], QuotaUsage) -> ControlFlow<()>,
) -> Result<(), Fault> {
    let walk = Walk {
        order: Direction::Ascending,
        projection: Projection::Records,
        ahead: SCAN_READ_AHEAD,
    };
    reader.scan(keys, reader.newest(), walk, &mut |scanned| {
        visit(scanned.key(), QuotaUsage::of(scanned.key(), scanned.value()))
    })
}
