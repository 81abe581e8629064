//! Runs a systemd unit without systemd: starts its command with its environment, and waits until
//! the service reports readiness through `sd_notify`.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use integration::{Process, WAIT_MAX};
use rustix::process::Signal;

/// A unit's command, and the environment variables from the unit and its configuration file.
#[derive(Clone, Debug)]
pub(crate) struct Unit {
    command: String,
    environment: Vec<(String, String)>,
}

/// The socket on which a service reports that it is ready.
#[derive(Debug)]
pub(crate) struct NotifySocket {
    socket: UnixDatagram,
    /// The value of `NOTIFY_SOCKET`.
    name: String,
}

/// A running service.
#[derive(Debug)]
pub(crate) struct Service {
    process: Process,
    notify: NotifySocket,
}

impl Unit {
    /// Reads a unit with `Type=notify`, and its sample configuration file.
    pub(crate) fn read(unit: &Path, configuration: &Path) -> Self {
        let text = fs::read_to_string(unit).expect("the unit can be read");
        let all = |key: &str| -> Vec<String> {
            let values = text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
            values.map(str::to_owned).collect()
        };
        assert_eq!(all("Type"), ["notify"]);
        assert_eq!(
            all("EnvironmentFile"),
            ["-/etc/etcdd/etcdd.conf", "-/etc/etcdd/machine/etcdd.conf"]
        );
        let [command] = all("ExecStart").try_into().expect("the unit has one command");
        let settings = fs::read_to_string(configuration).expect("the configuration can be read");
        let settings = settings.lines().map(str::to_owned).filter(|line| !line.starts_with('#'));
        let settings = settings.filter(|line| !line.is_empty());
        let environment = all("Environment").into_iter().chain(settings).map(|line| {
            let (name, value) = line.split_once('=').expect("a variable has a value");
            (name.to_owned(), value.to_owned())
        });
        Self { command, environment: environment.collect() }
    }

    /// Replaces the value of an environment variable that the unit sets.
    pub(crate) fn override_env(mut self, name: &str, value: &str) -> Self {
        let variable = self.environment.iter_mut().find(|(known, _)| known == name);
        value.clone_into(&mut variable.unwrap_or_else(|| panic!("the unit does not set {name}")).1);
        self
    }

    /// Adds an environment variable that the unit does not set.
    pub(crate) fn add_env(mut self, name: &str, value: &str) -> Self {
        assert!(
            self.environment.iter().all(|(known, _)| known != name),
            "the unit already sets {name}"
        );
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Starts the service without waiting until it is ready. Its binary is taken from `bin_dir`
    /// instead of `/usr/local/bin`.
    pub(crate) fn start(&self, bin_dir: &Path, log: &Path, notify: NotifySocket) -> Service {
        let mut words = self.command.split(' ');
        let binary = words.next().and_then(|binary| binary.strip_prefix("/usr/local/bin/"));
        let binary = bin_dir.join(binary.expect("the program is in /usr/local/bin"));
        let mut command = Command::new(binary);
        command.args(words).env_clear().envs(self.environment.iter().cloned());
        command.env("NOTIFY_SOCKET", &notify.name);
        Service { process: Process::spawn(&mut command, Some(log)), notify }
    }
}

impl NotifySocket {
    /// Binds a socket at a path in the file system.
    pub(crate) fn bind_path(path: PathBuf) -> Self {
        let socket = UnixDatagram::bind(&path).expect("the path is free");
        let name = path.to_str().expect("temporary paths are UTF-8").to_owned();
        Self::new(socket, name)
    }

    /// Binds a socket with an abstract name, as newer releases of systemd do.
    pub(crate) fn bind_abstract(name: &str) -> Self {
        let address = SocketAddr::from_abstract_name(name).expect("the name is short enough");
        let socket = UnixDatagram::bind_addr(&address).expect("the name is free");
        Self::new(socket, format!("@{name}"))
    }

    fn new(socket: UnixDatagram, name: String) -> Self {
        socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout can be set");
        Self { socket, name }
    }
}

impl Service {
    /// Waits until the service reports that it is ready.
    pub(crate) fn wait_until_ready(&self) {
        let mut message = [0; 256];
        let length = loop {
            match self.notify.socket.recv(&mut message) {
                // A signal interrupts a `recv` that has a timeout, even if the signal is ignored.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                other => break other,
            }
        };
        let length = length.unwrap_or_else(|error| {
            panic!(
                "the service does not report that it is ready: {error}\n{}",
                self.process.tail(20)
            )
        });
        assert_eq!(&message[..length], b"READY=1");
    }

    /// Stops the service with SIGTERM, as systemd does. Returns the socket for the next start.
    pub(crate) fn stop(mut self) -> (ExitStatus, NotifySocket) {
        self.process.signal(Signal::TERM);
        let status = self.process.wait(WAIT_MAX).expect("the service exits");
        (status, self.notify)
    }
}

#[test]
fn the_unit_is_sandboxed_and_waits_for_network_mounts() {
    let unit = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/etcdd.service");
    // The threshold is an exposure of 2.5 out of 10.
    let rating = ["security", "--offline=true", "--threshold=25", unit];
    integration::succeed(Command::new("systemd-analyze").args(rating));
    let text = fs::read_to_string(unit).expect("the unit can be read");
    assert!(text.lines().any(|line| line == "After=remote-fs.target"));
}
