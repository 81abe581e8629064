//! `etcdd init`: bootstraps a single-member cluster, either empty or from a backup.
//!
//! All checks run first, so a rejected command changes nothing. A temporary member then runs inside
//! this process as the only bootstrap member. It stops once it has stored the `root` user and the
//! registry, which the autopilot uses to admit new machines.
//!
//! The configuration that `init` saves lists no bootstrap members, so the member never bootstraps a
//! second cluster after losing its disk.

use std::path::Path;
use std::time::Duration;

use autopilot::{Pilot, VOTERS_MAX, backups, certificates, enrolment, lineage, machines, settings};
use backup::Manifest;
use client::{Client, Reason};
use cmdline::flags::{Flag, FlagType};
use member::{Config, Member};
use pki::{
    CaState, CertificateAuthority, ClusterCache, JoinToken, Keyring, MachineCredential, MachineDir,
    SigningCas,
};
use proto::autopilotpb::TokenCreateRequest;
use services::{Autopilot, Caller, Status};

use super::context::{self, MemberFlags, SetupContext, print_line};
use super::launch::{self, shell_quote};
use super::restore::{self, RestoreSource};

pub(super) static FLAGS: [Flag; 18] = [
    context::ADDRESS,
    Flag::new(
        "authority-cert",
        FlagType::String,
        "PEM file of an existing CA for clients, with its chain",
    ),
    Flag::new("authority-key", FlagType::String, "PEM file with its key"),
    context::DATA_DIR,
    context::DIR,
    Flag::new(
        "identity-file",
        FlagType::String,
        "file with the age key of the backups; it is not stored",
    ),
    context::NAME,
    Flag::new("number", FlagType::String, "restore the backup with this number or name"),
    context::PORT,
    Flag::new(
        "restore",
        FlagType::String,
        "directory, s3://bucket/prefix or snapshot file to restore; by default, the newest backup",
    ),
    Flag::new("rev", FlagType::Int, "restore exactly this revision"),
    Flag::new("skip-hash-check", FlagType::Bool, "accept data that does not match the saved hash"),
    Flag::new(
        restore::SKIP_KEY_FLAG,
        FlagType::Bool,
        "restore without the key of the newest backup; this can undo a CA rotation",
    ),
    context::START,
    Flag::new(
        "time",
        FlagType::String,
        "restore the state at this time: 10m (ago), 15:04 or a timestamp",
    ),
    context::TLS_SAN,
    Flag::new(
        "token-file",
        FlagType::String,
        "write the token to this file instead of printing it",
    ),
    Flag::new("voters", FlagType::Int, "target number of voters").default("3"),
];

/// A marker file that records which backup target and restore point this machine was restored from.
const RESTORED_MARKER: &str = "restored";

/// The lifetime of the first join token. It comfortably covers a working day.
const TOKEN_TTL: Duration = Duration::from_secs(24 * 3_600);

/// The flags that only a restore uses.
const RESTORE_FLAGS: [&str; 7] = [
    "identity-file",
    "number",
    "restore",
    "rev",
    "skip-hash-check",
    restore::SKIP_KEY_FLAG,
    "time",
];

