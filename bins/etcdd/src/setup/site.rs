//! Where a machine keeps its files, how others reach it, and the flags of its member.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::{self, Path, PathBuf};

use cmdline::flags::{Flag, FlagType, Parsed};
use member::Config;
use nix::unistd::geteuid;
use pki::{Credential, MachineDir, Variables};
use urls::Url;

pub(super) const ADDRESS: Flag = Flag::new(
    "address",
    FlagType::String,
    "IP address or name under which others reach this machine; found if empty",
);
pub(super) const DATA_DIR: Flag = Flag::new(
    "data-dir",
    FlagType::String,
    "data directory; if empty, /var/lib/etcdd for root, otherwise `data` in --dir",
);
pub(super) const DIR: Flag = Flag::new(
    "dir",
    FlagType::String,
    "directory for certificates; /etc/etcdd/machine for root, else ~/.local/state/etcdd",
);
pub(super) const NAME: Flag =
    Flag::new("name", FlagType::String, "name of the member; if empty, the host name");
pub(super) const PORT: Flag =
    Flag::new("port", FlagType::Int, "port for clients; peers use the next one").default("2379");
pub(super) const START: Flag = Flag::new(
    "start",
    FlagType::Bool,
    "start the member: by systemd if that has the unit, else in this process",
)
.default("true");

/// The values of a member's flags, by their names.
pub(super) type MemberFlags = BTreeMap<String, String>;

/// The flags that each machine has for itself.
const LOCAL: [&str; 6] =
    ["backend", "leader-priority", "learner-serves", "raft-log", "wal-dir", "log-outputs"];

/// The flags that would replace the cluster, or the settings that protect it.
const RESERVED: [&str; 6] = [
    "autopilot-founders",
    "autopilot-restore",
    "backup-identity-file",
    "config-file",
    "force-new-cluster",
    "initial-cluster",
];

/// The flags of a member, unless the operator sets them.
const DEFAULTS: [(&str, &str); 3] = [
    ("auto-compaction-retention", "1h"),
    ("corrupt-check-time", "1h"),
    ("feature-gates", "InitialCorruptCheck=true,CompactHashCheck=true"),
];

/// This machine, as the arguments of a command describe it.
pub(super) struct Site<'a> {
    pub(super) flags: &'a Parsed,
    /// The arguments before `--`.
    pub(super) arguments: Vec<String>,
    /// The flags after `--`.
    pub(super) given: MemberFlags,
    pub(super) directory: MachineDir,
    pub(super) data_dir: PathBuf,
}

impl<'a> Site<'a> {
    pub(super) fn new(flags: &'a Parsed) -> Result<Self, String> {
        let mut arguments: Vec<String> =
            flags.arguments.iter().map(|word| String::from_utf8_lossy(word).into()).collect();
        let given = member_flags(&arguments.split_off(flags.dash.unwrap_or(arguments.len())))?;
        let directory = match flags.string(DIR.name) {
            "" => MachineDir::usual(geteuid().as_raw()).ok_or("set --dir: there is no home")?.0,
            path => path.into(),
        };
        let directory = MachineDir(absolute(directory)?);
        let data_dir = directory.file("data");
        let mut this = Self { flags, arguments, given, directory, data_dir };
        if let Some(path) = this.stored()?.remove("data-dir") {
            this.data_dir = path.into();
        } else if flags.given(DATA_DIR.name) {
            this.data_dir = absolute(flags.string(DATA_DIR.name))?;
        } else if this.is_of_system() {
            this.data_dir = "/var/lib/etcdd".into();
        }
        Ok(this)
    }

    /// Whether the packaged unit reads this directory.
    pub(super) fn is_of_system(&self) -> bool {
        self.directory.0.as_os_str() == MachineDir::OF_SYSTEM
    }

    pub(super) fn configuration(&self) -> PathBuf {
        self.directory.file(MachineDir::CONFIGURATION)
    }

