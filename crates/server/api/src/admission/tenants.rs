//! Enforces per-user rate limits and watcher limits on this member, and counts the rejections for
//! the metrics.
//!
//! The state machine enforces prefix quotas (limits on the storage under a key prefix). This module
//! only counts and reports the writes that they reject.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metrics::Page;
use parking_lot::Mutex;
use proto::limits::{LimitList, PrefixQuota};
use tokio::time::Instant;
use tonic::Status;

/// The burst allowance: a user that has been idle can make one second's worth of calls at once.
const BURST: Duration = Duration::from_secs(1);

/// This member's usage and rejection counters. [`retain`](Self::retain) drops the counters of
/// deleted limits.
#[derive(Default)]
pub(crate) struct TenantLimiter {
    users: Mutex<HashMap<String, UserCounts>>,
    /// The number of watchers of each user that has any. Users without a limit are counted too, so
    /// that a new limit covers their existing watchers.
    watchers: Arc<WatchersByUser>,
    /// The number of rejected writes for each prefix quota.
    rejected_writes: Mutex<BTreeMap<Bytes, u64>>,
}

/// Counts one watcher against a user's limit until it is dropped. The default value belongs to no
/// user.
#[derive(Debug, Default)]
pub(crate) struct WatcherSlot(Option<(Arc<WatchersByUser>, String)>);

type WatchersByUser = Mutex<HashMap<String, u64>>;

#[derive(Default)]
struct UserCounts {
    /// The theoretical arrival time of the generic cell rate algorithm (GCRA): when the admitted
    /// calls would have finished if they had arrived evenly at the allowed rate.
    busy_until: Option<Instant>,
    rejected_requests: u64,
    rejected_watchers: u64,
}

impl TenantLimiter {
    /// Admits a call, unless the user would exceed `per_second` calls per second.
    pub(crate) fn check_rate(
        &self,
        user: &str,
        per_second: u64,
        now: Instant,
    ) -> Result<(), Status> {
        let cost = BURST.checked_div(u32::try_from(per_second).unwrap_or(u32::MAX));
        let is_admitted = self.with_counts(user, |counts| {
            let from = counts.busy_until.map_or(now, |until| until.max(now));
            let until = cost.map(|cost| from + cost).filter(|until| *until <= now + BURST);
            counts.busy_until = until.or(counts.busy_until);
            counts.rejected_requests += u64::from(until.is_none());
            until.is_some()
        });
        if is_admitted { Ok(()) } else { Err(over_limit(user, per_second, "requests per second")) }
    }

    /// Counts a new watcher, unless the user already has `max` watchers.
    pub(crate) fn add_watcher(&self, user: &str, max: Option<u64>) -> Result<WatcherSlot, Status> {
        let mut watchers = self.watchers.lock();
        let count = watchers.get(user).copied().unwrap_or(0);
        if let Some(max) = max.filter(|max| count >= *max) {
            drop(watchers);
            self.with_counts(user, |counts| counts.rejected_watchers += 1);
            return Err(over_limit(user, max, "watchers"));
        }
        watchers.insert(user.to_owned(), count + 1);
        Ok(WatcherSlot(Some((Arc::clone(&self.watchers), user.to_owned()))))
    }

    /// Drops the counters of all limits that are not in `limits`.
    pub(crate) fn retain(&self, limits: &LimitList) {
        let LimitList { quotas, users, .. } = limits;
        self.users
            .lock()
            .retain(|name, _| users.binary_search_by(|entry| entry.user.cmp(name)).is_ok());
        let exists =
            |prefix: &Bytes| quotas.binary_search_by(|entry| entry.prefix.cmp(prefix)).is_ok();
        self.rejected_writes.lock().retain(|prefix, _| exists(prefix));
    }

