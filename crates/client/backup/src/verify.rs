//! Verifies a backup end to end: restores it, starts a temporary member on the result, and compares
//! that member's `HashKV` with the one in the manifest.

use std::env;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{self, Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use client::{Client, Get, Keys, Options};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::pending::PendingFile;
use crate::point::RestorePoint;
use crate::restore::{RestoreOptions, RestoreOutcome, RestoredAuth, merge_chain};
use crate::source::matches_legacy_hash;
use crate::store::BackupStore;

/// How often a child process is polled. A user does not notice this delay.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the member may take to start. etcd needs a few minutes for its largest databases.
const START_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How many of a child's last output lines an error includes. The cause of a failure is at the end.
const LOG_LINES_MAX: usize = 5;
/// The TTL for leases that keys refer to, but that the backup lacks. Any value works, because the
/// member is read at a fixed revision.
const LEASE_TTL_S: i64 = 3600;

/// The name of the member's Unix socket for clients. etcd requires the form `host:port`.
const SOCKET: &str = "localhost:1";
/// The flags that are passed both to `etcdutl snapshot restore` and to the member.
const MEMBERSHIP_FLAGS: [&str; 4] = [
    "--name=verify",
    "--data-dir=data",
    "--initial-cluster=verify=unix://localhost:2",
    "--initial-advertise-peer-urls=unix://localhost:2",
];

/// The result of [`verify`], as reported by the temporary member.
#[derive(Clone, Debug)]
pub struct VerifyOutcome {
    /// The state that the member started with.
    pub restored: RestoreOutcome,
    /// The number of keys.
    pub keys: i64,
    /// The member's `HashKV`.
    pub hash: u32,
    /// Whether the backup records the cluster's hash at this revision. If so, `hash` was compared
    /// with that hash, and matched.
    pub hash_compared: bool,
}

/// Restores a backup with `etcdutl`, starts `etcdd` on it, and checks its hash. Both binaries are
/// looked up next to the running one, and then in `PATH`. If there is no `etcdd`, the `etcd` next
/// to `etcdutl` is used, as in the container image.
///
/// The member runs without authentication. It listens only on Unix sockets in a temporary
/// directory that other users cannot enter.
pub async fn verify(store: &BackupStore, point: RestorePoint) -> Result<VerifyOutcome, Error> {
    let etcdutl = find_binary("etcdutl")?;
    let etcd_alias = etcdutl.with_file_name("etcd");
    let etcdd = find_binary("etcdd")
        .or_else(|cause| etcd_alias.is_file().then_some(etcd_alias).ok_or(cause))?;
    let directory = tempfile::Builder::new()
        .prefix("etcdctl-verify-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .map_err(Error::file("create a directory in", &env::temp_dir()))?;
    let work_dir = directory.path();

    let snapshot = PendingFile::for_target(&work_dir.join("snapshot"))?;
    let restored = merge_chain(
        store,
        &snapshot,
        RestoreOptions { keeps_revocations: false, ..RestoreOptions::new(point, LEASE_TTL_S) },
        RestoredAuth::Disabled,
    )
    .await?;
    let mut command = Command::new(etcdutl);
    // The hash is that of the saved revision, which a bump would compact.
    command.args(["snapshot", "restore", "--bump-revision=0"]).arg(snapshot.path());
    ChildProcess::start(command, work_dir)?.wait().await?;
    drop(snapshot);

    let mut command = Command::new(etcdd);
    command.arg("--listen-peer-urls=unix://localhost:2");
    command
        .args(["listen", "advertise"].map(|flag| format!("--{flag}-client-urls=unix://{SOCKET}")));
    let mut member = ChildProcess::start(command, work_dir)?;
    let client = match timeout(START_TIMEOUT, member.connect(&work_dir.join(SOCKET))).await {
        Ok(client) => client?,
        Err(_) => return Err(member.error_with_log("does not serve clients")),
    };
    compare_hash(&client, restored).await
}

/// Counts the member's keys, and compares its `HashKV` with the one that the backup records.
async fn compare_hash(member: &Client, restored: RestoreOutcome) -> Result<VerifyOutcome, Error> {
    let RestoreOutcome { backup, revision, .. } = &restored;
    let to_error =
        |error| Error::new(format!("the member with backup {} fails: {error}", backup.number));
    let count = Get::new(Keys::all()).revision(*revision).count_only();
    let keys = member.get(count).await.map_err(to_error)?.count;
    let hash = member.hash_kv(*revision).await.map_err(to_error)?.hash;
    let expected = backup.hash.filter(|_| *revision == backup.revision);
    if let Some(expected) = expected.filter(|expected| *expected != hash)
        && !matches_legacy_hash(member, *revision, expected).await.map_err(to_error)?
    {
        return Err(Error::new(format!(
            "backup {} differs from the cluster: its HashKV at revision {revision} is {hash} \
             instead of {expected}; save a new backup with --full, unless the cluster is an etcd \
             that was restored with --bump-revision, whose hash always differs",
            backup.number
        )));
    }
    Ok(VerifyOutcome { restored, keys, hash, hash_compared: expected.is_some() })
}

/// Looks for a binary next to the running executable, and then in `PATH`.
fn find_binary(binary: &str) -> Result<PathBuf, Error> {
    let sibling =
        env::current_exe().into_iter().map(|current_exe| current_exe.with_file_name(binary));
    let path_variable = env::var_os("PATH").unwrap_or_default();
    // An empty `PATH` entry would select a file in the working directory.
    let directories =
        env::split_paths(&path_variable).filter(|directory| !directory.as_os_str().is_empty());
    let found =
        sibling.chain(directories.map(|directory| directory.join(binary))).find(|it| it.is_file());
    let missing = || Error::new(format!("{binary} is needed beside this program or in PATH"));
    let found = found.ok_or_else(missing)?;
    path::absolute(&found).map_err(Error::file("find", &found))
}

/// A child process. It is killed when it is dropped.
struct ChildProcess {
    child: Child,
    binary: PathBuf,
    log: PathBuf,
}

impl ChildProcess {
    fn start(mut command: Command, work_dir: &Path) -> Result<Self, Error> {
        let binary = PathBuf::from(command.get_program());
        let log = work_dir.join("log");
        let output = File::create(&log).map_err(Error::file("create", &log))?;
        // Remove the environment variables that may refer to the files or the systemd service of a
        // real member on this host.
        for (name, _) in env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"ETCD") || name == "NOTIFY_SOCKET" {
                command.env_remove(name);
            }
        }
        command.args(MEMBERSHIP_FLAGS).current_dir(work_dir);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output).spawn();
        let child = child.map_err(Error::file("run", &binary))?;
        Ok(Self { child, binary, log })
    }

    async fn wait(mut self) -> Result<(), Error> {
        loop {
            match self.exit_status()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(self.error_with_log(&format!("failed ({status})"))),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until the member responds at `socket`.
    async fn connect(&mut self, socket: &Path) -> Result<Client, Error> {
        std::os::unix::net::SocketAddr::from_pathname(socket).map_err(|cause| {
            Error::new(format!("{socket:?}: {cause}; set TMPDIR to a shorter path"))
        })?;
        let client = Client::new(Options::new([format!("unix://{}", socket.display())]))?;
        loop {
            if let Some(status) = self.exit_status()? {
                return Err(self.error_with_log(&format!("exited ({status})")));
            }
            if socket.exists() && client.status().await.is_ok() {
                return Ok(client.with_timeout(None));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn exit_status(&mut self) -> Result<Option<ExitStatus>, Error> {
        self.child.try_wait().map_err(Error::file("wait for", &self.binary))
    }

    fn error_with_log(&self, problem: &str) -> Error {
        let log =
            fs::read_to_string(&self.log).unwrap_or_else(|cause| format!("no output: {cause}"));
        let lines: Vec<_> = log.lines().collect();
        let last_lines = lines[lines.len().saturating_sub(LOG_LINES_MAX)..].join("\n");
        Error::new(format!("{:?} {problem}:\n{last_lines}", self.binary))
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Neither call fails for a child of this process, even if it has exited.
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}
