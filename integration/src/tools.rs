//! Locates the binaries that tests run: the server under test, the previous release, and the
//! tools that `integration/setup` installs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

use harness::installed;

/// The Git commit of the previous release, 0.1.5. Clusters upgrade from it one member at a time.
pub const PREVIOUS_RELEASE: &str = "d46400e";

/// A server binary: etcdd or upstream etcd.
#[derive(Clone, Debug)]
pub struct Server {
    /// The path of the binary.
    pub path: PathBuf,
    /// The etcd version that `--version` prints, such as 3.7.1.
    pub version: (u32, u32, u32),
}

impl Server {
    /// Returns the server that `ETCDD_BIN` names, or else the etcdd of the same build as this test.
    pub fn under_test() -> &'static Self {
        static SERVER: LazyLock<Server> = LazyLock::new(|| {
            let path = env::var_os("ETCDD_BIN").map_or_else(built_etcdd, PathBuf::from);
            Server::at(path)
        });
        &SERVER
    }

    /// Whether the components that these flags select are compiled in. Runs the server with an
    /// invalid data directory, so that it exits immediately. The server reports a missing component
    /// before it opens the directory.
    pub fn has_components(&self, flags: &[&str]) -> bool {
        let mut command = Command::new(&self.path);
        let output = command.args(flags).arg("--data-dir=/dev/null/nowhere").output();
        let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        assert!(!output.status.success(), "{command:?} succeeded with an invalid data directory");
        !String::from_utf8_lossy(&output.stderr).contains("is not compiled in")
    }

    /// Returns the server of the previous release: `COMMIT/etcdd` in the directory that
    /// `ETCDD_RELEASES` names. If that file does not exist, the server is built from this
    /// repository's Git history and cached in the tools directory.
    pub fn of_previous_release() -> Self {
        let releases_dir = env::var_os("ETCDD_RELEASES");
        let prebuilt = releases_dir
            .map(|releases_dir| Path::new(&releases_dir).join(PREVIOUS_RELEASE).join("etcdd"));
        let built = || Tools::installed().build_release(PREVIOUS_RELEASE);
        Self::at(prebuilt.filter(|path| path.exists()).unwrap_or_else(built))
    }

    /// Returns the server at this path. Runs it once with `--version`.
    pub fn at(path: PathBuf) -> Self {
        let output = Command::new(&path).arg("--version").output().unwrap_or_else(|error| {
            panic!(
                "no server at {}: {error}; build etcdd (cargo build -p etcdd) or set ETCDD_BIN",
                path.display()
            )
        });
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let version = text
            .split_whitespace()
            .find_map(parse_version)
            .unwrap_or_else(|| panic!("{} --version prints no version: {text}", path.display()));
        Self { path, version }
    }

    /// Returns the path of another binary from the same build, such as `etcdctl`.
    pub fn sibling(&self, name: &str) -> PathBuf {
        let path = self.path.with_file_name(name);
        assert!(path.exists(), "{} is missing: run cargo build", path.display());
        path
    }

    /// Returns the log message that the server prints when it has joined its cluster and serves
    /// clients.
    pub fn ready_line(&self) -> &'static str {
        if self.version < (3, 5, 0) { "serving client traffic" } else { harness::READY_LINE }
    }

    /// Returns the major and minor version, such as `3.6`.
    pub fn minor_version(&self) -> String {
        format!("{}.{}", self.version.0, self.version.1)
    }

    /// Whether this is etcdd rather than upstream etcd, whose binary is called `etcd`.
    pub fn is_etcdd(&self) -> bool {
        self.path.file_name().is_some_and(|name| name != "etcd")
    }
}

/// Runs a step of building a release.
fn run_build_step(command: &mut Command) {
    let status = command.status().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {status}; without the Git history, set ETCDD_RELEASES");
}

