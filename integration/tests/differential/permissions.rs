//! Builds scripts that check permissions by sending every request as every kind of caller.
//!
//! A script first calls every method, with the requests in the file `permissions/requests`. It then
//! sends every KV operation, alone and in each position of a transaction, for keys and ranges
//! inside, at the edge and outside of the caller's permissions (`keys.rs`).

mod keys;

use integration::free_address;
use proto::Method;

use crate::certificates::CLIENT_CERTIFICATES;
use crate::script::{Script, Step};

/// The requests for all methods.
const REQUESTS: &str = include_str!("permissions/requests");

/// Each caller has a number that replaces `<n>` in its requests. The numbers start here, above the
/// lease IDs of [`DATA`].
const FIRST_CALLER_NUMBER: usize = 10;

/// How a server authenticates callers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AuthMethod {
    /// With tokens that the server stores.
    SimpleTokens,
    /// With signed tokens. They are outdated as soon as a user, a role or a permission changes.
    JsonWebTokens,
    /// With client certificates.
    Certificates,
}

/// Creates users and roles, and enables authentication. Later requests modify the role `spare`, and
/// delete the user and the role `leaver`.
const ACCOUNTS: &str = r#"
    Auth.UserAdd name:"root",password:"root"
    Auth.UserGrantRole user:"root",role:"root"
    Auth.UserAdd name:"guest",password:"guest"
    Auth.UserAdd name:"former",password:"former"
    Auth.UserAdd name:"leaver",password:"leaver"
    Auth.UserAdd name:"owner",password:"owner"
    Auth.RoleAdd name:"owner"
    Auth.RoleGrantPermission name:"owner",perm{permType:READWRITE,key:"mine/",range_end:"mine0"}
    Auth.UserGrantRole user:"owner",role:"owner"
    Auth.RoleAdd name:"spare"
    Auth.RoleGrantPermission name:"spare",perm{key:"mine/"}
    Auth.RoleAdd name:"leaver"
    Auth.AuthEnable
"#;

/// Gets new tokens. The token of `former` is outdated, because its password changes afterwards.
const SIGN_IN: &str = r#"
    Auth.Authenticate name:"former",password:"former"
    Auth.Authenticate name:"root",password:"root"
    as root
    Auth.UserChangePassword name:"former",password:"former"
    Auth.Authenticate name:"guest",password:"guest"
    Auth.Authenticate name:"owner",password:"owner"
    Auth.Authenticate name:"root",password:"root"
"#;

/// Writes keys inside and outside of the owner's permissions, some of them with a lease.
const DATA: &str = r#"
    Lease.LeaseGrant ID:1,TTL:1000
    Lease.LeaseGrant ID:2,TTL:2000
    Lease.LeaseGrant ID:3,TTL:3000
    Lease.LeaseGrant ID:4,TTL:4000
    KV.Put key:"mine/1",value:"1"
    KV.Put key:"other/1",value:"1"
    KV.Put key:"mine/leased",lease:1
    KV.Put key:"other/leased",lease:2
    KV.Put key:"mine/revoked",lease:3
    KV.Put key:"other/revoked",lease:4
"#;

/// Callers that authenticate with tokens. Root comes last, because its requests modify the data
/// that the other callers' requests refer to.
const TOKEN_CALLERS: [&str; 8] = [
    "as",
    "token wrong",
    "token abcdefghijklmnop.1",
    "as former",
    "as guest",
    "as owner",
    "as root",
    "bearer root",
];

/// Callers that authenticate with certificates. The server has no user `stranger`. `as guest` sends
/// a token over the connection of `owner`.
const CERTIFICATE_CALLERS: [&str; 6] = [
    "certificate",
    "certificate stranger",
    "certificate guest",
    "certificate owner",
    "as guest",
    "certificate root",
];

/// Callers that send every KV operation. Root may do everything, but a request can still be
/// malformed.
const KV_TOKEN_CALLERS: [&str; 6] =
    ["as", "token wrong", "as former", "as guest", "as patchwork", "as root"];

/// Callers that send every KV operation, and authenticate with certificates.
const KV_CERTIFICATE_CALLERS: [&str; 3] =
    ["certificate stranger", "certificate guest", "certificate patchwork"];

impl AuthMethod {
    /// Returns the server flags that enable this method.
    pub(crate) fn flags(self) -> Vec<String> {
        match self {
            Self::SimpleTokens => Vec::new(),
            // HS256 accepts any file as its key.
            Self::JsonWebTokens => {
                vec!["--auth-token=jwt,sign-method=HS256,priv-key=Cargo.toml".to_owned()]
            }
            Self::Certificates => vec![CLIENT_CERTIFICATES.to_owned()],
        }
    }

    fn callers(self) -> &'static [&'static str] {
        match self {
            Self::SimpleTokens | Self::JsonWebTokens => &TOKEN_CALLERS,
            Self::Certificates => &CERTIFICATE_CALLERS,
        }
    }

    fn kv_callers(self) -> &'static [&'static str] {
        match self {
            Self::SimpleTokens | Self::JsonWebTokens => &KV_TOKEN_CALLERS,
            Self::Certificates => &KV_CERTIFICATE_CALLERS,
        }
    }
}

/// Builds the script for a server with this authentication method.
pub(crate) fn script(auth_method: AuthMethod) -> Script {
    let mut script = Script { flags: auth_method.flags(), steps: Vec::new() };
    let mut add = |text: &str| script.steps.extend(parse(text));
    add(ACCOUNTS);
    add(SIGN_IN);
    add(DATA);
    for method in Method::all().filter(|method| !method.path().starts_with("/etcdd.")) {
        let name = name_of(method);
        let requests = requests(&name);
        for (number, caller) in auth_method.callers().iter().enumerate() {
            let unused_url = format!("http://{}", free_address());
            let requests = requests.replace("<n>", &(FIRST_CALLER_NUMBER + number).to_string());
            add(caller);
            add(&requests.replace("<url>", &unused_url));
        }
        if name.starts_with("Auth.") {
            // Some of these requests disable authentication or invalidate all tokens.
            add("as root\nAuth.AuthEnable");
            add(SIGN_IN);
        }
    }
    script.steps.extend(keys::steps(auth_method.kv_callers()));
    script
}

/// Returns a method's name in scripts, such as `KV.Put`, from its HTTP path.
fn name_of(method: Method) -> String {
    let (service, name) = method.path().rsplit_once('/').expect("a path names a method");
    let (_, service) = service.rsplit_once('.').expect("a service is in a package");
    format!("{service}.{name}")
}

/// Returns the lines of [`REQUESTS`] that call this method.
fn requests(name: &str) -> String {
    let mut chosen = String::new();
    let mut is_chosen = false;
    for line in REQUESTS.lines().filter(|line| !line.starts_with('#')) {
        let head = line.split([' ', '@']).next().unwrap_or_default();
        match head {
            // A `next` step belongs to the preceding call.
            "next" => {}
            "Watch" => is_chosen = name == "Watch.Watch",
            head => is_chosen = name == head,
        }
        if is_chosen {
            chosen.extend([line, "\n"]);
        }
    }
    assert!(!chosen.is_empty(), "the file `requests` has no request for {name}");
    chosen
}

fn parse(text: &str) -> Vec<Step> {
    Script::parse(text).unwrap_or_else(|why| panic!("{why} of\n{text}")).steps
}
