//! Loads a machine's configuration exactly as its member will see it. The configuration consists of
//! `ETCD_*` environment variables, and every setup command (`init`, `join`, `move` and `verify`)
//! reads it through this module.
//!
//! Later sources override earlier ones:
//!
//! 1. `/etc/etcdd/etcdd.conf`, if the machine directory is the one that the packaged systemd unit
//!    uses;
//! 2. this process's environment, unless systemd runs the member;
//! 3. `etcdd.conf` in the machine directory, which `init` and `join` write.

use std::collections::BTreeMap;
use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use autopilot::settings;
use config::StartupNotice;
use member::Config;
use pki::{MachineDir, Variables};

use super::unit;

/// A copy of `etcdd.conf` as the setup commands last wrote it. An operator can restore a damaged
/// file from it.
const ORIGINAL_COPY: &str = "etcdd.conf.orig";

/// A marker file that exists until a new configuration has passed `etcdd verify`.
pub(super) const UNVERIFIED_MARKER: &str = "unverified";

/// The flags that `etcdd.conf` must set. Without any one of them, the member would serve the wrong
/// data, or serve without TLS.
const REQUIRED_FLAGS: [&str; 6] = [
    "cert-file",
    "data-dir",
    "listen-client-urls",
    "listen-peer-urls",
    "machine-dir",
    "peer-trusted-ca-file",
];

/// The flags that cannot be passed after `--`, because they would replace the cluster or the
/// settings that protect it.
pub(super) const RESERVED_FLAGS: [&str; 7] = [
    "autopilot-founders",
    "autopilot-restore",
    "backup-identity-file",
    "config-file",
    "force-new-cluster",
    "force-new-cluster-on",
    "initial-cluster",
];

/// The prefixes of the environment variables that configure each object storage provider.
const CLOUD_ENV_PREFIXES: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];

/// A member's flags, as a map from name to value.
pub(super) type MemberFlags = BTreeMap<String, String>;

/// Merges the sources of a machine's configuration, and writes its `etcdd.conf`.
pub(super) struct ConfigLoader {
    directory: MachineDir,
    /// The variables from the system file and the process environment. The machine's `etcdd.conf`
    /// overrides them.
    base_vars: Variables,
    /// The variables from the system file alone.
    system_vars: Variables,
}

impl ConfigLoader {
    /// Creates a loader. It reads the system file immediately, because `etcdd verify` drops
    /// root privileges afterwards.
    pub(super) fn new(directory: &MachineDir) -> Result<Self, String> {
        let path = Path::new(MachineDir::SYSTEM_CONFIGURATION);
        let mut base = Variables::new();
        if unit::uses_directory(directory) && path.exists() {
            base = settings::read_file(path)?;
        }
        let system_vars = base.clone();
        if unit::runs_member(directory) {
            check_no_config_file(path, &base)?;
        } else {
            base.extend(process_env());
        }
        base.remove(&env_var_name("config-file"));
        Ok(Self { directory: directory.clone(), base_vars: base, system_vars })
    }

    /// Returns the path of the machine's `etcdd.conf`.
    pub(super) fn path(&self) -> PathBuf {
        self.directory.file(MachineDir::CONFIGURATION)
    }

    /// Returns recovery advice if the machine was set up, but its `etcdd.conf` is missing.
    pub(super) fn lost_file_advice(&self) -> Option<String> {
        let path = self.path();
        let original = self.directory.file(ORIGINAL_COPY);
        (!path.exists() && original.exists()).then(|| {
            format!("{} is missing; restore it from {}", path.display(), original.display())
        })
    }

    /// Returns the member's environment variables, merged from all sources.
    pub(super) fn env_vars(&self) -> Result<Variables, String> {
        Ok(self.base_vars.clone().into_iter().chain(self.file_vars()?).collect())
    }

    /// Returns the effective value of a flag, from any source.
    pub(super) fn setting(&self, flag: &str) -> Result<Option<String>, String> {
        Ok(self.env_vars()?.remove(&env_var_name(flag)).filter(|value| !value.is_empty()))
    }

    /// Fails unless the saved configuration has this value for `flag`, because a machine that is
    /// set up ignores a command's flags. The value from the setup is accepted too, so that a
    /// container can rerun its command after an operator has edited the file.
    pub(super) fn check_saved(&self, flag: &str, value: &str) -> Result<(), String> {
        if ["force-new-cluster", "force-new-cluster-on"].contains(&flag) {
            return Err("to force, this command takes --force-new-cluster without a value".into());
        }
        let name = env_var_name(flag);
        let original = self.directory.file(ORIGINAL_COPY);
        if self.setting(flag)?.unwrap_or_default() == value
            || pki::read_variables(&original)
                .is_ok_and(|it| it.get(&name).is_some_and(|it| it == value))
        {
            return Ok(());
        }
        Err(format!(
            "this machine is already set up, so --{flag} would have no effect; omit it, or set \
             {name} in {} first",
            self.path().display()
        ))
    }

