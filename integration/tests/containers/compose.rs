//! Starts the compose files of `packaging` with `docker-compose`, as an operator does.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{PATIENCE, eventually};
use tempfile::TempDir;

use crate::docker::{docker, etcdctl, image};

/// The addresses that `compose.yaml` publishes.
const ENDPOINTS: [&str; 3] =
    ["http://127.0.0.1:12379", "http://127.0.0.1:22379", "http://127.0.0.1:32379"];

/// A compose project. Dropping it removes its containers and data.
struct Composed {
    name: String,
    files: Vec<PathBuf>,
    /// The variables that the files use.
    variables: Vec<(&'static str, PathBuf)>,
}

impl Composed {
    /// The project of a file of `packaging`, which must name the image under test.
    fn of(file_name: &str) -> Self {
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
        Self { name, files: vec![file], variables: Vec::new() }
    }

    /// Runs a command. Returns its output.
    fn tell(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("docker-compose");
        for file in &self.files {
            command.arg("--file").arg(file);
        }
        command.args(["--project-name", &self.name]).args(arguments);
        command.envs(self.variables.iter().cloned());
        let output = command.output().map_err(|error| format!("docker-compose: {error}"))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        Err(format!("{arguments:?}: {}", String::from_utf8_lossy(&output.stderr)))
    }

    /// Sets the number of containers of the service `member`. Returns their client URLs.
    fn scale(&self, members: usize) -> Vec<String> {
        let scale = format!("--scale=member={members}");
        self.tell(&["up", "--detach", "--no-recreate", &scale]).expect("the project is scaled");
        let url = |nth: usize| {
            let index = format!("--index={nth}");
            let port = || self.tell(&["port", &index, "member", "2379"]);
            format!("http://{}", eventually(PATIENCE, "a published port", port))
        };
        (1..=members).map(url).collect()
    }
}

impl Drop for Composed {
    fn drop(&mut self) {
        if let Err(error) = self.tell(&["down", "--volumes", "--timeout=20"]) {
            eprintln!("{error}");
        }
    }
}

/// Both cases are in one test, because they publish the same ports.
#[test]
fn a_compose_file_starts_three_members_on_new_or_former_volumes() {
    let all = etcdctl(ENDPOINTS.map(str::to_owned).to_vec());
    let each = || all.endpoints.chunks(1).map(|endpoint| all.to(endpoint));
    let start_and_write = |composed: &Composed| {
        composed.tell(&["up", "--detach"]).expect("the project starts");
        for (nth, one) in each().enumerate() {
            eventually(PATIENCE, "a write", || one.attempt(&["put", &format!("k{nth}"), "v"]));
        }
    };
    let start_and_read = |composed: &Composed| {
        composed.tell(&["up", "--detach", "--timeout=20"]).expect("the project starts");
        for one in each() {
            let read = || one.attempt(&["get", "k", "--prefix", "--keys-only"]);
            assert_eq!(eventually(PATIENCE, "a read", read), "k0\n\nk1\n\nk2\n\n");
        }
        all.check_same_data();
    };
    start_and_write(&Composed::of("compose.yaml"));

    let mut composed = Composed::of("compose.yaml");
    let former = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/containers/former.yaml");
    composed.files.push(former);
    start_and_write(&composed);
    composed.files.pop();
    start_and_read(&composed);

    composed.tell(&["rm", "--stop", "--force", "etcd1"]).expect("the container is removed");
    docker(&["volume", "rm", &format!("{}_etcd1", composed.name)]);
    start_and_read(&composed);
}

#[test]
fn a_compose_file_scales_the_members_of_a_journal_down_to_none() {
    let folder = TempDir::new().expect("a temporary folder");
    let password = folder.path().join("password");
    fs::write(&password, "only-for-this-test\n").expect("the folder is writable");
    // Not every architecture has its loader in `/lib64`.
    let loader = if Path::new("/lib64").exists() { "/lib64" } else { "/lib" };
    let mut composed = Composed::of("compose-journal.yaml");
    let stand_in = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/containers/postgres.yaml");
    composed.files.push(stand_in);
    composed.variables = vec![
        ("JOURNAL_PASSWORD_FILE", password),
        ("LOADER_FOLDER", PathBuf::from(loader)),
        ("POSTGRES_FOLDER", harness::tools_folder().join("postgresql")),
    ];

    let all = etcdctl(composed.scale(3));
    for (nth, endpoint) in all.endpoints.iter().enumerate() {
        let (one, key) = (all.to(std::slice::from_ref(endpoint)), format!("k{nth}"));
        eventually(PATIENCE, "a write", || one.attempt(&["put", &key, "v"]));
    }
    assert_eq!(all.run(&["member", "list"]).lines().count(), 3);
    all.check_same_data();

    composed.scale(0);
    let new = etcdctl(composed.scale(1));
    let read = || new.attempt(&["get", "k", "--prefix", "--keys-only"]);
    assert_eq!(eventually(PATIENCE, "a read", read), "k0\n\nk1\n\nk2\n\n");
}
