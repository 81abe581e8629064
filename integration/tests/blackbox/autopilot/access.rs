//! Tests which callers are authorized for each etcdd-specific RPC, and for each of the autopilot's
//! HTTP endpoints on the peer port.

use std::collections::BTreeSet;

use harness::until;
use integration::Machine;
use proto::{Method, OwnMethod};
use tonic::client::Grpc;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use super::check_fails;
use super::identities::{TlsClient, http_exchange};

/// Each row has an RPC, the callers that may use it while authentication is enabled, and those that
/// may use it while authentication is disabled. A letter stands for a caller:
///
/// - With a client certificate: `r` is `root.pem`, `a` an administrator, `u` an ordinary user, `n`
///   a certificate without a CN, and `p` a peer.
/// - Without one: `A` has an administrator's password, `U` an ordinary user's password, and `0` no
///   credentials.
const RPCS: &str = "
    autopilot.v1.Autopilot/BackupFacts       raA    raun
    autopilot.v1.Autopilot/BackupFacts+keys  raA    ra
    autopilot.v1.Autopilot/CertIssue         raA    ra
    autopilot.v1.Autopilot/CertRevoke        raA    ra
    autopilot.v1.Autopilot/Configure         raA    raun
    autopilot.v1.Autopilot/Drain             raA    raun
    autopilot.v1.Autopilot/Events            raA    raun
    autopilot.v1.Autopilot/Status            raA    raun
    autopilot.v1.Autopilot/TokenCreate       raA    ra
    autopilot.v1.Autopilot/TokenRevoke       raA    ra
    autopilot.v1.Ca/Rotate                   raA    ra
    autopilot.v1.Ca/Status                   raA    ra
    autopilot.v1.Config/Get                  raA    ra
    autopilot.v1.Config/Set                  raA    ra
    autopilot.v1.ConfigPreview/Get           raA    ra
    autopilot.v1.Revocation/Revoke           raA    ra
    history.v1.History/CachedHash            raA    raun
    history.v1.History/Times                 raunAU raun
    inspect.v1.Inspect/Top                   raA    raun
    inspect.v1.Inspect/Usage                 raA    raun
    limits.v1.Limits/Change                  raA    raun
    limits.v1.Limits/List                    raA    raun
    migrate.v1.Migrate/Finish                raA    raun
    migrate.v1.Migrate/Hash                  raA    raun
    migrate.v1.Migrate/Reopen                raA    raun
    migrate.v1.Migrate/Status                raA    raun
    repair.v1.Repair/Member                  raA    raun
    upgrade.v1.Upgrade/Finish                raA    raun
    upgrade.v1.Upgrade/FormerHash            raA    raun
    upgrade.v1.Upgrade/Status                raunAU raun";

/// The endpoints of the peer port that require a peer certificate.
const PEER_ENDPOINTS: [&str; 4] =
    ["GET /autopilot", "PUT /autopilot/members", "PUT /autopilot/report", "GET /timeline"];

/// The endpoints for joining machines, which have no peer certificate. Each row has the request,
/// its body, and a text in the response to a caller without a valid secret.
const JOIN_ENDPOINTS: [(&str, &str, &str); 4] = [
    ("GET /authority", "", "BEGIN CERTIFICATE"),
    ("PUT /certificates", r#"{WHO, "keys": [[], [], []], "replaces": true}"#, "does not know"),
    ("PUT /address", r#"[{WHO}, "commit"]"#, "does not know"),
    ("PUT /reachability", r#"{"secret": "x", "name": "a", "peer_url": ""}"#, "does not know"),
];

const UNKNOWN_CREDENTIAL: &str = r#""timeline": "", "proofs": [],
    "credential": {"secret": "x", "name": "a", "peer_url": "https://a.invalid:1"}"#;

/// A request that any RPC can decode. It has the first field of `UsageRequest` and the second of
/// `BackupFactsRequest`, and both stay empty for other RPCs.
#[derive(prost::Message)]
struct AnyRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bool, tag = "2")]
    wants_ca_keys: bool,
}

struct Caller {
    letter: char,
    identity: TlsClient,
    token: Option<String>,
}