/// Runs `etcdd init`. The member is started afterwards, by the caller.
pub(super) async fn run(ctx: &SetupContext<'_>) -> Result<(), String> {
    let directory = &ctx.directory;
    let restore_target = context::absolute_target(ctx.flags.string("restore"))?;
    check_arguments(ctx)?;
    let marker = restore_marker(ctx, &restore_target);
    let has_marker = |file| pki::read(&directory.file(file)).is_ok_and(|text| text == marker);
    // Resume an interrupted run only if the data directory has never served. After a failed
    // restore, the operator may have put the old data back.
    let is_resumed = has_marker(MachineDir::UNFINISHED) && !lineage::has_served(&ctx.data_dir);
    // A restore drill (a test restore) saves its own backups to a different target. Record that in
    // the marker file, so that a later, real restore does not mistake the drill's data for its own.
    let new_target = ctx.extra_flags.get("backup-target");
    let is_drill = new_target.is_some_and(|new_target| *new_target != restore_target);
    let done_marker = if is_drill { format!("{marker}\ndrill") } else { marker.clone() };
    let is_restored = pki::read(&directory.file(RESTORED_MARKER))
        .is_ok_and(|it| it == marker || it == done_marker);
    // A container may rerun the same command at every start, so do not repeat a completed restore
    // of the newest backup. An explicit restore point or a snapshot file is never treated as
    // already restored, because the existing data is not what the operator requests.
    let is_snapshot = backups::is_snapshot(&restore_target);
    let restores_newest = marker == restore_target && !is_snapshot;
    let needs_no_restore =
        restore_target.is_empty() || restores_newest && is_restored && ctx.has_data();
    if ctx.config_path().exists() && !is_resumed && needs_no_restore {
        return handle_rerun(ctx);
    }
    // An interrupted restore can leave a WAL in `--wal-dir`.
    if !is_resumed || !restore_target.is_empty() && !ctx.data_dir.join("member").exists() {
        ctx.check_no_data()?;
    }
    let credential = ctx.credential(None)?;
    let mut inherited_flags = ctx.shared_flags();
    if !restore_target.is_empty() && !is_snapshot {
        inherited_flags.entry("backup-target".into()).or_insert(restore_target.clone());
    }
    let mut overrides = directory.cache().settings;
    overrides.retain(|name, value| {
        name == "backup-target" && !value.is_empty() && !ctx.extra_flags.contains_key(name)
    });
    let config = ctx.loader.config_with(&ctx.member_flags(&credential, &inherited_flags)?)?;
    let config = config.with_live_settings(&overrides).map_err(|error| error.to_string())?;
    let restore_source = restore::select_backup(ctx, &config, &restore_target).await?;
    let keyring = choose_cas(ctx, restore_source.as_ref()).await?;
    let profile = autopilot::profile(&config, &credential)?;
    keyring.check_can_issue(&credential, &profile)?;
    match launch::check_backup_target(ctx, &config).await {
        Err(reason) if restore_source.is_some() => eprintln!("Warning: {reason}"),
        checked => checked?,
    }
    if let Some(restore_source) = &restore_source {
        restore_source.check_recipients(&keyring.state)?;
        restore::check_takeover(ctx, restore_source, &credential)?;
        // Check the ports before reserving the restore, unless the systemd unit may have bound
        // them. The unit must keep running until the reservation succeeds: if another machine
        // restores first, this machine's waiting member then joins the restored cluster.
        if !launch::has_systemd_unit(ctx) || !ctx.config_path().exists() {
            context::check_reachable(&credential).await?;
        }
        restore::reserve(&config, restore_source, &credential).await?;
    }
    if ctx.config_path().exists() {
        launch::stop_unit(ctx)?;
    }
    context::check_reachable(&credential).await?;

    pki::make_directory(&directory.0)?;
    directory.set(MachineDir::UNFINISHED, Some(&marker))?;
    directory.set_credential(Some(&credential))?;
    directory.renew(&keyring, &profile)?;
    if !ctx.config_path().exists() {
        directory.set_peers(std::slice::from_ref(&credential.peer_url))?;
    }
    bootstrap(ctx, &config, &inherited_flags, restore_source.as_ref()).await?;
    directory.set(RESTORED_MARKER, restore_source.is_some().then_some(&done_marker))?;
    Ok(directory.set(MachineDir::UNFINISHED, None)?)
}

/// Returns the text that identifies a restore in the marker files. A different restore point in the
/// same target is a different restore.
fn restore_marker(ctx: &SetupContext<'_>, target: &str) -> String {
    match (ctx.flags.string("number"), ctx.flags.int("rev"), ctx.flags.string("time")) {
        ("", 0, "") => target.to_owned(),
        (name, revision, time) => format!("{target}\n{name} {revision} {time}"),
    }
}

/// Handles `init` on a machine that is already set up. The only change it can make is to replace an
/// expired client CA, because no client can connect to start a CA rotation then. The member
/// distributes the new CA to its peers.
fn handle_rerun(ctx: &SetupContext<'_>) -> Result<(), String> {
    let directory = &ctx.directory;
    if ctx.flags.is_set("authority-cert")
        && directory.can_sign()
        && directory.ca_state().is_ok_and(|it| it.has_expired())
    {
        let ca = match ca_from_flags(ctx) {
            Ok(ca) => ca,
            // A running member can still fetch the new CA from another machine.
            Err(reason) => {
                ctx.fail_unless_member(reason.into())?;
                return ctx.report_already_set_up();
            }
        };
        let mut keyring = directory.keyring()?.with_client_ca(ca)?;
        keyring.state.version += 1;
        let profile = certificates::required_profile(directory, &ctx.loader.stored_config()?);
        directory.renew(&keyring, &profile.map_err(|error| error.to_string())?)?;
        return print_line(
            "Replaced the expired CA. Run `etcdctl cert issue --renew` for each client.",
        );
    }
    launch::verify_if_new(ctx).and_then(|()| ctx.report_already_set_up())
}

