//! Writes log lines to the systemd journal with its native protocol: one datagram of fields per
//! line.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use config::LogLevel;

use crate::log::error::LogOutputError;

/// The path of journald's socket.
pub(super) const SOCKET: &str = "/run/systemd/journal/socket";

/// Returns the syslog identifier, for `journalctl --identifier`. As in etcd, it is the binary's
/// file name.
fn identifier() -> String {
    let binary = std::env::args_os().next().map(PathBuf::from);
    let name = binary.as_deref().and_then(Path::file_name);
    name.map_or_else(|| "etcdd".to_owned(), |name| name.to_string_lossy().into_owned())
}

/// A client of the systemd journal.
#[derive(Debug)]
pub(super) struct SystemdJournal {
    /// Left unconnected, so that messages still arrive after journald restarts.
    socket: UnixDatagram,
    path: PathBuf,
    identifier: String,
}

impl SystemdJournal {
    /// Checks that journald listens at `path`. The error message matches etcd's.
    pub(super) fn open(path: &Path) -> Result<Self, LogOutputError> {
        let connected = UnixDatagram::unbound().and_then(|socket| socket.connect(path));
        let socket = connected.and_then(|()| UnixDatagram::unbound()).map_err(|error| {
            let path = path.display();
            let error = go::os_error_message(&error);
            LogOutputError::Journal { path: path.to_string(), error }
        })?;
        Ok(Self { socket, path: path.to_owned(), identifier: identifier() })
    }

    /// Sends one log line. `caller` is its source location, as `crate/file.rs:line`.
    pub(super) fn send(&self, level: LogLevel, caller: &str, line: &str) -> io::Result<()> {
        let (package, _) = caller.rsplit_once('/').unwrap_or((".", caller));
        let mut message = Vec::new();
        for (name, value) in [
            ("PRIORITY", priority(level)),
            ("MESSAGE", line.trim_end()),
            ("PACKAGE", package),
            ("SYSLOG_IDENTIFIER", &self.identifier),
        ] {
            push_field(&mut message, name, value);
        }
        match self.socket.send_to(&message, &self.path) {
            Ok(_) => Ok(()),
            Err(error) if is_too_long(&error) => self.send_as_memfd(&message),
            Err(error) => Err(error),
        }
    }

    /// Sends a message that is too large for a datagram, by passing a memfd. journald accepts the
    /// memfd only if it is sealed.
    fn send_as_memfd(&self, message: &[u8]) -> io::Result<()> {
        use std::io::Write as _;
        use std::os::fd::AsFd as _;

        use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
        use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let mut file = std::fs::File::from(memfd_create("etcdd-log", flags)?);
        file.write_all(message)?;
        let seals = SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE | SealFlags::SEAL;
        fcntl_add_seals(&file, seals)?;
        let socket = UnixDatagram::unbound()?;
        socket.connect(&self.path)?;
        let files = [file.as_fd()];
        let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(control.push(SendAncillaryMessage::ScmRights(&files)), "the space is for one file");
        sendmsg(&socket, &[], &mut control, SendFlags::empty())?;
        Ok(())
    }
}

fn is_too_long(error: &io::Error) -> bool {
    let errors = [rustix::io::Errno::MSGSIZE, rustix::io::Errno::NOBUFS];
    errors.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Returns the syslog priority of a level.
fn priority(level: LogLevel) -> &'static str {
    match level {
        LogLevel::Debug => "7",
        LogLevel::Info => "6",
        LogLevel::Warn => "4",
        LogLevel::Error => "3",
        LogLevel::Panic | LogLevel::Fatal => "2",
    }
}

/// Appends a field to a message. A multiline value is prefixed with its length.
fn push_field(message: &mut Vec<u8>, name: &str, value: &str) {
    message.extend(name.as_bytes());
    if value.contains('\n') {
        message.push(b'\n');
        message.extend(u64::try_from(value.len()).expect("a length has 64 bits").to_le_bytes());
    } else {
        message.push(b'=');
    }
    message.extend(value.as_bytes());
    message.push(b'\n');
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::{SystemdJournal, push_field};
    use config::LogLevel;

    #[test]
    fn the_journal_receives_fields() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("socket");
        let error = SystemdJournal::open(&path).expect_err("there is no journal").to_string();
        assert!(error.starts_with("can't find journal (dial unixgram /"), "{error}");
        assert!(error.ends_with("socket: connect: no such file or directory)"), "{error}");

        let listener = UnixDatagram::bind(&path).expect("the address is free");
        let journal = SystemdJournal::open(&path).expect("there is a listener");
        journal.send(LogLevel::Warn, "server/run.rs:7", "{\"a\":1}\n").expect("it is sent");
        let mut buffer = [0; 512];
        let length = listener.recv(&mut buffer).expect("a message was sent");
        let text = String::from_utf8_lossy(&buffer[..length]);
        let (fields, identifier) = text.split_once("SYSLOG_IDENTIFIER=").expect("it is present");
        assert_eq!(fields, "PRIORITY=4\nMESSAGE={\"a\":1}\nPACKAGE=server\n");
        assert!(identifier.len() > 1 && identifier.ends_with('\n'), "{identifier}");

        // After a restart, journald has a new socket at the same path.
        drop(listener);
        std::fs::remove_file(&path).expect("it exists");
        journal.send(LogLevel::Info, "a.rs:1", "lost").expect_err("no journal listens").to_string();
        let listener = UnixDatagram::bind(&path).expect("the address is free");
        journal.send(LogLevel::Info, "a.rs:1", "arrives").expect("it is sent");
        let length = listener.recv(&mut buffer).expect("a message was sent");
        assert!(buffer[..length].starts_with(b"PRIORITY=6\nMESSAGE=arrives\nPACKAGE=.\n"));
    }

    #[test]
    fn a_long_line_is_sent_as_a_file() {
        use std::io::{IoSliceMut, Read as _, Seek as _};

        use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("socket");
        let listener = UnixDatagram::bind(&path).expect("the address is free");
        let journal = SystemdJournal::open(&path).expect("there is a listener");
        let long = "x".repeat(16 << 20);
        journal.send(LogLevel::Info, "a.rs:1", &long).expect("it is sent");
        let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut buffer = [0; 16];
        let mut slices = [IoSliceMut::new(&mut buffer)];
        let received = recvmsg(&listener, &mut slices, &mut control, RecvFlags::empty());
        assert_eq!(received.expect("a message was sent").bytes, 0);
        let files = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        let mut file = std::fs::File::from(files.expect("a file was sent"));
        let mut text = String::new();
        file.rewind().expect("it is a file");
        file.read_to_string(&mut text).expect("it is text");
        assert!(text.starts_with(&format!("PRIORITY=6\nMESSAGE={long}\nPACKAGE=.\n")));
    }

    #[test]
    fn multiline_values_are_length_prefixed() {
        let mut message = Vec::new();
        push_field(&mut message, "MESSAGE", "a\nb");
        assert_eq!(message, b"MESSAGE\n\x03\0\0\0\0\0\0\0a\nb\n");
    }
}
