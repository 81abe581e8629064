//! The state and helpers that the setup commands (`init`, `join`, `move` and `promote`) share:
//! where this machine keeps its files, the address at which others reach it, and its member's
//! flags.
//!
//! `--dir` names the machine directory. The credential in it holds the machine's name, its peer
//! URL, and a secret that identifies it to the cluster.

use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::{self, Path, PathBuf};

use cmdline::flags::{Flag, FlagType, ParsedArgs};
use nix::unistd::geteuid;
use pki::{MachineCredential, MachineDir};
use urls::Url;

pub(super) use super::configuration::MemberFlags;
use super::configuration::{ConfigLoader, RESERVED_FLAGS};
use super::unit;

pub(super) const ADDRESS: Flag = Flag::new(
    "address",
    FlagType::String,
    "IP address or name to advertise; if empty, it is detected",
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
pub(super) const STANDBY: Flag = Flag::new(
    "standby",
    FlagType::Bool,
    "be a read replica in another region, which only `etcdd promote` makes a voter",
);
pub(super) const START: Flag = Flag::new(
    "start",
    FlagType::Bool,
    "start the member: by systemd if that has the unit, else in this process",
)
.default("true");
pub(super) const TLS_SAN: Flag = Flag::new(
    "tls-san",
    FlagType::Strings,
    "extra SANs for the server certificate, such as a load balancer's",
);
pub(super) const TIMEOUT: Flag =
    Flag::new("timeout", FlagType::Duration, "how long to wait for the cluster").default("30s");

/// The context of one setup command: its parsed arguments, and this machine's directories and
/// configuration.
pub(super) struct SetupContext<'a> {
    pub(super) flags: &'a ParsedArgs,
    /// The positional arguments before `--`.
    pub(super) arguments: Vec<String>,
    /// The flags after `--`, which are passed to the member.
    pub(super) extra_flags: MemberFlags,
    pub(super) directory: MachineDir,
    pub(super) data_dir: PathBuf,
    pub(super) loader: ConfigLoader,
}

impl<'a> SetupContext<'a> {
    /// Creates the context for `init` or `join`.
    pub(super) fn new(flags: &'a ParsedArgs) -> Result<Self, String> {
        let mut ctx = Self::locate(flags)?;
        if flags.is_set(TLS_SAN.name) {
            let list = ctx
                .extra_flags
                .remove(TLS_SAN.name)
                .into_iter()
                .chain(flags.strings(TLS_SAN.name).to_vec());
            ctx.extra_flags.insert(TLS_SAN.name.into(), Vec::from_iter(list).join(","));
        }
        if flags.has(STANDBY.name) && flags.is_set(STANDBY.name) {
            ctx.extra_flags.insert(STANDBY.name.into(), flags.bool(STANDBY.name).to_string());
        }
        if flags.is_set("token-file") && flags.string("token-file").is_empty() {
            return Err("--token-file is empty".to_owned());
        }
        if flags.is_set(DATA_DIR.name) {
            let data_dir = absolute(flags.string(DATA_DIR.name))?;
            if ctx.config_path().exists() {
                ctx.loader.check_saved(DATA_DIR.name, &data_dir.to_string_lossy())?;
            } else {
                ctx.data_dir = data_dir;
            }
        }
        Ok(ctx)
    }

    /// Creates the context for a command that takes no positional arguments, and needs a machine
    /// that is already set up.
    pub(super) fn existing(flags: &'a ParsedArgs) -> Result<Self, String> {
        if !flags.arguments.is_empty() {
            return Err("this command takes no arguments; see --help".to_owned());
        }
        let ctx = Self::locate(flags)?;
        let path = ctx.config_path();
        let missing_message = || {
            format!("{} does not exist; set --dir, or run `etcdd init` or `join`", path.display())
        };
        let advice = ctx.loader.lost_file_advice();
        path.exists().then_some(ctx).ok_or_else(|| advice.unwrap_or_else(missing_message))
    }

    /// Parses the arguments, and determines the machine directory and the data directory.
    fn locate(flags: &'a ParsedArgs) -> Result<Self, String> {
        let mut arguments: Vec<String> =
            flags.arguments.iter().map(|arg| String::from_utf8_lossy(arg).into()).collect();
        let extra_flags = parse_extra_flags(
            &arguments.split_off(flags.dash_position.unwrap_or(arguments.len())),
        )?;
        let directory = match flags.string(DIR.name) {
            "" => {
                MachineDir::default_for_user(geteuid().as_raw())
                    .ok_or("set --dir: there is no home")?
                    .0
            }
            path => path.into(),
        };
        let directory = MachineDir(absolute(directory)?);
        let data_dir = directory.file("data");
        let loader = ConfigLoader::new(&directory)?;
        let mut ctx = Self { flags, arguments, extra_flags, directory, data_dir, loader };
        if let Some(path) = ctx.loader.stored_flags()?.remove("data-dir") {
            ctx.data_dir = path.into();
        } else if ctx.is_system_dir() {
            ctx.data_dir = "/var/lib/etcdd".into();
        }
        Ok(ctx)
    }