fn ca_from_flags(ctx: &SetupContext<'_>) -> Result<CertificateAuthority, pki::Error> {
    let file = |flag| pki::read(Path::new(ctx.flags.string(flag)));
    CertificateAuthority::import(&file("authority-cert")?, &file("authority-key")?)
}

/// Creates the member's data by running a temporary member, and then writes its configuration.
async fn bootstrap(
    ctx: &SetupContext<'_>,
    config: &Config,
    inherited_flags: &MemberFlags,
    source: Option<&RestoreSource>,
) -> Result<(), String> {
    launch::make_directories(config)?;
    let member = launch::start_in_process(bootstrap_config(config, source)).await?;
    let pilot = Pilot::new(member.host(), config);
    enable_features_and_auth(&member).await?;
    let (inherited_flags, settings) =
        record_settings(ctx, &pilot, (config, inherited_flags), source).await?;
    let credential = register(ctx, &pilot, config).await?;
    let request =
        proto::message!(TokenCreateRequest { life_seconds: TOKEN_TTL.as_secs().cast_signed() });
    let token = pilot.token_create(&Caller::default(), request).await;
    let token = token.map_err(|status| status.message().to_owned())?.token;
    let token_hash = pki::hash(token.parse::<JoinToken>()?.secret);
    ctx.directory.set(MachineDir::FIRST_TOKEN, Some(&token_hash))?;
    member.stop().await.map_err(|error| error.to_string())?;

    let mut flags = ctx.member_flags(&credential, &inherited_flags)?;
    flags.entry(context::STANDBY.name.into()).and_modify(|value| *value = "false".into());
    ctx.directory.set_cache(&ClusterCache { settings, has_unique_serials: true })?;
    // A restore can add SANs, so the certificates may need to be reissued.
    certificates::renew_if_due(&ctx.directory, &ctx.loader.config_with(&flags)?)
        .await
        .map_err(|error| error.to_string())?;
    ctx.loader.write(&flags)?;
    launch::verify_if_new(ctx)?;
    if let Some(source) = source {
        restore::retire_replaced(source, config).await;
        restore::print_advice(source, config)?;
    }
    print_summary(ctx, &flags, source, &token)
}

fn check_arguments(
    SetupContext { flags, arguments, extra_flags, .. }: &SetupContext<'_>,
) -> Result<(), String> {
    Err(if !arguments.is_empty() {
        "init takes no arguments before `--`".into()
    } else if !(1..=VOTERS_MAX.into()).contains(&flags.int("voters")) {
        format!("--voters must be 1 to {VOTERS_MAX}")
    } else if flags.is_set("authority-cert") != flags.is_set("authority-key") {
        "--authority-cert and --authority-key need each other".into()
    } else if RESTORE_FLAGS.iter().any(|name| flags.is_set(name))
        && flags.string("restore").is_empty()
    {
        // A restore flag was passed without a backup location.
        "--restore must name the backups".into()
    } else if flags.bool(restore::SKIP_KEY_FLAG)
        && !extra_flags.contains_key(config::RECIPIENTS_FLAG)
    {
        "without the newest key, new backups need one; add `-- --backup-encrypt-to=KEY`".into()
    } else {
        return Ok(());
    })
}