fn parse_version(word: &str) -> Option<(u32, u32, u32)> {
    let mut numbers = word.splitn(3, '.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??, numbers.next()??))
}

/// Returns the path of the etcdd from the same build.
fn built_etcdd() -> PathBuf {
    harness::profile_dir().join("etcdd")
}

/// The tools that `integration/setup` has installed.
#[derive(Clone, Debug)]
pub struct Tools {
    root: PathBuf,
}

impl Tools {
    /// Returns the tools in the directory that `ETCDD_TOOLS` names, or else in the user's cache.
    pub fn installed() -> Self {
        Self { root: harness::tools_dir() }
    }

    /// Returns the path of upstream `etcdctl` of an installed release: 3.4.23, 3.5.1, 3.6 or 3.7.
    pub fn etcdctl(&self, version: &str) -> PathBuf {
        installed(&format!("etcd-{version}/bin/etcdctl"))
    }

    /// Returns the path of upstream etcd of an installed release: 3.4.23, 3.5.1, 3.6 or 3.7.
    /// `integration/setup migration` also installs the newest 3.5.
    pub fn etcd(&self, version: &str) -> PathBuf {
        if version == "3.7" {
            return self.etcd_3_7();
        }
        installed(&format!("etcd-{version}/bin/etcd"))
    }

    /// Returns the path of etcd 3.7, the release with which etcdd is compatible.
    pub fn etcd_3_7(&self) -> PathBuf {
        installed("etcd-3.7/etcd")
    }

    /// Returns the path of a Python interpreter that has the JSON gateway clients `etcd3gw`, `tooz`
    /// and `patroni`.
    pub fn python_over_json(&self) -> PathBuf {
        installed("python-over-json/bin/python")
    }

    /// Returns the directory with the PostgreSQL binaries.
    pub fn postgresql(&self) -> PathBuf {
        installed("postgresql/bin")
    }

    /// Returns the directory with `prometheus` and `promtool`.
    pub fn prometheus(&self) -> PathBuf {
        installed("prometheus/bin")
    }

    /// Returns the directory with `kubeadm`, `kube-apiserver` and `kubectl`, which
    /// `integration/setup kubernetes` installs.
    pub fn kubernetes(&self) -> PathBuf {
        installed("kubernetes/bin")
    }

    /// Returns the path of the test application `client-go` or `client-rust`.
    pub fn client(&self, name: &str) -> PathBuf {
        installed(&format!("bin/{name}"))
    }

    /// Builds the command that runs the Java test application.
    pub fn java_client(&self) -> Command {
        let classes = installed("java/classes");
        let libraries = installed("java/dependency");
        let mut command = Command::new("java");
        command.arg("-cp").arg(format!("{}:{}/*", classes.display(), libraries.display()));
        command.arg("Main");
        command
    }

    /// Builds the binaries at this commit, unless they are cached. Returns the path of etcdd.
    fn build_release(&self, commit: &str) -> PathBuf {
        // Releases share their intermediate build files, and Cargo distinguishes their sources only
        // by modification time. So each release is unpacked with the current time, and the lock
        // ensures that this happens after the previous build.
        fs::create_dir_all(&self.root).expect("the tools directory can be created");
        let lock = fs::File::create(self.root.join(".releases.lock"));
        let _lock = lock.and_then(|file| file.lock().map(|()| file)).expect("a file is locked");
        let root = self.root.join(format!("etcdd-{commit}"));
        let server = root.join("target/debug/etcdd");
        let binaries = ["etcdd", "etcdctl", "etcdutl"];
        if !binaries.iter().all(|name| server.with_file_name(name).exists()) {
            let source = root.join("source");
            // An earlier attempt may have been interrupted.
            drop(fs::remove_dir_all(&source));
            fs::create_dir_all(&source).expect("the folder for the release can be created");
            let archive = root.join("source.tar");
            // Git must run in the repository root, because it only archives the current directory.
            let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
            let mut git = Command::new("git");
            git.current_dir(repository).args(["archive", "--output"]).arg(&archive);
            run_build_step(git.arg(commit));
            run_build_step(Command::new("tar").arg("-xmf").arg(&archive).arg("-C").arg(&source));
            let mut cargo = Command::new("cargo");
            cargo.current_dir(&source).env("CARGO_TARGET_DIR", root.join("target"));
            // Reuse the workspace's build directory and profile, in which most dependencies are
            // already compiled.
            let etcdd = built_etcdd();
            let shared = etcdd.ancestors().nth(2).expect("programs are in target/<profile>");
            cargo.env("CARGO_BUILD_BUILD_DIR", shared).env("CARGO_INCREMENTAL", "0");
            cargo.args(["--config", "profile.dev.debug=false"]);
            // The release's own crates need a profile that differs from ours. Otherwise their
            // artifacts would have the same file names, and Cargo would link old code into the next
            // workspace build.
            cargo.args(["--config", "profile.dev.debug-assertions=false"]);
            cargo.args(["--config", "profile.dev.package.'*'.debug-assertions=true"]);
            cargo.args(["build", "--locked"]).args(binaries.map(|name| format!("--bin={name}")));
            run_build_step(&mut cargo);
        }
        server
    }
}