    /// Fails if a file has an `ETCD_*` variable that sets no flag. The member only logs those, as
    /// etcd does.
    pub(super) fn check_variables_are_known(&self) -> Result<(), String> {
        let mut variables = self.system_vars.clone();
        variables.extend(self.file_vars()?);
        variables.remove(&env_var_name("config-file"));
        let parsed = config::parse([""; 0].map(String::from), variables);
        let config::Invocation::Run(settings) = parsed.map_err(|error| error.to_string())? else {
            return Ok(());
        };
        settings.notices.iter().try_for_each(|notice| match notice {
            StartupNotice::UnknownVariable(assignment) => {
                let name = assignment.split_once('=').map_or(&**assignment, |(name, _)| name);
                Err(format!("{name} in etcdd.conf sets no flag; correct or remove it"))
            }
            _ => Ok(()),
        })
    }

    /// Returns the flags in the machine's `etcdd.conf`, or none if the file does not exist.
    pub(super) fn stored_flags(&self) -> Result<MemberFlags, String> {
        let flag = |name: &str| Some(name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"));
        let variables = self.file_vars()?.into_iter();
        Ok(variables.filter_map(|(name, value)| Some((flag(&name)?, value))).collect())
    }

    /// Builds and validates the member's configuration, with `flags` as overrides. An unknown flag
    /// is an error, whereas an unknown environment variable is ignored, as it is by the member.
    pub(super) fn config_with(&self, flags: &MemberFlags) -> Result<Config, String> {
        let mut variables = self.env_vars()?;
        let stored = self.stored_flags()?;
        let changed = Vec::from_iter(
            flags.iter().filter(|(name, new_value)| stored.get(*name) != Some(new_value)),
        );
        // The packaged system file has bootstrap flags for a manually configured cluster. Drop
        // them, because a member that has data ignores them. Also drop the variables that `flags`
        // overrides.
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

    /// Returns the member's current configuration, without overrides.
    pub(super) fn stored_config(&self) -> Result<Config, String> {
        self.config_with(&MemberFlags::new())
    }

    /// Re-executes this command with the member's object storage credentials added to its
    /// environment. Credentials are added only for providers for which this process has no
    /// variables, and nothing happens if there are none to add. This needs a new process image,
    /// because a running process cannot safely change its own environment.
    pub(super) fn reexec_with_cloud_credentials(&self) -> Result<(), String> {
        let process_vars = process_env();
        let mut variables = self.env_vars()?;
        let is_missing = |prefix: &&str| process_vars.keys().all(|name| !name.starts_with(prefix));
        let missing_prefixes = Vec::from_iter(CLOUD_ENV_PREFIXES.into_iter().filter(is_missing));
        variables.retain(|name, _| missing_prefixes.iter().any(|prefix| name.starts_with(prefix)));
        if variables.is_empty() {
            return Ok(());
        }
        let executable = env::current_exe().map_err(|error| error.to_string())?;
        let error = Command::new(executable).args(env::args_os().skip(1)).envs(variables).exec();
        Err(format!("cannot re-execute with the object storage credentials: {error}"))
    }

    /// Writes the environment files for `etcdctl` and for the member, and marks the configuration
    /// as unverified.
    pub(super) fn write(&self, flags: &MemberFlags) -> Result<(), String> {
        self.directory.write_etcdctl_env(&flags["advertise-client-urls"])?;
        self.directory.set(UNVERIFIED_MARKER, Some(""))?;
        // Keep the file's other variables, such as object storage credentials.
        let mut variables = self.file_vars()?;
        variables.extend(flags.iter().map(|(name, value)| (env_var_name(name), value.clone())));
        let comment = "The flags of this machine's member. Restart it after a change. Values from \
                       `etcdctl config set` override them.";
        pki::write_variables(&self.directory.file(ORIGINAL_COPY), comment, &variables)?;
        Ok(pki::write_variables(&self.path(), comment, &variables)?)
    }

    /// Reads the machine's `etcdd.conf`. Fails if the file exists but lacks a required flag.
    fn file_vars(&self) -> Result<Variables, String> {
        let path = self.path();
        if !path.exists() {
            return Ok(Variables::new());
        }
        let variables = settings::read_file(&path)?;
        check_no_config_file(&path, &variables)?;
        let mut names = REQUIRED_FLAGS.into_iter().map(env_var_name);
        let Some(missing) = names.find(|name| variables.get(name).is_none_or(String::is_empty))
        else {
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

/// Fails if the file at `path` makes a member under systemd ignore all other variables.
fn check_no_config_file(path: &Path, variables: &Variables) -> Result<(), String> {
    let name = env_var_name("config-file");
    if variables.get(&name).is_none_or(String::is_empty) {
        return Ok(());
    }
    Err(format!(
        "with {name}, the member would ignore its certificates and flags; remove it from {}",
        path.display()
    ))
}

fn env_var_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

/// Returns this process's environment variables. Like the member, this ignores those that are not
/// UTF-8.
fn process_env() -> Variables {
    env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}