#[test]
fn each_rpc_and_endpoint_serves_only_the_callers_in_the_table() {
    let mut a = Machine::new("a");
    a.init(&["--", "--client-cert-optional", "--bcrypt-cost=4"]);
    let callers = callers(&a);
    let etcdctl = a.etcdctl();
    let rows = Vec::from_iter(RPCS.trim().lines().map(|it| Vec::from_iter(it.split_whitespace())));
    let paths = Method::all().map(Method::path).chain(OwnMethod::all().map(OwnMethod::path));
    assert_eq!(
        BTreeSet::from_iter(paths.filter_map(|path| path.strip_prefix("/etcdd."))),
        rows.iter().map(|row| row[0].trim_end_matches("+keys")).collect()
    );
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for column in [1, 2] {
        for row in &rows {
            let served =
                callers.iter().filter(|it| runtime.block_on(is_authorized(&a, it, row[0])));
            assert_eq!(String::from_iter(served.map(|it| it.letter)), row[column], "{row:?}");
        }
        callers.iter().for_each(|caller| check_peer_port(&a, caller));
        etcdctl.run(&["auth", "disable"]);
        until("a closed port", || {
            TlsClient::from_pem(None).request(&a, "GET /version", "").is_err()
        });
    }
    let user = a.issue("user", &a);
    user.run(&["put", "any", "1"]);
    assert_eq!(user.json(&["token", "list"]), serde_json::json!([]));
    for line in ["user grant-role user root", "user add other:secret", "auth enable"] {
        check_fails(&user, line, "even while authentication is disabled");
    }
}

fn callers(machine: &Machine) -> Vec<Caller> {
    let anonymous = || TlsClient::from_pem(None);
    let [admin, user] =
        [("admin", "--role=root"), ("user", "--prefix=app/")].map(|(name, grant)| {
            machine.etcdctl().run(&["user", "add", &format!("{name}:secret")]);
            let body = format!(r#"{{"name": "{name}", "password": "secret"}}"#);
            let response = anonymous()
                .request(machine, "POST /v3/auth/authenticate", &body)
                .expect("no certificate is needed");
            (
                TlsClient::issue(machine, name, &[grant]),
                response.rsplit('"').nth(1).map(str::to_owned),
            )
        });
    let callers = [
        ('r', TlsClient::from_pem(Some(machine.file("root.pem"))), None),
        ('a', admin.0, None),
        ('u', user.0, None),
        ('n', TlsClient::issue(machine, "root", &["--no-common-name"]), None),
        ('p', TlsClient::from_pem(Some(machine.file("peer.pem"))), None),
        ('A', anonymous(), admin.1),
        ('U', anonymous(), user.1),
        ('0', anonymous(), None),
    ];
    callers.map(|(letter, identity, token)| Caller { letter, identity, token }).into()
}

/// Whether the member authorizes this caller for an RPC. The call may still fail for other reasons.
async fn is_authorized(machine: &Machine, caller: &Caller, name: &str) -> bool {
    let key = if name.ends_with("/Usage") { "other".into() } else { Vec::new() };
    let mut request = Request::new(AnyRequest { key, wants_ca_keys: name.ends_with("+keys") });
    if let Some(token) = &caller.token {
        request.metadata_mut().insert("token", token.parse().expect("it is ASCII"));
    }
    let path = format!("/etcdd.{}", name.trim_end_matches("+keys")).parse().expect("a path");
    let mut grpc = Grpc::new(caller.identity.channel(&machine.url()));
    grpc.ready().await.expect("the channel is lazy");
    let outcome = grpc.server_streaming(request, path, ProstCodec::<_, ()>::default()).await;
    !outcome.is_err_and(|status| {
        let is_transport_error = std::error::Error::source(&status).is_some();
        is_transport_error
            || status.code() == Code::PermissionDenied
            || status.message().contains("user name is empty")
    })
}

fn check_peer_port(machine: &Machine, Caller { letter, identity, .. }: &Caller) {
    let identity = TlsClient(tls::Settings { trusts_any_server: true, ..identity.0.clone() });
    let request = |protocol: &str, head: &str, body: &str| {
        http_exchange(identity.connect(&machine.host, machine.port + 1, protocol)?, head, body)
    };
    let exists = |response: Result<String, String>| response.is_ok_and(|it| !it.starts_with("404"));
    for head in PEER_ENDPOINTS {
        assert_eq!(exists(request("http/1.1", head, "")), *letter == 'p', "{letter} {head}");
        assert!(!exists(request("etcdd-join", head, "")), "{letter} {head}");
        assert!(!exists(identity.request(machine, head, "")), "{letter} {head}");
    }
    for (head, body, expected) in JOIN_ENDPOINTS {
        let response =
            request("etcdd-join", head, &body.replace("WHO", UNKNOWN_CREDENTIAL)).expect(head);
        assert!(response.contains(expected) && !response.contains("KEY"), "{response}");
    }
}
