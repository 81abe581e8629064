//! The restore steps of `etcdd init --restore`: selects the backup, recovers the CAs and settings
//! from it, and checks that restoring is safe.

use autopilot::{BackupSecrets, backups};
use backup::{BackupStore, Catalog, Manifest, RestorePoint};
use config::RECIPIENTS_FLAG;
use member::{BackupConfig, Config, RestoreConfig};
use pki::{CaState, MachineCredential};
use proto::autopilotpb::Registry;

use super::context::{MemberFlags, SetupContext, print_line};
use super::launch::shell_quote;

/// The flag that allows a restore without the decryption key of the newest backup.
pub(super) const SKIP_KEY_FLAG: &str = "skip-newest-key";

/// The backup selected for a restore, and the information recovered from its target.
pub(super) struct RestoreSource {
    /// The configuration for reading the target that contains `backup`.
    pub(super) config: BackupConfig,
    pub(super) backup: Manifest,
    /// The revision to restore from `backup`.
    pub(super) revision: i64,
    /// The newest intact backup of the line that production has most likely taken after `backup`.
    pub(super) newest: Manifest,
    pub(super) restore: RestoreConfig,
    /// Whether the source is a single snapshot file. Unlike a target, a file cannot also receive
    /// the new cluster's backups.
    pub(super) is_snapshot: bool,
    /// The CAs, revocations and settings. They come from the newest backup that has the CAs, so
    /// that restoring an earlier point does not undo a CA rotation.
    pub(super) secrets: Option<BackupSecrets>,
    /// The comma-separated public keys (age recipients) to which new backups are encrypted. They
    /// come from the command line, or else from the newest backup that this restore has decrypted.
    /// Decrypting it proves that the operator has one of the private keys.
    recipients: String,
}

impl RestoreSource {
    /// Fails if `state` lists one of the recipients of new backups as leaked.
    pub(super) fn check_recipients(&self, state: &CaState) -> Result<(), String> {
        let has_leaked = |key: &&str| state.leaked_recipients.contains(&key.trim().to_lowercase());
        self.recipients.split(',').find(has_leaked).map_or(Ok(()), |key| {
            Err(format!(
                "the backup key {key} has leaked; name another one for new backups with `-- \
                 --{RECIPIENTS_FLAG}=RECIPIENT`"
            ))
        })
    }
}

/// Selects the backup to restore from `target`, and checks the decryption key. If `target` is
/// empty, only checks that the new cluster's backup target has no backups yet.
pub(super) async fn select_backup(
    ctx: &SetupContext<'_>,
    config: &Config,
    target: &str,
) -> Result<Option<RestoreSource>, String> {
    let is_snapshot = backups::is_snapshot(target);
    let overrides = is_snapshot.then(|| ("backup-target".into(), target.into())).into_iter();
    let config =
        config.with_live_settings(&overrides.collect()).map_err(|reason| reason.to_string())?;
    let Some(mut config) = config.autopilot.backups else {
        return if target.is_empty() { Ok(None) } else { Err("--backup-target is empty".into()) };
    };
    let add_advice =
        |reason| format!("{reason}; to use another target, add `-- --backup-target=TARGET`");
    if config.target != target
        && !ctx.has_data()
        && backups::has_backup(&config).await.map_err(add_advice)?
    {
        // The new cluster's target already has backups, and is not the target being restored.
        // Refuse to mix new backups with them.
        let advice = match target {
            "" => "continue from them with --restore, or choose another target",
            _ => {
                "the restored cluster cannot continue them; compare both with `etcdctl backup \
                  list`, and name the restored or an empty target in `-- --backup-target=TARGET`"
            }
        };
        return Err(format!("{} has backups; {advice}", config.target));
    }
    if target.is_empty() {
        return Ok(None);
    }
    let continues_source = config.target == target;
    let identity_file = Some(ctx.flags.string("identity-file")).filter(|path| !path.is_empty());
    config.target = target.to_owned();
    config.identity_file = identity_file.map(Into::into);
    config.saves = false;
    let store = backups::open_to_restore(&config).map_err(|error| error.to_string())?;
    let mut restore = requested_restore(ctx);
    let point = backups::restore_point(&restore).map_err(|error| error.to_string())?;
    let catalog = Catalog::read(&store).await?;
    let selection = catalog.select(point).await.map_err(|it| it.with_alternative_flags("--"))?;
    let backup = selection.backup.clone();
    let revision = selection.revision;
    let successors = catalog.successors(&backup).await?;
    let newest = successors.last().map_or(&backup, |line| &line.newest).clone();
    // Pin the selection, because the source cluster may add a backup in the meantime, and a
    // relative time such as `10m` keeps moving. A name also accepts undone revocations, so an
    // earlier point gets one only if the operator has accepted those.
    match point {
        RestorePoint::Newest => restore.number = Some(backup.name().to_string()),
        RestorePoint::Time(time, _) => restore.time = Some(time.to_string()),
        RestorePoint::Backup(_) | RestorePoint::Revision(..) => {}
    }
    if ctx.flags.bool(SKIP_KEY_FLAG) {
        restore.number.get_or_insert(newest.name().to_string());
    }
    restore.source = is_snapshot.then(|| target.to_owned());
    let repeated =
        successors.iter().rfind(|it| backups::was_restored_before(&selection, &it.newest));
    if let Some(repeated) = repeated.filter(|_| continues_source) {
        eprintln!(
            "Warning: this point was restored before; the writes since then remain only in the \
             backups up to number {}",
            repeated.newest.number
        );
    }
    let (mut secrets, mut recipients) =
        read_secrets(ctx, (&store, &catalog), &backup, &newest).await?;
    // A stale clone may have saved last.
    for other in successors.iter().rev().skip(1).filter(|line| line.is_preferred) {
        let found = read_secrets(ctx, (&store, &catalog), &backup, &other.newest).await?;
        let ca_state = |secrets: &BackupSecrets| secrets.keyring().state;
        let known = secrets.as_ref().map(ca_state);
        if found
            .0
            .as_ref()
            .is_some_and(|it| known.is_none_or(|known| ca_state(it).is_successor_of(&known)))
        {
            (secrets, recipients) = found;
        }
    }
    let recipients = ctx.extra_flags.get(RECIPIENTS_FLAG).cloned().unwrap_or(recipients);
    Ok(Some(RestoreSource {
        config,
        backup,
        revision,
        newest,
        restore,
        is_snapshot,
        secrets,
        recipients,
    }))
}

