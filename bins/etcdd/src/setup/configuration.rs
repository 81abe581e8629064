//! Loads a machine's configuration as its member gets it. Every command reads it through here.
//!
//! Later sources override earlier ones:
//!
//! 1. `/etc/etcdd/etcdd.conf`, for the directory that the packaged unit reads;
//! 2. this process's environment, unless systemd runs the member;
//! 3. `etcdd.conf` in the machine's directory, which `init` and `join` write.

use std::collections::BTreeMap;
use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use member::Config;
use pki::{MachineDir, Variables};

use super::unit;

const SYSTEM_CONFIG_PATH: &str = "/etc/etcdd/etcdd.conf";

/// The configuration as it was last written here. An operator can restore a damaged one from it.
const ORIGINAL_COPY: &str = "etcdd.conf.orig";

/// This file exists while a new configuration has not been verified.
pub(super) const UNVERIFIED_MARKER: &str = "unverified";

/// Without one of these flags, a member would serve other data, or serve it without TLS.
const REQUIRED_FLAGS: [&str; 6] = [
    "cert-file",
    "data-dir",
    "listen-client-urls",
    "listen-peer-urls",
    "machine-dir",
    "peer-trusted-ca-file",
];

/// The flags that would replace the cluster, or the settings that protect it.
pub(super) const RESERVED_FLAGS: [&str; 7] = [
    "autopilot-founders",
    "autopilot-restore",
    "backup-identity-file",
    "config-file",
    "force-new-cluster",
    "force-new-cluster-on",
    "initial-cluster",
];

/// How the variables for each kind of bucket begin.
const CLOUD_ENV_PREFIXES: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];

/// The values of a member's flags, by their names.
pub(super) type MemberFlags = BTreeMap<String, String>;

/// The sources of a machine's configuration.
pub(super) struct ConfigLoader {
    directory: MachineDir,
    /// The variables that the machine's own file overrides.
    base_vars: Variables,
}

impl ConfigLoader {
    /// Reads the system's file at once, because `etcdd verify` gives up root afterwards.
    pub(super) fn new(directory: &MachineDir) -> Result<Self, String> {
        let (path, mut base) = (Path::new(SYSTEM_CONFIG_PATH), Variables::new());
        if unit::uses_directory(directory) && path.exists() {
            let ignored;
            (base, ignored) = pki::read_valid_variables(path)?;
            ignored.iter().for_each(|why| eprintln!("Warning: {why}"));
        }
        if !unit::runs_member(directory) {
            base.extend(process_env());
        } else if base.get(&env_var_name("config-file")).is_some_and(|file| !file.is_empty()) {
            let machine_file = directory.file(MachineDir::CONFIGURATION);
            eprintln!(
                "Warning: with ETCD_CONFIG_FILE in {SYSTEM_CONFIG_PATH}, the member ignores {}",
                machine_file.display()
            );
        }
        base.remove(&env_var_name("config-file"));
        Ok(Self { directory: directory.clone(), base_vars: base })
    }

    /// The path of the machine's own file.
    pub(super) fn path(&self) -> PathBuf {
        self.directory.file(MachineDir::CONFIGURATION)
    }

    /// What to do if the machine was set up, but its own file is gone.
    pub(super) fn lost_file_advice(&self) -> Option<String> {
        let (path, original) = (self.path(), self.directory.file(ORIGINAL_COPY));
        (!path.exists() && original.exists()).then(|| {
            format!("{} is missing; restore it from {}", path.display(), original.display())
        })
    }

    /// All variables of the member.
    pub(super) fn env_vars(&self) -> Result<Variables, String> {
        Ok(self.base_vars.clone().into_iter().chain(self.file_vars()?).collect())
    }

    /// The value that the member has for a flag, from any source.
    pub(super) fn setting(&self, flag: &str) -> Result<Option<String>, String> {
        Ok(self.env_vars()?.remove(&env_var_name(flag)).filter(|value| !value.is_empty()))
    }

