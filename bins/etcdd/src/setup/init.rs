//! `etcdd init`: founds a cluster of one member, empty or from a backup.
//!
//! All checks come first, so a refusal changes nothing. A member then runs in this process as the
//! only founder, until users and the registry are stored. The machine's own configuration names no
//! founders, so its member never founds another cluster after a lost disk.

use std::path::Path;
use std::time::Duration;

use autopilot::{Heritage, Pilot, VOTERS_MAX, backups, enrolment, lineage};
use backup::Manifest;
use client::{Client, Reason};
use cmdline::flags::{Flag, FlagType};
use member::{BackupConfig, Config, Member, RestoreConfig};
use pki::{Authorities, Authority, Credential};
use proto::autopilotpb::TokenCreateRequest;
use services::{Autopilot, Caller};

use super::launch::{self, quoted};
use super::site::{self, MemberFlags, Site, say};

pub(super) static FLAGS: [Flag; 16] = [
    site::ADDRESS,
    Flag::new("authority-cert", FlagType::String, "PEM file of an existing authority for clients"),
    Flag::new("authority-key", FlagType::String, "PEM file with its key"),
    site::DATA_DIR,
    site::DIR,
    Flag::new(
        "identity-file",
        FlagType::String,
        "file with the age key of the backups; it is not stored",
    ),
    site::NAME,
    Flag::new("number", FlagType::Int, "restore the backup with this number"),
    site::PORT,
    Flag::new(
        "restore",
        FlagType::String,
        "directory or s3://bucket/prefix to restore from; by default, its newest backup",
    ),
    Flag::new("rev", FlagType::Int, "restore exactly this revision"),
    Flag::new("skip-hash-check", FlagType::Bool, "accept a state that lacks the recorded HashKV"),
    site::START,
    Flag::new("time", FlagType::String, "restore the last backup up to this RFC 3339 time"),
    Flag::new(
        "token-file",
        FlagType::String,
        "write the token to this file instead of printing it",
    ),
    Flag::new("voters", FlagType::Int, "wanted number of voters").default("3"),
];

/// This file exists from the first change to the last. It names the target of a restore.
const UNFINISHED: &str = "unfinished";

/// This file names the target from which the machine was restored.
const RESTORED: &str = "restored";

/// The life of the first token. It covers a working day with a break.
const TOKEN_LIFE: Duration = Duration::from_secs(24 * 3_600);

/// The flags that only a restore uses.
const RESTORE_FLAGS: [&str; 6] =
    ["identity-file", "number", "restore", "rev", "skip-hash-check", "time"];

/// The backup that is restored.
struct Source {
    config: BackupConfig,
    backup: Manifest,
    newest: Manifest,
    restore: RestoreConfig,
    heritage: Option<Heritage>,
}