fn requested_restore(SetupContext { flags, .. }: &SetupContext<'_>) -> RestoreConfig {
    let mut restore = RestoreConfig::default();
    restore.number = flags.is_set("number").then(|| flags.string("number").to_owned());
    restore.revision = flags.is_set("rev").then(|| flags.int("rev"));
    restore.time = flags.is_set("time").then(|| flags.string("time").to_owned());
    restore.skips_hash_check = flags.bool("skip-hash-check");
    restore.is_interactive = true;
    restore
}

/// Returns the CAs and revocations from the newest backup in the line of `newest` that has them,
/// and the recipients for new backups. The keys in an older backup may have leaked and been
/// replaced since.
async fn read_secrets(
    ctx: &SetupContext<'_>,
    (store, catalog): (&BackupStore, &Catalog<'_>),
    restored: &Manifest,
    newest: &Manifest,
) -> Result<(Option<BackupSecrets>, String), String> {
    store.decrypt_cas(restored)?;
    let mut candidates = vec![newest.clone()];
    if !newest.recipients().is_empty() && !store.decrypt_cas(newest).is_ok_and(|it| !it.is_empty())
    {
        let all = catalog.line(newest).await.into_iter().rev();
        candidates = all.filter(|it| it.history() == newest.history()).collect();
    }
    let mut decrypted = None;
    for backup in candidates.iter().chain([restored]) {
        match store.decrypt_cas(backup) {
            Ok(text) if text.is_empty() => continue,
            Ok(text) => decrypted = Some((text, backup)),
            Err(_) if backup.number < restored.number || ctx.flags.bool(SKIP_KEY_FLAG) => continue,
            Err(error) => {
                return Err(format!(
                    "{error}; that backup may have newer CAs, so add its key to the identity \
                     file; if the key is lost, pass --{SKIP_KEY_FLAG}"
                ));
            }
        }
        break;
    }
    // CAs from an older backup may predate a rotation. Restoring them would make removed machines
    // trusted again.
    if decrypted.as_ref().map_or(restored, |(_, backup)| backup).number != newest.number {
        eprintln!(
            "Warning: the CAs cannot come from the newest backup; if this machine has missed a \
             rotation, the old CAs and removed machines return, so rotate them again"
        );
    }
    let Some((text, backup)) = decrypted else {
        return Ok((None, restored.recipients().join(",")));
    };
    let mut secrets: BackupSecrets =
        serde_json::from_str(&text).map_err(|_| "the CAs in the backup are malformed")?;
    let is_older = backup.number < restored.number;
    secrets.configuration.take_if(|_| is_older);
    let recipients_source =
        if is_older && !restored.recipients().is_empty() { restored } else { backup };
    Ok((Some(secrets), recipients_source.recipients().join(",")))
}

/// Fails if this machine was not in the backed-up cluster, and the operator passed no explicit
/// `--backup-target`. Otherwise a restore drill (a test restore) could take over the target of a
/// cluster that is unreachable but still running.
pub(super) fn check_takeover(
    ctx: &SetupContext<'_>,
    source: &RestoreSource,
    credential: &MachineCredential,
) -> Result<(), String> {
    let is_known_machine = ctx.config_path().exists()
        || source.secrets.iter().any(|it| it.peers.contains(&credential.peer_url));
    if is_known_machine || source.is_snapshot || ctx.extra_flags.contains_key("backup-target") {
        return Ok(());
    }
    Err(format!(
        "this is a new machine, so the saved cluster may still run; if that is lost, add `-- \
         --backup-target={}` to continue its backups; for a rehearsal, name another target",
        shell_quote(&source.config.target)?
    ))
}

/// Records in the backup target that this machine is restoring, so that no other machine restores
/// the same backup. Two restores would bootstrap two separate clusters.
pub(super) async fn reserve(
    config: &Config,
    source: &RestoreSource,
    credential: &MachineCredential,
) -> Result<(), String> {
    let Some(target) = &config.autopilot.backups else {
        return print_line("This cluster saves no backups until you set backup-target.");
    };
    let store = backups::open(target).map_err(|error| error.to_string())?;
    let reserve = async {
        let last_saved = Catalog::read(&store).await?.last_saved().await?;
        let newest = last_saved.as_ref().unwrap_or(&source.newest);
        store.reserve_restore(newest, &credential.peer_url).await
    };
    match reserve.await {
        Ok(None) => Ok(()),
        Ok(Some((owner, file))) => Err(format!(
            "{owner} restores this backup, and only one machine may; run `etcdd join` here, or \
             delete {file} if that machine is gone for good"
        )),
        // A target that is full or read-only must not prevent a restore.
        Err(error) => print_line(&format!("Make sure that no other machine restores: {error}")),
    }
}

/// Retires the tips that the restored cluster replaces in its backup target. A target that is full
/// or read-only must not prevent a restore.
pub(super) async fn retire_replaced(source: &RestoreSource, config: &Config) {
    if let Some(target) = &config.autopilot.backups
        && let Err(error) = backups::retire_replaced(target, &source.backup).await
    {
        eprintln!("Warning: the backups of the replaced cluster are not retired: {error}");
    }
}

/// Updates the restored registry with the newest flags, backup recipients and revocations. Returns
/// the shared settings to store.
pub(super) fn update_registry(
    ctx: &SetupContext<'_>,
    source: &RestoreSource,
    config: &Config,
    registry: &mut Registry,
) -> MemberFlags {
    let RestoreSource { backup, newest, secrets, .. } = source;
    let mut settings = registry.settings.clone();
    // Record the history ID of the newest backup, even if an older backup is restored. The newest
    // backup may belong to the cluster from an earlier restore. That cluster's members can then
    // detect that they have been replaced, and stop.
    if !source.is_snapshot {
        newest.history().clone_into(&mut registry.restored_from);
    }
    match secrets.as_ref().and_then(|it| it.configuration.clone()) {
        Some(current) => (registry.flags, settings) = current,
        None if backup.number != newest.number => settings.extend(ctx.directory.cache().settings),
        None => {}
    }
    secrets.iter().for_each(|secrets| secrets.apply_revocations(registry));
    if let Some(recipients) = Some(source.recipients.clone()).filter(|it| !it.is_empty()) {
        // The old cluster's machines still have the old key in their flags. So also store the
        // recipients as a shared setting, which overrides the flags of every member.
        if settings.contains_key(RECIPIENTS_FLAG)
            || config
                .live_settings()
                .get(RECIPIENTS_FLAG)
                .is_some_and(|it| !it.is_empty() && *it != recipients)
        {
            settings.insert(RECIPIENTS_FLAG.to_owned(), recipients.clone());
        }
        registry.flags.insert(RECIPIENTS_FLAG.to_owned(), recipients);
    }
    for (name, value) in config.live_settings() {
        // Any `--auto-compaction-*` flag counts as setting all of them.
        let sets_this_setting = |it: &String| {
            *it == name || [it, &name].iter().all(|it| it.starts_with("auto-compaction-"))
        };
        let is_replaced = match &*name {
            // The old cluster's machines still have the old target in their flags, so a new target
            // must be stored as a shared setting.
            "backup-target" => settings.get(&name).or(registry.flags.get(&name)) != Some(&value),
            _ => settings.contains_key(&name) && ctx.extra_flags.keys().any(sets_this_setting),
        };
        if is_replaced {
            settings.insert(name, value);
        }
    }
    settings
}

/// Tells the operator what the restore may have undone, and what to do next.
pub(super) fn print_advice(source: &RestoreSource, config: &Config) -> Result<(), String> {
    if config.autopilot.backups.is_some() && !source.recipients.is_empty() {
        eprintln!("New backups are encrypted to {}.", source.recipients);
    }
    print_line(
        "Former machines may have newer data. Before one joins, stop its member, and move its \
         data directory away.",
    )?;
    if source.backup.number != source.newest.number || source.restore.time.is_some() {
        return print_line(
            "Warning: later changes to users and roles are undone, and so are revocations from \
             after the newest backup.",
        );
    }
    print_line("Repeat the revocations and member removals from after this backup.")
}