/// Returns the CAs to use: those of the backup or of this machine, whichever are newer. If neither
/// has any, generates new ones. Fails if a cluster that uses these CAs still has a quorum.
async fn choose_cas(
    ctx: &SetupContext<'_>,
    source: Option<&RestoreSource>,
) -> Result<Keyring, String> {
    let directory = &ctx.directory;
    let secrets = source.and_then(|it| it.secrets.as_ref());
    let own_ca_state = directory.ca_state().ok();
    let custom_ca = ctx.flags.is_set("authority-cert").then(|| ca_from_flags(ctx)).transpose()?;
    let mut keyring = match secrets.map(autopilot::BackupSecrets::keyring) {
        Some(backup_keyring)
            if !own_ca_state.iter().any(|own| own.is_successor_of(&backup_keyring.state)) =>
        {
            backup_keyring
        }
        backup_keyring if directory.can_sign() => {
            if backup_keyring.is_some() {
                eprintln!(
                    "Warning: using this machine's CAs, which are newer than the backup's; if \
                     they are from a drill, restore again without {}",
                    directory.0.display()
                );
            }
            directory.keyring()?
        }
        Some(_) => {
            return Err(format!(
                "the backup is from before a CA rotation, and this machine lacks the new keys; \
                 restore on a former voter, or move {} away to return to the old CAs",
                directory.0.display()
            ));
        }
        None => {
            if source.is_some() {
                print_line(
                    "The backup has no authorities, so all certificates must be issued again.",
                )?;
            }
            SigningCas::generate(custom_ca.clone())?.into()
        }
    };
    if let Some(ca) = custom_ca {
        keyring = keyring.with_client_ca(ca)?;
    }
    let mut fingerprints = keyring.state.fingerprints();
    // Also probe the newest backup's peers, which may have joined after the restore point.
    let newest_peers = source.iter().flat_map(|it| it.newest.peer_urls());
    let peers = secrets.iter().flat_map(|it| &it.peers).chain(newest_peers);
    let mut peers = Vec::from_iter(peers.filter_map(|url| url.parse().ok()));
    let is_set_up = ctx.config_path().exists() || !directory.file(MachineDir::UNFINISHED).exists();
    if let Some(own_ca_state) = own_ca_state.filter(|_| is_set_up) {
        if secrets.is_some() && !fingerprints.contains(&own_ca_state.fingerprint()?) {
            return Err(format!(
                "{} belongs to another cluster than the backup",
                directory.0.display()
            ));
        }
        fingerprints.extend(own_ca_state.fingerprints());
        peers.extend(directory.peers()?);
    }
    match enrolment::find_cluster(&peers, &fingerprints).await {
        Ok((url, info)) if info.has_quorum => Err(format!(
            "the cluster still works at {url}; use `etcdd join`, or stop all its members first"
        )),
        // A container may be rerunning an old restore command.
        Ok((url, _)) if source.is_some() && directory.file(RESTORED_MARKER).exists() => {
            Err(format!(
                "this machine was restored before, and {url} still has data; use `etcdd join`, or \
             stop that member first"
            ))
        }
        _ => Ok(keyring),
    }
}

/// Returns the configuration for the temporary member, which bootstraps alone and admits no other
/// machine.
fn bootstrap_config(config: &Config, source: Option<&RestoreSource>) -> Config {
    let mut config = config.clone();
    let settings = &mut config.autopilot;
    settings.founders = config.peers.advertise_urls.iter().cloned().collect();
    settings.peers = Vec::new();
    settings.machine_dir = None;
    let mut target = settings.backups.take().filter(|_| source.is_some_and(|it| it.is_snapshot));
    // When restoring a snapshot file, keep the machine's backup target, but read-only. The restored
    // cluster must start at a higher revision than any backup in that target.
    target.iter_mut().for_each(|target| target.saves = false);
    settings.backups = target.or(source.map(|it| it.config.clone()));
    settings.restores = source.is_some();
    settings.restore = source.map(|it| it.restore.clone()).unwrap_or_default();
    // The other machines of a restored cluster are waiting for this one. A random cluster token
    // makes them ignore the temporary member.
    config.cluster.initial_token = pki::new_secret();
    config
}

/// Enables all replicated features, and then authentication. The `root` user has no password, and
/// authenticates with certificates.
async fn enable_features_and_auth(member: &Member) -> Result<(), String> {
    let upgraded = member.host().cluster().upgrade(member::UpgradeAction::Finish).await;
    upgraded.map_err(|error| error.to_string())?;
    if member.host().keyspace().published().auth.is_enabled() {
        return Ok(());
    }
    let client = Client::over(member.services());
    let ignore_exists = |error: client::Error| match error.reason() {
        Reason::UserAlreadyExists | Reason::RoleAlreadyExists => Ok(()),
        _ => Err(format!("cannot enable authentication: {error}")),
    };
    client.user_add("root", None).await.map(drop).or_else(ignore_exists)?;
    client.role_add("root").await.map(drop).or_else(ignore_exists)?;
    client.user_grant_role("root", "root").await.map(drop).or_else(ignore_exists)?;
    client.auth_enable().await.map(drop).or_else(ignore_exists)
}