    /// Adds the usage and the rejection count of each limit to the metrics.
    pub(crate) fn add_metrics(&self, limits: &LimitList, page: &mut Page) {
        self.retain(limits);
        for quota in &limits.quotas {
            let prefix = quota.prefix.escape_ascii().to_string();
            let labels = [("prefix", &*prefix)];
            let rejections = self.rejected_writes.lock().get(&quota.prefix).copied().unwrap_or(0);
            for (name, value) in [
                ("etcdd_quota_limit_bytes", quota.bytes_max),
                ("etcdd_quota_limit_keys", quota.keys_max),
                ("etcdd_quota_refusals_total", Some(rejections)),
                ("etcdd_quota_used_bytes", Some(quota.bytes)),
                ("etcdd_quota_used_keys", Some(quota.keys)),
            ] {
                if let Some(value) = value {
                    page.add(name, &labels, value);
                }
            }
        }
        for user in limits.users.iter().map(|limit| limit.user.as_str()) {
            let rejections = self.with_counts(user, |counts| {
                [("requests", counts.rejected_requests), ("watchers", counts.rejected_watchers)]
            });
            for (limit, count) in rejections {
                page.add("etcdd_user_refusals_total", &[("limit", limit), ("user", user)], count);
            }
            let watchers = self.watchers.lock().get(user).copied().unwrap_or(0);
            page.add("etcdd_user_watchers", &[("user", user)], watchers);
        }
    }

    /// Adds only the total rejection counts to the metrics, without prefix or user labels.
    pub(crate) fn add_total_metrics(&self, limits: &LimitList, page: &mut Page) {
        self.retain(limits);
        page.add(
            "etcdd_quota_refusals_total",
            &[],
            self.rejected_writes.lock().values().sum::<u64>(),
        );
        let per_user = limits.users.iter().map(|limit| {
            self.with_counts(&limit.user, |entry| entry.rejected_requests + entry.rejected_watchers)
        });
        page.add("etcdd_user_refusals_total", &[], per_user.sum::<u64>());
    }

    /// Counts a write that would exceed this quota, and returns the error for the client.
    #[cold]
    pub(crate) fn reject_write(&self, quota: &PrefixQuota) -> Status {
        *self.rejected_writes.lock().entry(quota.prefix.clone()).or_default() += 1;
        let usages =
            [(quota.bytes, quota.bytes_max, "bytes"), (quota.keys, quota.keys_max, "keys")];
        let excesses = usages.into_iter().filter_map(|(used, max, unit)| {
            max.filter(|max| used > *max).map(|max| format!("{used} of {max} {unit}"))
        });
        Status::resource_exhausted(format!(
            "etcdserver: quota of prefix \"{}\" exceeded: it would have {}",
            quota.prefix.escape_ascii(),
            excesses.collect::<Vec<_>>().join(" and ")
        ))
    }

    fn with_counts<T>(&self, user: &str, change: impl FnOnce(&mut UserCounts) -> T) -> T {
        let mut users = self.users.lock();
        match users.get_mut(user) {
            Some(counts) => change(counts),
            None => change(users.entry(user.to_owned()).or_default()),
        }
    }
}

impl Drop for WatcherSlot {
    fn drop(&mut self) {
        let Some((watchers, user)) = &self.0 else { return };
        let mut watchers = watchers.lock();
        match watchers.get_mut(user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = watchers.remove(user),
        }
    }
}

fn over_limit(user: &str, max: u64, unit: &str) -> Status {
    Status::resource_exhausted(format!("etcdserver: user {user:?} is at its limit of {max} {unit}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_a_burst_and_then_its_rate() {
        let tenants = TenantLimiter::default();
        let start = Instant::now();
        let admitted = |user, per_second, ms| {
            let now = start + Duration::from_millis(ms);
            (0..100).filter(|_| tenants.check_rate(user, per_second, now).is_ok()).count()
        };
        assert_eq!(admitted("ann", 10, 0), 10);
        assert_eq!(admitted("bob", 10, 0), 10);
        assert_eq!(admitted("ann", 10, 350), 3);
        assert_eq!(admitted("ann", 10, 60_000), 10);
        assert_eq!(admitted("eve", 0, 0), 0);
        assert_eq!(admitted("max", u64::MAX, 0), 100);
    }

    #[test]
    fn a_watcher_counts_until_it_is_dropped() {
        let tenants = TenantLimiter::default();
        let early = tenants.add_watcher("ann", None).unwrap();
        let second = tenants.add_watcher("ann", Some(2)).unwrap();
        let refused = tenants.add_watcher("ann", Some(2)).unwrap_err();
        assert_eq!(refused.message(), "etcdserver: user \"ann\" is at its limit of 2 watchers");
        drop(early);
        drop((second, tenants.add_watcher("ann", Some(2)).unwrap()));
        assert!(tenants.watchers.lock().is_empty());
    }
}
