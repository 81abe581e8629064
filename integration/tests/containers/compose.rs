//! Starts the compose files in `packaging/` with `docker-compose`, as an operator would.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{WAIT_MAX, eventually};
use tempfile::TempDir;

use crate::docker::{docker, etcdctl, image};

/// The addresses that `compose.yaml` publishes.
const ENDPOINTS: [&str; 3] =
    ["http://127.0.0.1:12379", "http://127.0.0.1:22379", "http://127.0.0.1:32379"];

/// A compose project. Dropping it removes its containers and data.
struct ComposeProject {
    name: String,
    files: Vec<PathBuf>,
    /// The environment variables that the files use.
    environment: Vec<(&'static str, PathBuf)>,
}

impl ComposeProject {
    /// Creates the project for a file in `packaging/`, which must name the image under test.
    fn from_file(file_name: &str) -> Self {
        let (name, tag) = image();
        let file =
            Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("packaging").join(file_name);
        let text = fs::read_to_string(&file).expect("the compose file can be read");
        assert!(
            text.contains(&format!("image: {name}:{tag}\n")),
            "{file_name} names another image"
        );
        let stem = file_name.trim_end_matches(".yaml");
        let name = format!("etcdd-{stem}-{}", std::process::id());
        Self { name, files: vec![file], environment: Vec::new() }
    }

    /// Runs a `docker-compose` command, and returns its output.
    fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("docker-compose");
        for file in &self.files {
            command.arg("--file").arg(file);
        }
        command.args(["--project-name", &self.name]).args(arguments);
        command.envs(self.environment.iter().cloned());
        let output = command.output().map_err(|error| format!("docker-compose: {error}"))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        Err(format!("{arguments:?}: {}", String::from_utf8_lossy(&output.stderr)))
    }

    /// Checks that a service's members compact their history, and look for corruption.
    fn check_upkeep(&self, service: &str) {
        let log = self.run(&["logs", "--no-color", service]).expect("the service has a log");
        for setting in ["auto-compaction-retention", "corrupt-check-time-interval"] {
            assert!(log.contains(&format!(r#""{setting}":"1h0m0s""#)), "{setting}: {log}");
        }
    }

    /// Sets the number of containers of the service `member`. Returns their client URLs.
    fn scale(&self, members: usize) -> Vec<String> {
        let scale = format!("--scale=member={members}");
        self.run(&["up", "--detach", "--no-recreate", &scale]).expect("the project is scaled");
        let url = |nth: usize| {
            let index = format!("--index={nth}");
            let port = || self.run(&["port", &index, "member", "2379"]);
            format!("http://{}", eventually(WAIT_MAX, "a published port", port))
        };
        (1..=members).map(url).collect()
    }
}

impl Drop for ComposeProject {
    fn drop(&mut self) {
        if let Err(error) = self.run(&["down", "--volumes", "--timeout=20"]) {
            eprintln!("{error}");
        }
    }
}

/// Both cases are in one test, because they publish the same ports.
#[test]
fn a_compose_file_starts_three_members_on_new_or_existing_volumes() {
    let all = etcdctl(ENDPOINTS.map(str::to_owned).to_vec());
    let each = || all.endpoints.chunks(1).map(|endpoint| all.to(endpoint));
    let start_and_write = |project: &ComposeProject| {
        project.run(&["up", "--detach"]).expect("the project starts");
        for (nth, one) in each().enumerate() {
            eventually(WAIT_MAX, "a write", || one.try_run(&["put", &format!("k{nth}"), "v"]));
        }
    };
    let start_and_read = |project: &ComposeProject| {
        project.run(&["up", "--detach", "--timeout=20"]).expect("the project starts");
        for one in each() {
            let read = || one.try_run(&["get", "k", "--prefix", "--keys-only"]);
            assert_eq!(eventually(WAIT_MAX, "a read", read), "k0\n\nk1\n\nk2\n\n");
        }
        all.check_same_data();
        project.check_upkeep("etcd1");
    };
    start_and_write(&ComposeProject::from_file("compose.yaml"));

    let mut project = ComposeProject::from_file("compose.yaml");
    let old_flags_file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/containers/former.yaml");
    project.files.push(old_flags_file);
    start_and_write(&project);
    project.files.pop();
    start_and_read(&project);

    project.run(&["rm", "--stop", "--force", "etcd1"]).expect("the container is removed");
    docker(&["volume", "rm", &format!("{}_etcd1", project.name)]);
    start_and_read(&project);
}

#[test]
fn a_compose_file_scales_a_journal_cluster_down_to_zero_members() {
    let directory = TempDir::new().expect("a temporary folder");
    let password = directory.path().join("password");
    fs::write(&password, "only-for-this-test\n").expect("the folder is writable");
    // Not every architecture has its dynamic loader in `/lib64`.
    let loader = if Path::new("/lib64").exists() { "/lib64" } else { "/lib" };
    let mut project = ComposeProject::from_file("compose-journal.yaml");
    let postgres_override =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/containers/postgres.yaml");
    project.files.push(postgres_override);
    project.environment = vec![
        ("JOURNAL_PASSWORD_FILE", password),
        ("LOADER_FOLDER", PathBuf::from(loader)),
        ("POSTGRES_FOLDER", harness::tools_dir().join("postgresql")),
    ];

    let all = etcdctl(project.scale(3));
    for (nth, endpoint) in all.endpoints.iter().enumerate() {
        let one = all.to(std::slice::from_ref(endpoint));
        let key = format!("k{nth}");
        eventually(WAIT_MAX, "a write", || one.try_run(&["put", &key, "v"]));
    }
    assert_eq!(all.run(&["member", "list"]).lines().count(), 3);
    all.check_same_data();

    project.check_upkeep("member");

    project.scale(0);
    let new = etcdctl(project.scale(1));
    let read = || new.try_run(&["get", "k", "--prefix", "--keys-only"]);
    assert_eq!(eventually(WAIT_MAX, "a read", read), "k0\n\nk1\n\nk2\n\n");
}