    /// Returns whether the machine directory is the one that the packaged systemd unit uses.
    pub(super) fn is_system_dir(&self) -> bool {
        unit::uses_directory(&self.directory)
    }

    pub(super) fn config_path(&self) -> PathBuf {
        self.loader.path()
    }

    /// Returns those flags after `--` that other machines inherit when they join the cluster.
    pub(super) fn shared_flags(&self) -> MemberFlags {
        let flags = self.merged_extra_flags(&default_member_flags()).into_iter();
        flags.filter(|(name, value)| config::is_inherited(name, value)).collect()
    }

    /// Returns the flags after `--`. Feature gates and SANs are merged with the lists in `base`,
    /// instead of replacing them.
    fn merged_extra_flags(&self, base: &MemberFlags) -> MemberFlags {
        let mut flags = self.extra_flags.clone();
        for name in ["feature-gates", TLS_SAN.name] {
            let (Some(list), Some(added)) = (base.get(name), flags.get_mut(name)) else { continue };
            let name_of = |item: &str| item.split('=').next().unwrap_or(item).trim().to_owned();
            let retained = list
                .split(',')
                .filter(|item| added.split(',').all(|entry| name_of(entry) != name_of(item)));
            *added = Vec::from_iter(retained.chain([&**added]).filter(|entry| !entry.is_empty()))
                .join(",");
        }
        flags
    }

    pub(super) fn has_data(&self) -> bool {
        self.data_dir.join("member").exists()
    }

    /// Fails if the data directory or the WAL directory already contains a member's data.
    pub(super) fn check_no_data(&self) -> Result<(), String> {
        let directories = ["member", "member.replaced"].map(|name| self.data_dir.join(name));
        let wal_dir = self
            .extra_flags
            .get("wal-dir")
            .cloned()
            .or(self.loader.setting("wal-dir")?)
            .map(PathBuf::from);
        let data_path = directories.into_iter().find(|directory| directory.exists());
        let Some(data_path) = data_path.or(wal_dir.filter(|wal_dir| has_files(wal_dir))) else {
            return Ok(());
        };
        let stop_hint = if self.is_system_dir() { " (`systemctl stop etcdd`)" } else { "" };
        let path = data_path.display();
        let message = format!(
            "{path} has the data of a member; stop that member{stop_hint}, and move it away"
        );
        Err(match self.loader.lost_file_advice() {
            Some(advice) => format!("{advice}. Or, to start over: {message}"),
            None => message,
        })
    }

    /// Tells the operator that the machine is already set up, and that the command changed nothing.
    pub(super) fn report_already_set_up(&self) -> Result<(), String> {
        // Fail if the credential file is missing, because `self.credential` would generate a new
        // one.
        self.directory.credential()?;
        let credential = self.credential(None)?;
        let path = self.config_path();
        self.check_saved(&self.extra_flags)?;
        print_line(&format!(
            "This machine is already set up as {}, and nothing was changed. Its flags are in {}.",
            credential.name,
            path.display()
        ))
    }

    /// Returns the saved configuration, with the shared settings that the machine has cached.
    pub(super) fn shared_config(&self) -> Result<member::Config, String> {
        let settings = self.directory.cache().settings;
        self.loader.stored_config()?.with_live_settings(&settings).map_err(|it| it.to_string())
    }

    /// Changes one flag in the saved configuration.
    pub(super) fn save_flag(&self, name: &str, value: &str) -> Result<(), String> {
        let mut flags = self.loader.stored_flags()?;
        flags.insert(name.to_owned(), value.to_owned());
        self.loader.write(&flags)
    }

    /// Fails if one of `flags` differs from the saved configuration.
    pub(super) fn check_saved(&self, flags: &MemberFlags) -> Result<(), String> {
        let merged = self.merged_extra_flags(&self.loader.stored_flags()?).into_iter();
        merged
            .filter(|(name, _)| flags.contains_key(name))
            .try_for_each(|(name, value)| self.loader.check_saved(&name, &value))
    }

    /// Fails with `reason`, unless this process is about to become the member. A container reruns
    /// its command at each start, and its cluster may need the member, so it only gets a warning.
    pub(super) fn fail_unless_member(&self, reason: String) -> Result<(), String> {
        if !self.flags.bool(START.name) || unit::runs_member(&self.directory) {
            return Err(reason);
        }
        eprintln!("Warning: {reason}");
        Ok(())
    }

