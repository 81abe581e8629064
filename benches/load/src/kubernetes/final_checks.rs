//! The consistency checks at the end of the Kubernetes workload: all watchers have received all
//! acknowledged writes, the store contains these writes, and all members have the same data.

use std::time::{Duration, Instant};

use prost::Message;
use proto::etcdserverpb::{HashKvRequest, HashKvResponse, RangeRequest, RangeResponse};

use super::clients::SystemClients;
use super::requests::RequestPurpose;
use crate::request::RANGE;
use crate::watch::prefix_end;
use crate::wire::{BenchError, framed};

const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";

/// The prefix of all Kubernetes objects. The compaction key is outside it.
const REGISTRY_PREFIX: &str = "/registry/";

/// Keys with these prefixes are deleted when their lease expires.
const EXPIRING_PREFIXES: [&[u8]; 2] = [b"/registry/events/", b"/registry/masterleases/"];

/// How long to wait for the last watch events, and for each response.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How often a condition is checked while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl SystemClients {
    /// Waits for in-flight updates and the last watch events, and then runs all checks.
    pub(super) fn run_final_checks(&mut self) -> Result<(), BenchError> {
        let deadline = Instant::now() + TIMEOUT;
        while self.has_updates_in_flight() && Instant::now() < deadline {
            self.poll(Instant::now() + POLL_INTERVAL)?;
        }
        let Some(newest) = self.read_keys()? else { return Ok(()) };
        let revision = newest.header.as_ref().map_or(0, |header| header.revision);
        while !self.watches.is_complete(revision) && Instant::now() < deadline {
            self.poll(Instant::now() + POLL_INTERVAL)?;
        }
        if !self.watches.is_complete(revision) {
            self.watches.report_missing(revision, &mut self.measured.findings);
        }
        self.compare_keys(&newest);
        self.compare_hashes(revision)
    }

    /// Reads the keys and revisions of all objects, without their values. Reports a violation and
    /// returns `None` if that fails.
    fn read_keys(&mut self) -> Result<Option<RangeResponse>, BenchError> {
        let request = RangeRequest {
            key: REGISTRY_PREFIX.into(),
            range_end: prefix_end(REGISTRY_PREFIX).into(),
            keys_only: true,
            ..RangeRequest::default()
        };
        Ok(match self.call_member(0, RANGE, &framed(&request))? {
            Ok(response) => Some(response),
            Err(reason) => {
                let text = format!("cannot read the objects at the end: {reason}");
                self.measured.findings.add_violation(|| text);
                None
            }
        })
    }

    /// Checks that the store contains exactly the keys that exist according to the watch events.
    fn compare_keys(&mut self, newest: &RangeResponse) {
        let keys = &self.watches.histories.keys;
        let findings = &mut self.measured.findings;
        let mut found = 0;
        for kv in &newest.kvs {
            let known = keys.get(&kv.key).copied();
            found += usize::from(known.is_some());
            // The key may have expired after it was read.
            let has_expired = known.is_none()
                && EXPIRING_PREFIXES.iter().any(|prefix| kv.key.starts_with(prefix));
            if known != Some(kv.mod_revision) && !has_expired {
                findings.add_violation(|| {
                    let key = &kv.key;
                    let revision = kv.mod_revision;
                    format!("{key:?} has revision {revision}, but {known:?} according to events")
                });
            }
        }
        let by_events =
            keys.keys().filter(|key| key.starts_with(REGISTRY_PREFIX.as_bytes())).count();
        if by_events > found {
            let missing = by_events - found;
            findings
                .add_violation(|| format!("{missing} objects are missing without a delete event"));
        }
    }

    /// Checks that all members return the same `HashKV` result for `revision`.
    fn compare_hashes(&mut self, revision: i64) -> Result<(), BenchError> {
        let mut hashes = Vec::new();
        let deadline = Instant::now() + TIMEOUT;
        for member in 0..self.members() {
            let request = framed(&HashKvRequest { revision });
            // A member rejects a revision that it has not applied yet.
            let response = loop {
                let response = self.call_member::<HashKvResponse>(member, HASH_KV, &request)?;
                if response.is_ok() || Instant::now() > deadline {
                    break response;
                }
            };
            hashes.push(response.map(|response| (response.hash, response.compact_revision)));
        }
        if hashes.iter().any(|hash| hash.is_err() || *hash != hashes[0]) {
            self.measured.findings.add_violation(|| {
                format!(
                    "members have different data at revision {revision}; hashes and compacted \
                     revisions: {hashes:?}"
                )
            });
        }
        Ok(())
    }

    /// Sends a request to a member, and waits for the response.
    fn call_member<M: Message + Default>(
        &mut self,
        member: usize,
        path: &'static str,
        request: &[u8],
    ) -> Result<Result<M, String>, BenchError> {
        self.direct_response = None;
        self.outbox.push_to_member(member, path, request.to_vec(), RequestPurpose::Direct);
        let deadline = Instant::now() + TIMEOUT;
        while self.direct_response.is_none() && Instant::now() < deadline {
            self.poll(Instant::now() + POLL_INTERVAL)?;
        }
        let late = || Err(format!("no response within {TIMEOUT:?}"));
        let decode = |bytes: Vec<u8>| M::decode(&bytes[..]).map_err(|error| error.to_string());
        Ok(self.direct_response.take().map_or_else(late, |response| response.and_then(decode)))
    }
}
