//! Generates values that resemble Kubernetes objects: repeated field names mixed with data that
//! differs between objects. LZ4 compresses them to about half their size.

use crate::message::RandomText;

/// Field names from the `managedFields` in a pod's metadata.
const FIELDS: &[u8] = br#"{"f:metadata":{"f:annotations":{".":{}},"f:labels":{".":{},"f:app":{}},
"f:ownerReferences":{".":{}}},"f:spec":{"f:containers":
{"k:{\"name\":\"main\"}":{".":{},"f:image":{},"f:imagePullPolicy":{},
"f:resources":{},"f:terminationMessagePath":{}}},"f:dnsPolicy":{},
"f:nodeName":{},"f:restartPolicy":{},"f:schedulerName":{}},"f:status":{"f:conditions":{},
"f:containerStatuses":{},"f:hostIP":{},"f:phase":{},"f:podIPs":{},"f:startTime":{}}}"#;

/// Values alternate between this many bytes of field names, and this many random bytes.
const CHUNK_LAYOUT: (usize, usize) = (40, 24);

/// Fills `value` with alternating field names and random bytes.
pub(super) fn fill(value: &mut [u8], noise: &mut RandomText) {
    let mut fields = FIELDS.iter().cycle();
    for chunk in value.chunks_mut(CHUNK_LAYOUT.0 + CHUNK_LAYOUT.1) {
        let (names, random) = chunk.split_at_mut(CHUNK_LAYOUT.0.min(chunk.len()));
        names.iter_mut().zip(&mut fields).for_each(|(byte, field)| *byte = *field);
        noise.fill(random);
    }
}
