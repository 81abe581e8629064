//! Sends kube-apiserver's requests in the forms that kine accepts, and validates the responses
//! against the known revision of each key.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use fastrand::Rng;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, TxnResponse};
use proto::mvccpb::KeyValue;

use crate::message::{key, key_number};
use crate::request::{PAGE_LEN, PREFIX, VALUE_BYTES, range_from, write_if_unchanged};
use crate::tonic_client::{Destination, LoadClient, Stub, block_on, random_value};
use crate::wire::BenchError;

/// The prefix for newly created keys. It is outside the range of the preloaded keys.
pub(super) const NEW_PREFIX: &str = "new/";

/// A prime that does not divide any key count in use, so stepping by it visits each key once.
const STRIDE: usize = 7_919;

/// The last known revision of each key. A key that is being updated must not be used by another
/// request at the same time.
#[derive(Debug)]
pub(super) struct KeyRevisions {
    revisions: Vec<AtomicI64>,
    /// The store revision at which the keys were first listed.
    list_revision: i64,
}

impl KeyRevisions {
    /// Lists and validates all keys of a filled store.
    pub(super) fn read(destination: &Destination, keys: usize) -> Result<Self, BenchError> {
        let all = block_on(async {
            destination.connect(0).await?.range(range_from(0, 0, 0)).await.map_err(BenchError)
        })?;
        let is_intact = |(number, record): (usize, &KeyValue)| is_expected_record(record, number);
        if all.kvs.len() != keys || !all.kvs.iter().enumerate().all(is_intact) {
            let found = all.kvs.len();
            return Err(BenchError(format!(
                "the store's {found} keys are not the {keys} written ones"
            )));
        }
        let revisions = all.kvs.iter().map(|record| AtomicI64::new(record.mod_revision)).collect();
        Ok(Self { revisions, list_revision: all.header.map_or(0, |header| header.revision) })
    }

    /// Returns the key number for the n-th request of an open-loop workload. A key is reused only
    /// after all other keys.
    pub(super) fn key_for_request(&self, request: usize) -> usize {
        request * STRIDE % self.revisions.len()
    }

    pub(super) async fn get(&self, stub: &mut Stub, number: usize) -> Result<(), String> {
        let request = RangeRequest { key: key(PREFIX, number).into(), ..RangeRequest::default() };
        let response = stub.range(request).await?;
        match response.kvs.as_slice() {
            [record] if self.is_current(record, number) => Ok(()),
            _ => Err("a get has not returned the last write".to_owned()),
        }
    }

    pub(super) async fn update(
        &self,
        stub: &mut Stub,
        number: usize,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let key = Bytes::from(key(PREFIX, number));
        let value = random_value(VALUE_BYTES, rng);
        let txn = write_if_unchanged(&key, self.revision(number), Some(value), 0);
        self.check_update(number, &stub.txn(txn).await?)
    }

    /// Reads a page at the revision of the initial list, like a Kubernetes list with a continue
    /// token.
    async fn page(&self, stub: &mut Stub, from: usize) -> Result<(), String> {
        let page =
            stub.range(range_from(from, PAGE_LEN, self.list_revision.unsigned_abs())).await?;
        if self.is_expected_page(&page, from) { Ok(()) } else { Err("a page is wrong".to_owned()) }
    }

    fn is_expected_page(&self, page: &RangeResponse, from: usize) -> bool {
        let remaining = self.revisions.len() - from;
        page.kvs.len() == remaining.min(PAGE_LEN)
            && usize::try_from(page.count) == Ok(remaining)
            && page.more == (remaining > PAGE_LEN)
            && page.kvs.iter().zip(from..).all(|(record, number)| self.is_current(record, number))
    }

    fn check_update(&self, number: usize, response: &TxnResponse) -> Result<(), String> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.succeeded && revision > self.revision(number) {
            self.revisions[number].store(revision, Ordering::Relaxed);
            return Ok(());
        }
        // An earlier update may have been applied even though it returned an error.
        if let Some(Response::ResponseRange(read)) =
            response.responses.first().and_then(|first| first.response.as_ref())
            && let Some(record) = read.kvs.first()
        {
            self.revisions[number].store(record.mod_revision, Ordering::Relaxed);
        }
        Err("an update without a competitor has not made a new revision".to_owned())
    }

    fn is_current(&self, record: &KeyValue, number: usize) -> bool {
        is_expected_record(record, number) && record.mod_revision == self.revision(number)
    }

    fn revision(&self, number: usize) -> i64 {
        self.revisions[number].load(Ordering::Relaxed)
    }
}