    /// Returns the machine's stored credential (name, peer URL and secret), or generates one.
    /// Without `--address`, a new credential gets the local address that routes to `peer`.
    ///
    /// Fails if `--name`, `--address` or `--port` contradicts the stored credential.
    pub(super) fn credential(&self, peer: Option<&Url>) -> Result<MachineCredential, String> {
        let address = self.flags.string(ADDRESS.name).trim_matches(['[', ']']);
        let port = self.flags.int(PORT.name);
        if self.directory.has_credential() {
            let stored = self.directory.credential()?;
            let url = parse_peer_url(&stored)?;
            let is_mismatch = self.flags.is_set(PORT.name) && port != i64::from(url.port()) - 1
                || !["", url.host()].contains(&address)
                || !["", &stored.name].contains(&self.flags.string(NAME.name));
            let path = self.directory.0.display();
            let name = &stored.name;
            let advice = match self.config_path().exists() || self.has_data() {
                true => {
                    "for a second member, choose another --dir; to change the address, run `etcdd \
                     move`, or `etcdd join` with a token and the same name and port"
                }
                false => "its setup is unfinished, so move it away; `join` then needs --replace",
            };
            let message = format!("{path} belongs to {name} at {url}; {advice}");
            return if is_mismatch { Err(message) } else { Ok(stored) };
        }
        let host =
            if address.is_empty() { detect_address(peer)?.to_string() } else { address.into() };
        let name = match self.flags.string(NAME.name) {
            "" if self.flags.is_set(PORT.name) => format!("{}-{port}", config::host_name()),
            "" => config::host_name(),
            name => name.to_owned(),
        };
        let peer_url = peer_url(&host, port)?;
        Ok(MachineCredential { secret: pki::new_secret(), name, peer_url })
    }

    /// Returns all of the member's flags. `shared` has the flags that are inherited from the
    /// cluster. The saved flags and those after `--` override them.
    pub(super) fn member_flags(
        &self,
        credential: &MachineCredential,
        shared: &MemberFlags,
    ) -> Result<MemberFlags, String> {
        let file = |name| self.directory.file(name).display().to_string();
        let fixed = [
            ("name", credential.name.clone()),
            ("data-dir", self.data_dir.display().to_string()),
            ("machine-dir", self.directory.0.display().to_string()),
            ("autopilot", "true".into()),
            ("cert-file", file(MachineDir::SERVER)),
            ("key-file", file(MachineDir::SERVER)),
            ("trusted-ca-file", file(MachineDir::CLIENT_CA)),
            ("client-cert-auth", "true".into()),
            ("peer-cert-file", file(MachineDir::PEER)),
            ("peer-key-file", file(MachineDir::PEER)),
            ("peer-trusted-ca-file", file(MachineDir::PEER_CA)),
            ("peer-client-cert-auth", "true".into()),
            // A machine that has several addresses, or is behind NAT, may connect from an address
            // that is not in its certificate.
            ("peer-skip-client-san-verification", "true".into()),
        ];
        let fixed = [&fixed[..], &address_flags(credential)?].concat();
        let mut reserved = fixed.iter().map(|(name, _)| name).chain(&RESERVED_FLAGS);
        if let Some(name) = reserved.find(|name| self.extra_flags.contains_key(**name)) {
            return Err(format!("--{name} cannot follow `--`, because this command decides it"));
        }
        let mut flags = default_member_flags();
        // The machine's file overrides the system file, so a default must not hide a value there.
        for (name, value) in flags.iter_mut().filter(|(name, _)| *name != "feature-gates") {
            if let Some(configured) = self.loader.setting(name)? {
                *value = configured;
            }
        }
        flags.extend(fixed.into_iter().map(|(name, value)| (name.to_owned(), value)));
        // Filter the shared flags, because a cluster created by release 0.1.3 also stores flags
        // that are specific to its first machine.
        flags.extend(
            shared
                .clone()
                .into_iter()
                .filter(|(name, shared_value)| config::is_inherited(name, shared_value)),
        );
        // Releases up to 0.1.5 accept an empty list of recipients, and pass it on.
        flags.retain(|name, value| name != config::RECIPIENTS_FLAG || !value.is_empty());
        flags.extend(self.loader.stored_flags()?);
        flags.extend(self.merged_extra_flags(&flags));
        config::check_retention(&self.extra_flags).map_err(|error| error.to_string())?;
        Ok(flags)
    }
}