pub(super) async fn run(site: &Site<'_>) -> Result<(), String> {
    let (directory, target) =
        (&site.directory, site::absolute_target(site.flags.string("restore"))?);
    check_arguments(site)?;
    // Another point in the same target is another restore.
    let point = ["number", "rev"].map(|name| site.flags.int(name));
    let note = match (point, site.flags.string("time")) {
        ([0, 0], "") => target.clone(),
        ([number, revision], time) => format!("{target}\n{number} {revision} {time}"),
    };
    let is_noted = |file| pki::read(&directory.file(file)).is_ok_and(|noted| noted == note);
    // After a failed restore, the operator may have put the former data back.
    let is_resumed = is_noted(UNFINISHED) && !lineage::has_served(&site.data_dir);
    let is_done = target.is_empty() || is_noted(RESTORED) && site.has_data();
    if site.configuration().exists() && !is_resumed && is_done {
        return site.report_set_up();
    }
    // An interrupted restore can leave a log in `--wal-dir`.
    if !is_resumed || !target.is_empty() && !site.data_dir.join("member").exists() {
        site.check_no_data()?;
    }
    let (credential, mut shared) = (site.credential(None)?, site.shared());
    if !target.is_empty() {
        shared.entry("backup-target".into()).or_insert(target.clone());
    }
    let config = site::parse(&site.member_flags(&credential, &shared)?)?;
    let source = examine_backups(site, &config, &target).await?;
    let authorities = choose_authorities(site, source.as_ref()).await?;
    match launch::check_target(site, &config).await {
        Err(why) if source.is_some() => eprintln!("Warning: {why}"),
        checked => checked?,
    }
    if let Some(source) = &source {
        check_takeover(site, source, &credential)?;
        // A member that waits keeps running if another machine restores, and then joins that one.
        if !launch::has_unit(site) || !site.configuration().exists() {
            site::check_reachable(&credential).await?;
        }
        reserve(&config, source, &credential).await?;
    }
    if site.configuration().exists() {
        launch::stop_unit(site)?;
    }
    site::check_reachable(&credential).await?;

    pki::make_directory(&directory.0)?;
    directory.set(UNFINISHED, Some(&note))?;
    directory.set_credential(Some(&credential))?;
    directory.renew(&authorities, config.cluster.autopilot.certificate_life)?;
    if !site.configuration().exists() {
        directory.set_peers(std::slice::from_ref(&credential.peer_url))?;
    }
    let member = Member::start(as_founder(&config, source.as_ref())).await;
    let member = member.map_err(|error| error.to_string())?;
    let pilot = Pilot::new(member.handle(), &config);
    secure(&member).await?;
    let shared = register(site, &pilot, (&credential, &shared), source.as_ref()).await?;
    let request =
        proto::message!(TokenCreateRequest { life_seconds: TOKEN_LIFE.as_secs().cast_signed() });
    let token = pilot.token_create(&Caller::default(), request).await;
    let token = token.map_err(|status| status.message().to_owned())?.token;
    member.stop().await.map_err(|error| error.to_string())?;

    let flags = site.member_flags(&credential, &shared)?;
    report(site, &flags, source.as_ref(), &token)?;
    site.write_configuration(&flags)?;
    directory.set(RESTORED, source.is_some().then_some(&note))?;
    Ok(directory.set(UNFINISHED, None)?)
}

fn check_arguments(Site { flags, arguments, .. }: &Site<'_>) -> Result<(), String> {
    Err(if !arguments.is_empty() {
        "init takes no arguments before `--`".into()
    } else if !(1..=VOTERS_MAX.into()).contains(&flags.int("voters")) {
        format!("--voters must be 1 to {VOTERS_MAX}")
    } else if flags.given("authority-cert") != flags.given("authority-key") {
        "--authority-cert and --authority-key need each other".into()
    } else if RESTORE_FLAGS.iter().any(|name| flags.given(name))
        && flags.string("restore").is_empty()
    {
        "--restore must name the backups".into()
    } else {
        return Ok(());
    })
}