/// The request that the clients of a closed-loop workload send.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// Reads a random page. kine counts the keys that follow a page, so reading only early pages
    /// would be unfair to it.
    Page,
    Get,
    /// Puts a new key. This supports only a single client. kine would need extra queries if the key
    /// existed.
    Create,
    Update,
}

/// One client of a closed-loop workload.
#[derive(Debug)]
pub(super) struct ObjectClient {
    objects: Arc<KeyRevisions>,
    operation: Operation,
    /// This client's number, and the total number of clients.
    position: (usize, usize),
    created: usize,
    rng: Rng,
}

impl ObjectClient {
    pub(super) fn new(
        objects: &Arc<KeyRevisions>,
        operation: Operation,
        number: usize,
        clients: usize,
    ) -> Self {
        let objects = Arc::clone(objects);
        let rng = Rng::with_seed(number as u64);
        Self { objects, operation, position: (number, clients), created: 0, rng }
    }

    /// Picks a random key that no other client uses, so that updates do not conflict.
    fn own_key(&mut self) -> usize {
        let (number, clients) = self.position;
        number + clients * self.rng.usize(..self.objects.revisions.len() / clients)
    }
}

impl LoadClient for ObjectClient {
    async fn send_next(&mut self, stub: &mut Stub) -> Result<(), String> {
        let number = self.own_key();
        match self.operation {
            Operation::Page => self.objects.page(stub, number - number % PAGE_LEN).await,
            Operation::Get => self.objects.get(stub, number).await,
            Operation::Update => self.objects.update(stub, number, &mut self.rng).await,
            Operation::Create => {
                self.created += 1;
                stub.put(put_new_key(self.created, &mut self.rng)).await.map(drop)
            }
        }
    }
}

/// Builds a put for the key with this number under [`NEW_PREFIX`].
pub(super) fn put_new_key(number: usize, rng: &mut Rng) -> PutRequest {
    let key = key(NEW_PREFIX, number).into();
    let value = random_value(VALUE_BYTES, rng);
    PutRequest { key, value, ..PutRequest::default() }
}

fn is_expected_record(record: &KeyValue, number: usize) -> bool {
    key_number(&record.key) == Some(number) && record.value.len() == VALUE_BYTES
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proto::etcdserverpb::{ResponseHeader, ResponseOp};

    use super::*;

    fn objects(keys: usize) -> KeyRevisions {
        KeyRevisions { revisions: (0..keys).map(|_| AtomicI64::new(5)).collect(), list_revision: 5 }
    }

    fn record(number: usize, mod_revision: i64) -> KeyValue {
        let key = key(PREFIX, number).into();
        let value = vec![0; VALUE_BYTES].into();
        KeyValue { key, value, mod_revision, ..KeyValue::default() }
    }

    #[test]
    fn a_page_must_have_the_expected_keys_revisions_and_count() {
        let objects = objects(1_500);
        let kvs = (500..1_000).map(|number| record(number, 5)).collect();
        let mut page = RangeResponse { kvs, count: 1_000, more: true, ..RangeResponse::default() };
        assert!(objects.is_expected_page(&page, 500));
        assert!(!objects.is_expected_page(&RangeResponse { count: 500, ..page.clone() }, 500));
        assert!(!objects.is_expected_page(&RangeResponse { more: false, ..page.clone() }, 500));
        for wrong in [record(508, 5), record(507, 4)] {
            page.kvs[7] = wrong;
            assert!(!objects.is_expected_page(&page, 500));
        }
    }

    #[test]
    fn an_update_must_advance_the_revision_and_a_conflict_refreshes_it() {
        let objects = objects(1);
        let header = Some(ResponseHeader { revision: 8, ..ResponseHeader::default() });
        let done = TxnResponse { header, succeeded: true, responses: Vec::new() };
        assert_eq!(objects.check_update(0, &done), Ok(()));
        assert!(objects.check_update(0, &done).is_err());
        let read = RangeResponse { kvs: vec![record(0, 9)], ..RangeResponse::default() };
        let responses = vec![ResponseOp { response: Some(Response::ResponseRange(read)) }];
        let conflict = TxnResponse { responses, ..TxnResponse::default() };
        assert!(objects.check_update(0, &conflict).is_err());
        assert_eq!(objects.revision(0), 9);
    }

    #[test]
    fn concurrent_requests_have_different_keys() {
        let objects = Arc::new(objects(1_000));
        assert_eq!(
            (0..1_000).map(|n| objects.key_for_request(n)).collect::<BTreeSet<_>>().len(),
            1_000
        );
        let mut client = ObjectClient::new(&objects, Operation::Update, 3, 7);
        assert!((0..1_000).map(|_| client.own_key()).all(|key| key % 7 == 3 && key < 1_000));
    }
}