    /// The flags in the configuration, if there is one.
    pub(super) fn stored(&self) -> Result<MemberFlags, String> {
        let path = Some(self.configuration()).filter(|path| path.exists());
        let variables = path.as_deref().map(pki::read_variables).transpose()?.unwrap_or_default();
        let flag = |name: &str| Some(name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"));
        Ok(variables.into_iter().filter_map(|(name, value)| Some((flag(&name)?, value))).collect())
    }

    /// The given flags that other machines get, too.
    pub(super) fn shared(&self) -> MemberFlags {
        self.given.clone().into_iter().filter(|(name, _)| !LOCAL.contains(&&**name)).collect()
    }

    pub(super) fn has_data(&self) -> bool {
        self.data_dir.join("member").exists()
    }

    pub(super) fn check_no_data(&self) -> Result<(), String> {
        let folders = ["member", "member.replaced"].map(|name| self.data_dir.join(name));
        let stored =
            if self.configuration().exists() { self.stored()? } else { MemberFlags::new() };
        let log = self.given.get("wal-dir").or(stored.get("wal-dir")).map(PathBuf::from);
        let found = folders.into_iter().find(|folder| folder.exists());
        let Some(found) = found.or(log.filter(|log| has_files(log))) else { return Ok(()) };
        let how = if self.is_of_system() { " (`systemctl stop etcdd`)" } else { "" };
        let path = found.display();
        Err(format!("{path} has the data of a member; stop that member{how}, and move it away"))
    }

    /// Tells the operator that a repeated command changes nothing.
    pub(super) fn report_set_up(&self) -> Result<(), String> {
        let (credential, path) = (self.credential(None)?, self.configuration());
        let stored = self.stored()?;
        for name in self.given.keys().filter(|name| stored.get(*name) != self.given.get(*name)) {
            eprintln!("Warning: --{name} is ignored; set it in {}", path.display());
        }
        say(&format!(
            "This machine is already set up as {}, and nothing was changed. Its flags are in {}.",
            credential.name,
            path.display()
        ))
    }

    /// The stored credential, or a new one with the address that leads to this peer.
    pub(super) fn credential(&self, toward: Option<&Url>) -> Result<Credential, String> {
        let (address, port) =
            (self.flags.string(ADDRESS.name).trim_matches(['[', ']']), self.flags.int(PORT.name));
        if !(1..i64::from(u16::MAX)).contains(&port) {
            return Err("--port must be 1 to 65534".to_owned());
        }
        if self.directory.has_credential() {
            let stored = self.directory.credential()?;
            let url = url_of(&stored)?;
            let is_other = self.flags.given(PORT.name) && port + 1 != i64::from(url.port())
                || !["", url.host()].contains(&address)
                || !["", &stored.name].contains(&self.flags.string(NAME.name));
            let (path, name) = (self.directory.0.display(), &stored.name);
            let why =
                format!("{path} belongs to {name} at {url}; another member needs another --dir");
            return if is_other { Err(why) } else { Ok(stored) };
        }
        let host =
            if address.is_empty() { own_address(toward).to_string() } else { address.into() };
        let name = match self.flags.string(NAME.name) {
            "" if self.flags.given(PORT.name) => format!("{}-{port}", config::host_name()),
            "" => config::host_name(),
            name => name.to_owned(),
        };
        let peer_url = format!("https://{}:{}", bracketed(&host), port + 1);
        Ok(Credential { secret: pki::new_secret(), name, peer_url })
    }

    /// All flags of the member. The stored and the given ones override the `shared` ones.
    pub(super) fn member_flags(
        &self,
        credential: &Credential,
        shared: &MemberFlags,
    ) -> Result<MemberFlags, String> {
        let (url, file) =
            (url_of(credential)?, |name| self.directory.file(name).display().to_string());
        let [clients, peers] = listeners(&url)?;
        let own = [
            ("name", credential.name.clone()),
            ("data-dir", self.data_dir.display().to_string()),
            ("machine-dir", self.directory.0.display().to_string()),
            ("autopilot", "true".into()),
            ("listen-client-urls", format!("https://{clients}")),
            ("listen-peer-urls", format!("https://{peers}")),
            (
                "advertise-client-urls",
                format!("https://{}:{}", bracketed(url.host()), clients.port()),
            ),
            ("initial-advertise-peer-urls", credential.peer_url.clone()),
            ("cert-file", file(MachineDir::SERVER)),
            ("key-file", file(MachineDir::SERVER)),
            ("trusted-ca-file", file(MachineDir::AUTHORITY)),
            ("client-cert-auth", "true".into()),
            ("peer-cert-file", file(MachineDir::PEER)),
            ("peer-key-file", file(MachineDir::PEER)),
            ("peer-trusted-ca-file", file(MachineDir::PEER_AUTHORITY)),
            ("peer-client-cert-auth", "true".into()),
            // A machine with several addresses, or behind NAT, connects from another one.
            ("peer-skip-client-san-verification", "true".into()),
        ];
        let mut taken = own.iter().map(|(name, _)| name).chain(&RESERVED);
        if let Some(name) = taken.find(|name| self.given.contains_key(**name)) {
            return Err(format!("--{name} cannot follow `--`, because this command decides it"));
        }
        let own = DEFAULTS.map(|(name, value)| (name, value.to_owned())).into_iter().chain(own);
        let mut flags: MemberFlags = own.map(|(name, value)| (name.to_owned(), value)).collect();
        flags.extend(shared.clone().into_iter().chain(self.stored()?).chain(self.given.clone()));
        Ok(flags)
    }

    /// Writes the variables of `etcdctl` and of the member.
    pub(super) fn write_configuration(&self, flags: &MemberFlags) -> Result<(), String> {
        let root = self.directory.file(MachineDir::ROOT).display().to_string();
        let of_etcdctl = [
            ("ENDPOINTS", &flags["advertise-client-urls"]),
            ("CACERT", &flags["trusted-ca-file"]),
            ("CERT", &root),
            ("KEY", &root),
        ];
        let of_etcdctl =
            of_etcdctl.map(|(name, value)| (format!("export ETCDCTL_{name}"), value.clone()));
        let comment =
            "etcdd's etcdctl reads this file. For etcd's, load it into the shell with `.`.";
        pki::write_variables(
            &self.directory.file(MachineDir::ETCDCTL),
            comment,
            &of_etcdctl.into(),
        )?;
        let variable = |name: &str| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        let variables: Variables =
            flags.iter().map(|(name, it)| (variable(name), it.clone())).collect();
        let comment = "The flags of this machine's member. Restart it after a change.";
        Ok(pki::write_variables(&self.configuration(), comment, &variables)?)
    }
}

/// The configuration that these flags describe.
pub(super) fn parse(flags: &MemberFlags) -> Result<Config, String> {
    let words: Vec<String> =
        flags.iter().map(|(name, value)| format!("--{name}={value}")).collect();
    let config =
        Config::from_flags(words.iter().map(String::as_str)).map_err(|it| it.to_string())?;
    member::Assembly::usual().check(&config).map_err(|error| error.to_string())?;
    Ok(config)
}

/// Listens on the member's ports. Fails if one is taken.
pub(super) fn bind(credential: &Credential) -> Result<Vec<TcpListener>, String> {
    let bind = |address: SocketAddr| {
        let why = |error| {
            format!(
                "cannot listen on {address}: {error}; stop that member or program, or set --port"
            )
        };
        TcpListener::bind(address).map_err(why)
    };
    listeners(&url_of(credential)?)?.into_iter().map(bind).collect()
}

/// Checks that the ports are free, and that the address leads to them.
pub(super) async fn check_reachable(credential: &Credential) -> Result<(), String> {
    let (url, _listeners) = (url_of(credential)?, bind(credential)?);
    let connecting = tokio::net::TcpStream::connect((url.host(), url.port()));
    match tokio::time::timeout(std::time::Duration::from_secs(5), connecting).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(format!("{} does not lead to this machine; set --address", url.address())),
    }
}

