//! Requests for keys and ranges inside, at the edge and outside of the caller's permissions.

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::parse;
use crate::script::Step;

/// Creates the user `patchwork`, whose permissions are adjacent and disjoint ranges, single keys,
/// and an unbounded range.
const ACCOUNTS: &str = r#"
    as root
    Auth.RoleAdd name:"reader"
    Auth.RoleGrantPermission name:"reader",perm{key:"a",range_end:"b"}
    Auth.RoleGrantPermission name:"reader",perm{key:"d",range_end:"e"}
    Auth.RoleGrantPermission name:"reader",perm{key:"k"}
    Auth.RoleGrantPermission name:"reader",perm{key:"k\000"}
    Auth.RoleGrantPermission name:"reader",perm{key:"x",range_end:"\000"}
    Auth.RoleAdd name:"writer"
    Auth.RoleGrantPermission name:"writer",perm{permType:READWRITE,key:"b",range_end:"c"}
    Auth.RoleGrantPermission name:"writer",perm{permType:WRITE,key:"k"}
    Auth.RoleGrantPermission name:"writer",perm{permType:WRITE,key:"m",range_end:"n"}
    Auth.UserAdd name:"patchwork",password:"patchwork"
    Auth.UserGrantRole user:"patchwork",role:"reader"
    Auth.UserGrantRole user:"patchwork",role:"writer"
    Auth.Authenticate name:"patchwork",password:"patchwork"
"#;

/// Writes the keys that the requests and the permissions refer to.
const DATA: &str = r#"
    as root
    KV.Put key:"a"
    KV.Put key:"b"
    KV.Put key:"d"
    KV.Put key:"k"
    KV.Put key:"m"
    KV.Put key:"x"
"#;

/// Keys and range ends. An empty end means a single key, and `\0` means no upper bound. No reversed
/// range spans a permission, to avoid a known difference.
const INTERVALS: [(&[u8], &[u8]); 27] = [
    (b"a", b""),
    (b"b", b""),
    (b"c", b""),
    (b"k", b""),
    (b"k\0", b""),
    (b"m", b""),
    (b"x", b""),
    (b"\xff\xff", b""),
    (b"a", b"b"),
    (b"a", b"c"),
    (b"a", b"c\0"),
    (b"aa", b"bb"),
    (b"b", b"e"),
    (b"d", b"d\0"),
    (b"d", b"e"),
    (b"k", b"k\0"),
    (b"k", b"k\0\0"),
    (b"k", b"l"),
    (b"m", b"mm"),
    (b"w", b"\0"),
    (b"x", b"\0"),
    (b"x", b"y"),
    (b"\0", b"\0"),
    (b"aa", b"a"),
    (b"q", b"p"),
    (b"a", b"a"),
    (b"", b"\0"),
];

/// The position of an operation in a transaction.
#[derive(Clone, Copy)]
enum TxnPosition {
    /// In the branch of a transaction that is executed.
    Success,
    /// In the other branch.
    Failure,
    /// In the branch that is not executed, of a nested transaction.
    Nested,
}

/// Returns the steps that create the user `patchwork`, and then send all requests as each caller.
pub(super) fn steps(callers: &[&str]) -> Vec<Step> {
    let mut steps = parse(ACCOUNTS);
    for caller in callers {
        steps.extend(parse(DATA));
        steps.extend(parse(caller));
        for (key, range_end) in INTERVALS {
            steps.extend(requests(key, range_end));
        }
    }
    steps
}

fn requests(key: &'static [u8], range_end: &'static [u8]) -> Vec<Step> {
    let key = Bytes::from_static(key);
    let range_end = Bytes::from_static(range_end);
    let k = || key.clone();
    let end = || range_end.clone();
    let range = RangeRequest { key: k(), range_end: end(), ..RangeRequest::default() };
    let compare = Compare { key: k(), range_end: end(), ..Compare::default() };
    let compare = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
    let mut steps = vec![
        Step::call("KV.Range", &range),
        Step::call("KV.RangeStream", &range),
        Step::call("KV.Txn", &compare),
    ];
    let mut operations = vec![Request::RequestRange(range)];
    for prev_kv in [false, true] {
        let delete = DeleteRangeRequest { key: k(), range_end: end(), prev_kv };
        steps.push(Step::call("KV.DeleteRange", &delete));
        operations.push(Request::RequestDeleteRange(delete));
        if range_end.is_empty() {
            let put = PutRequest { key: k(), prev_kv, ..PutRequest::default() };
            steps.push(Step::call("KV.Put", &put));
            operations.push(Request::RequestPut(put));
        }
    }
    for operation in operations {
        for position in [TxnPosition::Success, TxnPosition::Failure, TxnPosition::Nested] {
            steps.push(Step::call("KV.Txn", &position.place(operation.clone())));
        }
    }
    steps
}

impl TxnPosition {
    /// Builds a transaction with `request` in this position.
    fn place(self, request: Request) -> TxnRequest {
        let operation = vec![RequestOp { request: Some(request) }];
        match self {
            Self::Success => TxnRequest { success: operation, ..TxnRequest::default() },
            Self::Failure => TxnRequest { failure: operation, ..TxnRequest::default() },
            Self::Nested => {
                let inner = TxnRequest { failure: operation, ..TxnRequest::default() };
                Self::Failure.place(Request::RequestTxn(inner))
            }
        }
    }
}