/// Records this machine in the registry, and returns its credential. Even a removed machine may
/// restore its cluster. It gets a new secret, so that its old certificates stay revoked.
async fn register(
    ctx: &SetupContext<'_>,
    pilot: &Pilot,
    config: &Config,
) -> Result<MachineCredential, String> {
    let directory = &ctx.directory;
    let keyring = directory.keyring()?;
    let mut credential = directory.credential()?;
    let replacement = MachineCredential { secret: pki::new_secret(), ..credential.clone() };
    let hash = pki::hash(&credential.secret);
    let registered = pilot.update_registry(|registry, _| {
        let is_removed = keyring.state.is_machine_removed(&hash)
            || registry.machines.iter().any(|it| it.hash == hash && it.is_revoked);
        machines::register(registry, if is_removed { &replacement } else { &credential });
        Ok(is_removed)
    });
    if registered.await.map_err(|status| status.message().to_owned())? {
        credential = replacement;
        // A renewal would keep intact certificates from lost CAs.
        directory.set(MachineDir::ROOT, None)?;
        directory.set_credential(Some(&credential))?;
        directory.renew(&keyring, &autopilot::profile(config, &credential)?)?;
    }
    Ok(credential)
}

/// Records the cluster's CAs and settings in the registry. Returns the flags that joining machines
/// inherit, and the shared settings, which override the flags of every member.
async fn record_settings(
    ctx: &SetupContext<'_>,
    pilot: &Pilot,
    (config, inherited_flags): (&Config, &MemberFlags),
    source: Option<&RestoreSource>,
) -> Result<(MemberFlags, MemberFlags), String> {
    let voters = u32::try_from(ctx.flags.int("voters"))
        .expect("`check_arguments` has checked the range of --voters");
    let own_ca_state = ctx.directory.ca_state()?;
    let registered = pilot.update_registry(|registry, _| {
        if ctx.flags.is_set("voters") || registry.machines.is_empty() {
            registry.voters = voters;
        }
        // An empty list of member names lets a member with any name join.
        registry.names.clear();
        // A restored token may have ended since the backup.
        registry.tokens.clear();
        let stored_ca_state =
            serde_json::from_str::<CaState>(&registry.ca_state).unwrap_or_default();
        if stored_ca_state.is_successor_of(&own_ca_state) {
            let retired = stored_ca_state.retired_fingerprints();
            if own_ca_state.fingerprint().is_ok_and(|own| retired.contains(&own)) {
                return Err(Status::failed_precondition(format!(
                    "a rotation has retired this machine's CAs; restore on a voter that took part \
                     in it, or move {} and the data directory away to create new CAs",
                    ctx.directory.0.display()
                )));
            }
            eprintln!("Warning: this machine has missed a CA rotation, so the old CAs return.");
        }
        if let Some(source) = source {
            // Check the backup encryption keys again, because the restored registry may be the only
            // place that records a key as leaked. The operator then reruns the command with another
            // key.
            source.check_recipients(&stored_ca_state).map_err(Status::failed_precondition)?;
            let restored_settings = restore::update_registry(ctx, source, config, registry);
            settings::store(registry, config, restored_settings)?;
        }
        machines::adopt_ca_state(registry, &own_ca_state);
        registry.flags.extend(inherited_flags.clone());
        Ok((registry.flags.clone(), registry.settings.clone()))
    });
    registered.await.map_err(|status| status.message().to_owned())
}

fn print_summary(
    ctx: &SetupContext<'_>,
    flags: &MemberFlags,
    source: Option<&RestoreSource>,
    token: &str,
) -> Result<(), String> {
    let summary = match source {
        Some(RestoreSource { revision, is_snapshot: true, .. }) => {
            format!("Restored revision {revision} of the snapshot")
        }
        Some(RestoreSource { backup, revision, restore, .. })
            if restore.revision.is_some() || restore.time.is_some() =>
        {
            format!("Restored revision {revision} from backup {}", backup.number)
        }
        Some(RestoreSource { backup: Manifest { number, time, .. }, .. }) => {
            format!("Restored backup {number} of {time:.0}")
        }
        None => "Founded a cluster".to_owned(),
    };
    for (name, _) in
        ctx.extra_flags.iter().filter(|(name, value)| !config::is_inherited(name, value))
    {
        eprintln!("Note: --{name} applies only to this machine.");
    }
    let argument = match ctx.flags.string("token-file") {
        "" => shell_quote(token)?,
        path => {
            pki::write(Path::new(path), &format!("{token}\n"))?;
            format!("--token-file {}", shell_quote(path)?)
        }
    };
    print_line(&format!(
        "{summary}, with the member {} at {}.\nOn each further machine, run this within {} \
         hours:\n\n    etcdd join {argument}\n",
        flags["name"],
        flags["advertise-client-urls"],
        TOKEN_TTL.as_secs() / 3_600
    ))
}