/// Returns the listen and advertise URL flags for the address in `credential`.
pub(super) fn address_flags(
    credential: &MachineCredential,
) -> Result<[(&'static str, String); 4], String> {
    let url = parse_peer_url(credential)?;
    let [clients, peers] = listen_addresses(&url)?;
    Ok([
        ("listen-client-urls", format!("https://{clients}")),
        ("listen-peer-urls", format!("https://{peers}")),
        (
            "advertise-client-urls",
            format!("https://{}:{}", bracket_ipv6(url.host()), clients.port()),
        ),
        ("initial-advertise-peer-urls", credential.peer_url.clone()),
    ])
}

/// Returns the peer URL for a machine with this client port. The peer port is the next one.
pub(super) fn peer_url(host: &str, port: i64) -> Result<String, String> {
    if !(1..i64::from(u16::MAX)).contains(&port) {
        return Err("--port must be 1 to 65534".to_owned());
    }
    Ok(format!("https://{}:{}", bracket_ipv6(host), port + 1))
}

fn default_member_flags() -> MemberFlags {
    config::INIT_DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// Binds the member's client and peer ports. Fails if either is in use.
pub(super) fn bind_ports(credential: &MachineCredential) -> Result<Vec<TcpListener>, String> {
    let bind_one = |address: SocketAddr| {
        let describe_error = |error| {
            format!(
                "cannot listen on {address}: {error}; stop that member or program, or give a new \
                 machine another --port"
            )
        };
        TcpListener::bind(address).map_err(describe_error)
    };
    listen_addresses(&parse_peer_url(credential)?)?.into_iter().map(bind_one).collect()
}

/// Checks that the ports are free, and that the advertised address reaches this machine.
pub(super) async fn check_reachable(credential: &MachineCredential) -> Result<(), String> {
    let url = parse_peer_url(credential)?;
    let _listeners = bind_ports(credential)?;
    let connecting = tokio::net::TcpStream::connect((url.host(), url.port()));
    match tokio::time::timeout(std::time::Duration::from_secs(5), connecting).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(format!("{} does not lead to this machine; set --address", url.address())),
    }
}

pub(super) fn print_line(text: &str) -> Result<(), String> {
    writeln!(io::stdout(), "{text}").map_err(|error| format!("cannot print: {error}"))
}

/// Makes a path, such as a backup target, absolute, so that it does not depend on the member's
/// working directory. For a bucket URL, only removes trailing slashes.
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

fn parse_extra_flags(args: &[String]) -> Result<MemberFlags, String> {
    let mut args = args.iter().peekable();
    let mut flags = MemberFlags::new();
    while let Some(arg) = args.next() {
        let flag =
            arg.strip_prefix('-').ok_or("only flags can follow `--`")?.trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or_else(|| {
            (flag, args.next_if(|next| !next.starts_with("--")).map_or("true", String::as_str))
        });
        let is_path = ["backup-spill-dir", "backup-target", "wal-dir"].contains(&name);
        // An empty value typically comes from an unset shell variable.
        if value.is_empty() && ["backup-target", config::RECIPIENTS_FLAG].contains(&name) {
            return Err(format!("--{name} is empty; give it a value, or omit it"));
        }
        let is_list = ["feature-gates", config::RECIPIENTS_FLAG, TLS_SAN.name].contains(&name);
        let value = match flags.get(name) {
            Some(earlier) if is_list => format!("{earlier},{value}"),
            _ if is_path => absolute_target(value)?,
            _ => value.to_owned(),
        };
        flags.insert(name.to_owned(), value);
    }
    Ok(flags)
}

pub(super) fn parse_peer_url(credential: &MachineCredential) -> Result<Url, String> {
    credential.peer_url.parse().map_err(|error| format!("--address must be a host alone: {error}"))
}

/// Returns the client and peer listen addresses. A member that advertises a loopback address, as
/// for a local trial, listens only there. Any other member listens on all interfaces.
fn listen_addresses(url: &Url) -> Result<[SocketAddr; 2], String> {
    let host = match url.host().parse::<IpAddr>() {
        Ok(any) if any.is_unspecified() => return Err(format!("--address {any} names no machine")),
        Ok(address) if address.is_loopback() => address,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ if url.host() == "localhost" => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    Ok([url.port().saturating_sub(1), url.port()].map(|port| SocketAddr::new(host, port)))
}

/// Returns the local address that routes to `peer`, or that of the default route. Connecting a UDP
/// socket selects the route without sending a packet.
fn detect_address(peer: Option<&Url>) -> Result<IpAddr, &'static str> {
    let remote = peer.map_or(("192.0.2.1", 9), |url| (url.host(), url.port()));
    let route = |remote: SocketAddr| {
        let socket = UdpSocket::bind(if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        Some(socket.connect(remote).and_then(|()| socket.local_addr()).ok()?.ip())
    };
    remote.to_socket_addrs().into_iter().flatten().find_map(route).ok_or(
        "this machine has no default route; set --address, or --address=127.0.0.1 to try etcdd",
    )
}

pub(super) fn bracket_ipv6(host: &str) -> String {
    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.to_owned() }
}

/// Returns whether a directory contains anything other than `lost+found` and hidden files, which an
/// empty mount point may have.
fn has_files(directory: &Path) -> bool {
    let mut names =
        directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| name != "lost+found" && !name.as_encoded_bytes().starts_with(b"."))
}
