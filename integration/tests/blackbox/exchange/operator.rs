//! Applies random operator actions to a data directory. After each action, the member must serve
//! exactly the expected keys, or fail with an error that suggests a fix. `ETCDD_HISTORIES` sets the
//! number of seeds.

use fastrand::Rng;

use super::host::{Host, Keys, copy, remove};
use super::{Binaries, digests, flag, seeds};

/// The number of actions per seed. They run in rounds, each of which is a random permutation of
/// [`KINDS`].
const STEPS: usize = 40;

const KINDS: [fn(&mut Operator); 10] = [
    Operator::start_etcd,
    Operator::start_etcd,
    Operator::start_etcdd,
    Operator::kill_during_startup,
    Operator::copy,
    Operator::put_copy_back,
    Operator::remove,
    Operator::save,
    Operator::restore,
    Operator::clean_up,
];

/// The state that the operator expects a data directory to have.
#[derive(Clone, Debug, Default)]
struct ExpectedState {
    keys: Keys,
    /// Whether a server has run in the directory, or a restore has written it.
    has_member: bool,
    /// Whether etcdd, rather than etcd, has run in the directory or restored it.
    is_ours: bool,
    /// Whether etcdd was killed during startup, and no server has run since.
    is_interrupted: bool,
}

struct Operator {
    host: Host,
    random: Rng,
    ours: Binaries,
    theirs: Binaries,
    directory: ExpectedState,
    copied: Option<ExpectedState>,
    saved: Option<Keys>,
}

#[test]
fn random_operator_actions_never_yield_unexpected_data() {
    for seed in seeds() {
        let mut operator = Operator {
            host: Host::new(&["--heartbeat-interval=20", "--election-timeout=200"]),
            random: Rng::with_seed(seed),
            ours: Binaries::ours(),
            theirs: Binaries::of("3.7"),
            directory: ExpectedState::default(),
            copied: None,
            saved: None,
        };
        let mut kinds: Vec<usize> = (0..KINDS.len()).collect();
        for step in 0..STEPS {
            if step % KINDS.len() == 0 {
                operator.random.shuffle(&mut kinds);
            }
            let kind = kinds[step % KINDS.len()];
            println!("seed {seed}, step {step} of kind {kind}: {:?}", operator.directory);
            KINDS[kind](&mut operator);
            operator.check_copy();
        }
    }
}

impl Operator {
    /// Checks which keys etcdd would serve. It starts on a copy, so that the directory stays
    /// unchanged.
    fn check_copy(&mut self) {
        let probe = self.host.path("probe");
        remove(&probe);
        if self.host.root.exists() {
            copy(&self.host.root, &probe);
        }
        self.host.member().data_dir = probe;
        self.host.start_and_check(&self.ours, &self.directory.keys);
        self.host.member().kill();
        self.host.member().data_dir = self.host.root.clone();
    }

    fn write_and_stop(&mut self) {
        self.host.put(&mut self.directory.keys, &self.random.u32(..).to_string());
        self.directory.has_member = true;
        self.directory.is_interrupted = false;
        if self.random.bool() {
            self.host.member().kill();
        } else {
            self.host.member().terminate();
        }
    }

    fn start_etcd(&mut self) {
        let ExpectedState { is_ours, is_interrupted, .. } = self.directory;
        if is_ours || is_interrupted && self.host.has_placeholder() {
            let before = digests(&self.host.root);
            let release = ["3.4.23", "3.5.1", "3.6", "3.7"][self.random.usize(..4)];
            self.host.check_start_fails(&Binaries::of(release), "member/snap/db");
            assert_eq!(digests(&self.host.root), before, "etcd has changed the directory");
        } else {
            self.host.start_and_check(&self.theirs, &self.directory.keys);
            self.write_and_stop();
        }
    }

    fn start_etcdd(&mut self) {
        self.host.start_and_check(&self.ours, &self.directory.keys);
        assert!(self.host.has_placeholder());
        self.directory.is_ours = true;
        self.write_and_stop();
    }

    fn kill_during_startup(&mut self) {
        self.host.crash_at(self.random.usize(1..30));
        self.directory.is_interrupted = true;
    }

    fn copy(&mut self) {
        if self.host.root.exists() {
            copy(&self.host.root, &self.host.path("copy"));
            self.copied = Some(self.directory.clone());
        }
    }

    fn put_copy_back(&mut self) {
        if let Some(copied) = &self.copied {
            copy(&self.host.path("copy"), &self.host.root);
            self.directory = copied.clone();
        }
    }

    fn remove(&mut self) {
        let root = &self.host.root;
        remove(&if self.random.bool() { root.clone() } else { root.join("member") });
        self.directory = ExpectedState::default();
    }

    fn save(&mut self) {
        let ExpectedState { keys, has_member, is_interrupted, .. } = &self.directory;
        match self.host.save(&self.host.path("saved.db")) {
            Ok(_) => self.saved = Some(keys.clone()),
            Err((_, error)) => {
                let names_remedy = *is_interrupted && error.contains("start etcdd");
                assert!(!has_member || names_remedy, "{error}");
            }
        }
    }

    fn restore(&mut self) {
        let Some(keys) = self.saved.clone() else { return };
        let is_ours = self.random.bool();
        let file = self.host.path("saved.db");
        if self.directory.has_member {
            let binaries = if is_ours { &self.ours } else { &self.theirs };
            let (_, error) = self.host.restore(binaries, &file).expect_err("it has data");
            assert!(error.contains("not empty"), "{error}");
        }
        self.remove();
        let binaries = if is_ours { &self.ours } else { &self.theirs };
        self.host.restore(binaries, &file).expect("it is restored");
        self.directory = ExpectedState { keys, has_member: true, is_ours, is_interrupted: false };
    }

    fn clean_up(&mut self) {
        let cleaned = self.ours.attempt(&["cleanup", &flag("data-dir", &self.host.root)]);
        let ExpectedState { is_ours, is_interrupted, .. } = self.directory;
        assert!(cleaned.is_ok() == is_ours || is_interrupted, "{cleaned:?}");
        assert!(cleaned.is_err() || !self.host.root.join("member/etcd-former").exists());
    }
}
