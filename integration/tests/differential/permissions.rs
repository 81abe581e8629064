//! Scripts that send every request as every kind of caller.
//!
//! The first part of a script calls every method. Its requests are in the file `requests`. The
//! second part sends every operation on keys, alone and in each position of a transaction, for keys
//! and ranges inside, at the edge and outside of the caller's permissions (`keys.rs`).

mod keys;

use integration::free_address;
use proto::Method;

use crate::certificates::CLIENT_CERTIFICATES;
use crate::script::{Script, Step};

/// The requests for all methods.
const REQUESTS: &str = include_str!("permissions/requests");

/// The number of the first caller. The leases of [`DATA`] have smaller ones.
const FIRST_CALLER_NUMBER: usize = 10;

/// How a server recognizes callers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AuthMethod {
    /// By tokens that the server remembers.
    SimpleTokens,
    /// By signed tokens. They are outdated as soon as a user, a role or a permission changes.
    JsonWebTokens,
    /// By certificates.
    Certificates,
}

/// Creates users and roles, and enables authentication. Requests change the role `spare`. They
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

/// Gets new tokens. The one of `former` is outdated, because the password changes afterwards.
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

/// Callers that are recognized by tokens. Root comes last, because its requests change what the
/// requests of the others refer to.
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

/// Callers that are recognized by certificates. The server knows no user `stranger`. `as guest`
/// sends a token over the connection of `owner`.
const CERTIFICATE_CALLERS: [&str; 6] = [
    "certificate",
    "certificate stranger",
    "certificate guest",
    "certificate owner",
    "as guest",
    "certificate root",
];

/// Callers that send every operation on keys. Root may do everything, but the shape of a request
/// can still be invalid.
const KV_TOKEN_CALLERS: [&str; 6] =
    ["as", "token wrong", "as former", "as guest", "as patchwork", "as root"];

/// The same with certificates.
const KV_CERTIFICATE_CALLERS: [&str; 3] =
    ["certificate stranger", "certificate guest", "certificate patchwork"];

impl AuthMethod {
    /// The flags of such a server.
    pub(crate) fn flags(self) -> Vec<String> {
        match self {
            Self::SimpleTokens => Vec::new(),
            // This signature method accepts any file as its key.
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

/// The script for a server that recognizes callers in this way.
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
            // Some of these requests disable authentication or outdate all tokens.
            add("as root\nAuth.AuthEnable");
            add(SIGN_IN);
        }
    }
    script.steps.extend(keys::steps(auth_method.kv_callers()));
    script
}

/// The name of a method as in scripts, made from its HTTP path.
fn name_of(method: Method) -> String {
    let (service, name) = method.path().rsplit_once('/').expect("a path names a method");
    let (_, service) = service.rsplit_once('.').expect("a service is in a package");
    format!("{service}.{name}")
}

/// The lines of [`REQUESTS`] that call this method.
fn requests(name: &str) -> String {
    let mut chosen = String::new();
    let mut is_chosen = false;
    for line in REQUESTS.lines().filter(|line| !line.starts_with('#')) {
        let head = line.split([' ', '@']).next().unwrap_or_default();
        match head {
            // Belongs to the call before it.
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