    /// The flags in the machine's own file, if there is one.
    pub(super) fn stored_flags(&self) -> Result<MemberFlags, String> {
        let flag = |name: &str| Some(name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"));
        let variables = self.file_vars()?.into_iter();
        Ok(variables.filter_map(|(name, value)| Some((flag(&name)?, value))).collect())
    }

    /// The member's configuration with these flags. Unknown flags are errors, but a member ignores
    /// unknown variables.
    pub(super) fn config_with(&self, flags: &MemberFlags) -> Result<Config, String> {
        let (mut variables, stored) = (self.env_vars()?, self.stored_flags()?);
        let changed =
            Vec::from_iter(flags.iter().filter(|(name, it)| stored.get(*name) != Some(it)));
        // The packaged file describes a static cluster, which a member with data ignores.
        let unused = RESERVED_FLAGS.into_iter().chain(["initial-cluster-state"]);
        for name in unused.chain(changed.iter().map(|(name, _)| name.as_str())) {
            variables.remove(&env_var_name(name));
        }
        let args = changed.iter().map(|(name, value)| format!("--{name}={value}"));
        let config = match config::parse(args, variables).map_err(|error| error.to_string())? {
            config::Invocation::Run(settings) => Config::from_settings(&settings),
            _ => return Err("--help and --version cannot follow `--`".to_owned()),
        };
        let config = config.map_err(|error| error.to_string())?;
        member::Assembly::usual().check(&config).map_err(|error| error.to_string())?;
        Ok(config)
    }

    /// The member's configuration as it is.
    pub(super) fn stored_config(&self) -> Result<Config, String> {
        self.config_with(&MemberFlags::new())
    }

    /// Starts this command again with the member's credentials for a bucket, unless it has its own.
    /// A running process cannot safely change its environment.
    pub(super) fn reexec_with_cloud_credentials(&self) -> Result<(), String> {
        let (process_vars, mut variables) = (process_env(), self.env_vars()?);
        let is_missing = |prefix: &&str| process_vars.keys().all(|name| !name.starts_with(prefix));
        let missing = Vec::from_iter(CLOUD_ENV_PREFIXES.into_iter().filter(is_missing));
        variables.retain(|name, _| missing.iter().any(|prefix| name.starts_with(prefix)));
        if variables.is_empty() {
            return Ok(());
        }
        let executable = env::current_exe().map_err(|error| error.to_string())?;
        let error = Command::new(executable).args(env::args_os().skip(1)).envs(variables).exec();
        Err(format!("cannot run with the variables for the bucket: {error}"))
    }

    /// Writes the variables of `etcdctl` and of the member.
    pub(super) fn write(&self, flags: &MemberFlags) -> Result<(), String> {
        self.directory.write_etcdctl_env(&flags["advertise-client-urls"])?;
        self.directory.set(UNVERIFIED_MARKER, Some(""))?;
        // The file can have other variables, such as the credentials for a bucket.
        let mut variables = self.file_vars()?;
        variables.extend(flags.iter().map(|(name, it)| (env_var_name(name), it.clone())));
        let comment = "The flags of this machine's member. Restart it after a change. Values from \
                       `etcdctl config set` override them.";
        pki::write_variables(&self.directory.file(ORIGINAL_COPY), comment, &variables)?;
        Ok(pki::write_variables(&self.path(), comment, &variables)?)
    }

    fn file_vars(&self) -> Result<Variables, String> {
        let path = self.path();
        if !path.exists() {
            return Ok(Variables::new());
        }
        let variables = pki::read_variables(&path)?;
        let mut names = REQUIRED_FLAGS.into_iter().map(env_var_name);
        let Some(missing) = names.find(|it| variables.get(it).is_none_or(String::is_empty)) else {
            return Ok(variables);
        };
        let restore_source = match self.directory.file(ORIGINAL_COPY) {
            original if original.exists() => original.display().to_string(),
            _ => "a backup, or adapt that of another machine".to_owned(),
        };
        Err(format!(
            "{} is incomplete: it lacks {missing}; restore it from {restore_source}",
            path.display()
        ))
    }
}

fn env_var_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

/// The variables of this process. A member ignores those that are not UTF-8, too.
fn process_env() -> Variables {
    env::vars_os()
        .filter_map(|(name, it)| name.into_string().ok().zip(it.into_string().ok()))
        .collect()
}