pub(super) fn say(text: &str) -> Result<(), String> {
    writeln!(io::stdout(), "{text}").map_err(|error| format!("cannot print: {error}"))
}

/// A path must not depend on the directory in which the member is started later.
pub(super) fn absolute_target(target: &str) -> Result<String, String> {
    let is_path = !target.is_empty() && !target.contains("://");
    Ok(if is_path {
        absolute(target)?.display().to_string()
    } else {
        target.trim_end_matches('/').to_owned()
    })
}

fn absolute(path: impl Into<PathBuf>) -> Result<PathBuf, String> {
    Ok(path::absolute(path.into()).map_err(|error| error.to_string())?.components().collect())
}

fn member_flags(words: &[String]) -> Result<MemberFlags, String> {
    let (mut words, mut flags) = (words.iter().peekable(), MemberFlags::new());
    while let Some(word) = words.next() {
        let flag =
            word.strip_prefix('-').ok_or("only flags can follow `--`")?.trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or_else(|| {
            (flag, words.next_if(|next| !next.starts_with("--")).map_or("true", String::as_str))
        });
        let is_path = ["backup-target", "wal-dir"].contains(&name);
        flags.insert(name.to_owned(), if is_path { absolute_target(value)? } else { value.into() });
    }
    Ok(flags)
}

fn url_of(credential: &Credential) -> Result<Url, String> {
    credential.peer_url.parse().map_err(|error| format!("--address must be a host alone: {error}"))
}

/// The addresses for clients and for peers. A member for trying stays on the loopback interface.
fn listeners(url: &Url) -> Result<[SocketAddr; 2], String> {
    let host = match url.host().parse::<IpAddr>() {
        Ok(any) if any.is_unspecified() => return Err(format!("--address {any} names no machine")),
        Ok(address) if address.is_loopback() => address,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ if url.host() == "localhost" => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    Ok([url.port().saturating_sub(1), url.port()].map(|port| SocketAddr::new(host, port)))
}

/// The address from which this machine reaches the peer, or else that of its default route. A UDP
/// socket finds the route without sending a packet.
fn own_address(toward: Option<&Url>) -> IpAddr {
    let far = toward.map_or(("192.0.2.1", 9), |url| (url.host(), url.port()));
    let route = |far: SocketAddr| {
        let socket = UdpSocket::bind(if far.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        Some(socket.connect(far).and_then(|()| socket.local_addr()).ok()?.ip())
    };
    far.to_socket_addrs()
        .into_iter()
        .flatten()
        .find_map(route)
        .unwrap_or(Ipv4Addr::LOCALHOST.into())
}

fn bracketed(host: &str) -> String {
    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.to_owned() }
}

/// Whether a directory contains more than an empty mount point does.
fn has_files(directory: &Path) -> bool {
    let mut names = directory.read_dir().into_iter().flatten().flatten().map(|it| it.file_name());
    names.any(|name| name != "lost+found" && !name.as_encoded_bytes().starts_with(b"."))
}