/// Finds the backup to restore, and tries the key. Without a restore, there must be no backup.
async fn examine_backups(
    site: &Site<'_>,
    config: &Config,
    target: &str,
) -> Result<Option<Source>, String> {
    let Some(mut config) = config.cluster.autopilot.backups.clone() else {
        return if target.is_empty() { Ok(None) } else { Err("--backup-target is empty".into()) };
    };
    if config.target != target && !site.has_data() && backups::has_any(&config).await? {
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
    let identity_file = Some(site.flags.string("identity-file")).filter(|path| !path.is_empty());
    (config.target, config.identity_file) = (target.to_owned(), identity_file.map(Into::into));
    config.saves = false;
    let store = backups::open_to_restore(&config)?;
    let (flags, mut restore) = (site.flags, RestoreConfig::default());
    [restore.number, restore.revision] =
        ["number", "rev"].map(|name| flags.given(name).then(|| flags.int(name)));
    restore.time = flags.given("time").then(|| flags.string("time").to_owned());
    (restore.skips_hash_check, restore.is_interactive) = (flags.bool("skip-hash-check"), true);
    let point = backups::restore_point(&restore)?;
    let backup = backup::select(&store, point).await?;
    // The source's cluster may add a backup meanwhile.
    (restore.number, restore.time) = (Some(backup.number.cast_signed()), None);
    let newest = backup::newest_readable(&store).await?.unwrap_or_else(|| backup.clone());
    // The command may be left over in a container's configuration.
    if continues_source && !site.has_data() && backups::is_repeated(&backup, point, &newest) {
        return Err(format!(
            "{target} has later backups, which may be of a cluster that was restored before from \
             this point; to keep their writes, omit --time, --rev and --number; to discard them, \
             name an empty target in `-- --backup-target=TARGET`"
        ));
    }
    let sealed = Some(store.authorities(&backup)?).filter(|text| !text.is_empty());
    let heritage = sealed.as_deref().map(serde_json::from_str).transpose();
    let heritage = heritage.map_err(|_| "the authorities in the backup are malformed")?;
    Ok(Some(Source { config, backup, newest, restore, heritage }))
}

/// The authorities of the backup or of this machine, or new ones. Fails if their cluster works.
async fn choose_authorities(
    site: &Site<'_>,
    source: Option<&Source>,
) -> Result<Authorities, String> {
    let (directory, heritage) = (&site.directory, source.and_then(|it| it.heritage.as_ref()));
    let file = |flag| pki::read(Path::new(site.flags.string(flag)));
    let mut authorities = match heritage {
        Some(heritage) => heritage.authorities.clone(),
        None if directory.can_sign() => directory.authorities()?,
        None => {
            if source.is_some() {
                say("The backup has no authorities, so all certificates must be issued again.")?;
            }
            let clients = Authority::generate("etcdd clients")?;
            Authorities { clients, peers: Authority::generate("etcdd peers")? }
        }
    };
    if site.flags.given("authority-cert") {
        authorities.clients = Authority::adopt(&file("authority-cert")?, &file("authority-key")?)?;
    }
    let mut fingerprint = Authority::fingerprint(&authorities.peers.certificate)?;
    // Machines may have joined after the restored point.
    let later = source.iter().flat_map(|it| it.newest.peer_urls());
    let peers = heritage.iter().flat_map(|it| &it.peers).chain(later);
    let mut peers = Vec::from_iter(peers.filter_map(|url| url.parse().ok()));
    if site.configuration().exists() {
        if heritage.is_some() && directory.fingerprint()? != fingerprint {
            return Err(format!(
                "{} belongs to another cluster than the backup",
                directory.0.display()
            ));
        }
        fingerprint = directory.fingerprint()?;
        peers.extend(directory.peers()?);
    }
    match enrolment::greet(&peers, &fingerprint).await {
        Ok((url, greeting)) if greeting.has_quorum => Err(format!(
            "the cluster still works at {url}; use `etcdd join`, or stop all its members first"
        )),
        // The command may be left over in a container's configuration.
        Ok((url, _)) if source.is_some() && directory.file(RESTORED).exists() => Err(format!(
            "this machine was restored before, and {url} still has data; use `etcdd join`, or \
             stop that member first"
        )),
        _ => Ok(authorities),
    }
}

/// A rehearsal on a foreign machine must not take the target from a cluster that it cannot reach.
fn check_takeover(site: &Site<'_>, source: &Source, own: &Credential) -> Result<(), String> {
    let is_former = site.configuration().exists()
        || source.heritage.iter().any(|it| it.peers.contains(&own.peer_url));
    if is_former || site.given.contains_key("backup-target") {
        return Ok(());
    }
    Err(format!(
        "this is a new machine, so the saved cluster may still run; if that is lost, add `-- \
         --backup-target={}` to continue its backups; for a rehearsal, name another target",
        quoted(&source.config.target)?
    ))
}

/// Lets only one machine restore a backup. Each one would found a cluster of its own.
async fn reserve(config: &Config, source: &Source, own: &Credential) -> Result<(), String> {
    let store = backups::open(config.cluster.autopilot.backups.as_ref().unwrap_or(&source.config))?;
    match store.reserve_restore(&source.newest, &own.peer_url).await {
        Ok(None) => Ok(()),
        Ok(Some((first, file))) => Err(format!(
            "{first} restores this backup, and only one machine may; run `etcdd join` here, or \
             delete {file} if that machine is gone for good"
        )),
        // A target that is full or read-only must not prevent a restore.
        Err(error) => say(&format!("Make sure that no other machine restores: {error}")),
    }
}

/// The configuration of a member that founds alone, and takes in no other machine.
fn as_founder(config: &Config, source: Option<&Source>) -> Config {
    let mut config = config.clone();
    let settings = &mut config.cluster.autopilot;
    settings.founders = config.advertise_peer_urls.iter().cloned().collect();
    (settings.peers, settings.machine_dir) = (Vec::new(), None);
    (settings.restores, settings.backups) = (source.is_some(), source.map(|it| it.config.clone()));
    settings.restore = source.map(|it| it.restore.clone()).unwrap_or_default();
    // Machines of a restored cluster wait for this one. They ignore a cluster with another token.
    config.initial_cluster_token = pki::new_secret();
    config
}

/// Enables all features and authentication. The user `root` has certificates and no password.
async fn secure(member: &Member) -> Result<(), String> {
    let raised = member.handle().upgrade(member::UpgradeAction::Finish).await;
    raised.map_err(|error| error.to_string())?;
    if member.handle().published().auth.is_enabled() {
        return Ok(());
    }
    let client = Client::over(member.services());
    let unless_present = |error: client::Error| match error.reason() {
        Reason::UserAlreadyExists | Reason::RoleAlreadyExists => Ok(()),
        _ => Err(format!("cannot enable authentication: {error}")),
    };
    client.user_add("root", None).await.map(drop).or_else(unless_present)?;
    client.role_add("root").await.map(drop).or_else(unless_present)?;
    client.user_grant_role("root", "root").await.map(drop).or_else(unless_present)?;
    client.auth_enable().await.map(drop).or_else(unless_present)
}

/// Stores this machine and the settings. Returns the flags that all machines share.
async fn register(
    site: &Site<'_>,
    pilot: &Pilot,
    (credential, shared): (&Credential, &MemberFlags),
    source: Option<&Source>,
) -> Result<MemberFlags, String> {
    let voters = u32::try_from(site.flags.int("voters")).expect("the number is checked");
    let registered = pilot.change(|registry, _| {
        if site.flags.given("voters") || registry.machines.is_empty() {
            registry.voters = voters;
        }
        registry.names.clear();
        enrolment::register(registry, credential);
        if let Some(Source { backup, newest, .. }) = source {
            // This fences the members of an earlier restore, whose timeline is no ancestor.
            newest.history().clone_into(&mut registry.restored_from);
            // The key of an earlier backup may have been retired since.
            if let Some(backup) = [newest, backup].iter().find(|it| !it.recipients().is_empty()) {
                registry.flags.insert("backup-encrypt-to".into(), backup.recipients().join(","));
            }
        }
        registry.flags.extend(shared.clone());
        Ok(registry.flags.clone())
    });
    registered.await.map_err(|status| status.message().to_owned())
}

fn report(
    site: &Site<'_>,
    flags: &MemberFlags,
    source: Option<&Source>,
    token: &str,
) -> Result<(), String> {
    let what = match source.map(|source| &source.backup) {
        Some(Manifest { number, .. }) if site.flags.given("rev") => {
            format!("Restored revision {} from backup {number}", site.flags.int("rev"))
        }
        Some(Manifest { number, time, .. }) => format!("Restored backup {number} of {time:.0}"),
        None => "Founded a cluster".to_owned(),
    };
    if let Some(source) = source {
        report_consequences(site, flags, source)?;
    }
    let argument = match site.flags.string("token-file") {
        "" => quoted(token)?,
        path => {
            pki::write(Path::new(path), &format!("{token}\n"))?;
            format!("--token-file {}", quoted(path)?)
        }
    };
    say(&format!(
        "{what}, with the member {} at {}.\nOn each further machine, run this within {} \
         hours:\n\n    etcdd join {argument}\n",
        flags["name"],
        flags["advertise-client-urls"],
        TOKEN_LIFE.as_secs() / 3_600
    ))
}

fn report_consequences(
    site: &Site<'_>,
    flags: &MemberFlags,
    source: &Source,
) -> Result<(), String> {
    say("Former machines may have newer data. Before one joins, stop its member, and move its \
         data directory away.")?;
    if flags.get("backup-target") != Some(&source.config.target) {
        let file = site.configuration();
        say(&format!("They keep their backup target, so change it as in {}.", file.display()))?;
    }
    if source.backup.number != source.newest.number {
        say(
            "Warning: later revocations, and changes to users and roles, are undone; repeat them.",
        )?;
    }
    Ok(())
}
