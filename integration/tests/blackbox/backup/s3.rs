//! Backups in buckets. `s3.py` is the server, and SeaweedFS is one on demand.

use std::time::{Duration, SystemTime};

use harness::installed;
use integration::{Machine, free_address};
use tls::authority::{Authority, Subject};

use super::*;

/// Contains characters that URLs and XML must escape.
const LOCATION: &str = "bucket/a b+&ü/c";

/// Starts a server, and makes it the target of the site.
fn serve(site: &mut Site) -> Process {
    let (authority, trusted) = (Authority::new("s3"), site.path("ca.pem"));
    fs::write(&trusted, authority.certificate()).expect("written");
    let pair = authority.certify(Subject::here("s3")).write(site.cluster.path(), "s3");
    fs::create_dir(site.path("bucket")).expect("created");
    let mut command = Command::new(installed("python-for-s3/bin/python"));
    command.args(["-c", include_str!("s3.py")]);
    command.arg(site.cluster.path()).args([pair.certificate, pair.key]);
    let server = Process::spawn(&mut command, None);
    let [plain, secure] = ["http://", "https://"]
        .map(|scheme| server.wait_for_line(scheme, PATIENCE).expect("the server starts"));
    direct_services(site, &plain, &secure);
    site.variables.extend([
        ("AWS_CA_BUNDLE", trusted.clone()),
        ("SSL_CERT_FILE", trusted),
        ("AWS_SESSION_TOKEN", "token".into()),
    ]);
    server
}

/// Gives every service a URL on this machine, so that no default is used, and selects a bucket.
fn direct_services(site: &mut Site, plain: &str, secure: &str) {
    let host = plain.trim_start_matches("http://");
    site.variables.extend([
        ("AWS_ENDPOINT_URL", secure.into()),
        ("AWS_ENDPOINT_URL_STS", secure.into()),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", plain.into()),
        ("GOOGLE_BASE_URL", secure.into()),
        ("GCE_METADATA_HOST", host.into()),
        ("GCE_METADATA_IP", host.into()),
        ("AZURE_STORAGE_ENDPOINT", secure.into()),
        ("AZURE_AUTHORITY_HOST", secure.into()),
        ("IDENTITY_ENDPOINT", format!("{plain}/managed-identity")),
        ("HTTPS_PROXY", format!("http://user:word@{host}")),
        ("NO_PROXY", "127.0.0.1".into()),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account".into()),
        ("AWS_REGION", "test-1".into()),
        ("AWS_ACCESS_KEY_ID", "id".into()),
        ("AWS_SECRET_ACCESS_KEY", "secret".into()),
    ]);
    site.target = format!("s3://{LOCATION}");
}

fn variable(site: &Site, name: &str) -> String {
    site.variables.iter().rfind(|(other, _)| *other == name).expect("it is set").1.clone()
}

/// Makes the snapshot larger than one piece of an upload.
fn enlarge(site: &Site) {
    for _ in 0..9 {
        site.ctl.run_with_input(&["put", "large"], &"x".repeat(1 << 20));
    }
}

/// Saves a full and an incremental backup, and replaces both with a third one.
fn save_and_prune(site: &Site) {
    site.save("first");
    site.run("del large; put k v");
    site.save("changes");
    site.verify("");
    site.compact();
    assert_eq!(site.backup("save --full --keep=1")[1]["deleted"], 2);
    assert_eq!(site.numbers(), [3]);
}

/// Starts a `save`, and returns it when it is about to write its manifest.
fn hold_save(site: &Site, server: &mut Process) -> Process {
    order(server, "hold PUT .*json");
    let save = Process::spawn(&mut site.command("save"), None);
    server.wait_for_line("applying hold", PATIENCE).expect("the data is stored");
    save
}

/// Makes all objects this many minutes old.
fn age_objects(site: &Site, minutes: u64) {
    for name in site.names(LOCATION) {
        let file = fs::File::open(site.path(&format!("{LOCATION}/{name}"))).expect("opened");
        file.set_modified(SystemTime::now() - Duration::from_secs(60 * minutes)).expect("set");
    }
}

fn order(server: &mut Process, line: &str) {
    server.tell(line);
    server.wait_for_line(&format!("accepted {line}"), PATIENCE).expect("the server runs");
}

#[test]
fn a_machine_restores_with_the_credentials_in_its_configuration() {
    let (mut site, mut machine) = (Site::start(), Machine::new("a"));
    let _server = serve(&mut site);
    site.run("put key saved");
    site.save("first");
    machine.init(&[]);
    fs::remove_dir_all(machine.stop().file("data")).expect("removed");
    let (stored, mut exported): (Vec<_>, Vec<_>) =
        site.variables.iter().cloned().partition(|(name, _)| name.starts_with("AWS_"));
    // Without the stored variables, a request for a default address must end at this server too.
    exported.push(("HTTP_PROXY", variable(&site, "HTTPS_PROXY")));
    let mut text = fs::read_to_string(machine.file("etcdd.conf")).expect("read");
    text.extend(stored.iter().map(|(name, value)| format!("{name}={value}\n")));
    fs::write(machine.file("etcdd.conf"), text).expect("written");
    let mut restore = machine.command(&["init", "--restore", &site.target]);
    let member = Process::spawn(restore.env_clear().envs(exported), None);
    member.wait_for_line(harness::READY_LINE, PATIENCE).expect("the member starts");
    assert_eq!(machine.etcdctl().run(&["get", "key"]), "key\nsaved\n");
}

#[test]
fn large_backups_are_saved_verified_and_pruned_with_object_lock() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    enlarge(&site);
    order(&mut server, "mode locked");
    order(&mut server, "AccessDenied partNumber=1");
    site.refuses("save", "403 Forbidden: AccessDenied");
    server.wait_for_line("aborted", PATIENCE).expect("the upload is aborted");

    order(&mut server, "lose partNumber=2");
    order(&mut server, "InternalError POST .*uploadId");
    order(&mut server, "lose POST .*uploadId");
    order(&mut server, "lose PUT .*json");
    save_and_prune(&site);
    assert_eq!(site.names(LOCATION).len(), 2);
    // A copy of the objects is a valid directory of backups.
    site.target = site.path(LOCATION);
    assert_eq!(site.numbers(), [3]);
}

#[test]
fn of_two_concurrent_backups_only_one_is_stored() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    let mut slow = hold_save(&site, &mut server);
    // A process that is killed at this point leaves the same objects.
    assert_eq!((site.names(LOCATION).len(), site.numbers().len()), (2, 0));
    site.run("put k v");
    let stored = site.save("first");
    order(&mut server, "release");
    slow.wait_for_line("PreconditionFailed", PATIENCE).expect("the slow backup fails");
    assert!(!slow.wait(PATIENCE).expect("it exits").success());
    assert_eq!(site.backup("list"), [stored]);
    assert_eq!(site.names(LOCATION).len(), 2);
}

#[test]
fn concurrent_backups_do_not_need_conditions() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    order(&mut server, "mode ignoring");
    let mut slow = hold_save(&site, &mut server);
    age_objects(&site, 1);
    site.refuses("save", "another process is saving");
    order(&mut server, "release");
    assert!(slow.wait(PATIENCE).expect("it exits").success());
    assert_eq!(site.names(LOCATION).len(), 2);
    site.verify("");

    // The objects of a killed process expire.
    for extension in ["changes", "claim"] {
        let name = format!("{LOCATION}/backup-0000000002-00000000.{extension}");
        fs::write(site.path(&name), "").expect("written");
    }
    age_objects(&site, 21);
    site.save("changes");
    assert_eq!(site.names(LOCATION).len(), 4);
}

#[test]
fn a_server_that_rejects_conditions_gets_backups_and_no_orphans() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    order(&mut server, "mode rejecting");
    order(&mut server, "AccessDenied PUT .*json");
    site.refuses("save", "AccessDenied");
    assert_eq!(site.names(LOCATION), [""; 0]);
    site.save("first");
    assert_eq!(site.names(LOCATION).len(), 2);

    // A key that may not delete leaves its claim to retention.
    order(&mut server, "AccessDenied DELETE");
    site.save("changes");
    assert_eq!(site.names(LOCATION).len(), 5);
    site.backup("save --full --keep=1");
    assert_eq!(site.names(LOCATION).len(), 2);
}

#[test]
fn credentials_that_may_not_delete_fail_before_the_chain_is_downloaded() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    site.save("first");
    site.backup("save --full");
    order(&mut server, "AccessDenied DELETE");
    order(&mut server, "AccessDenied GET [^?]*snapshot");
    site.refuses("prune --keep=1", "could not remove");
    site.refuses("prune --keep=1", "nothing is deleted");
    assert_eq!(site.names(LOCATION).len(), 4);
}

#[test]
fn a_member_that_a_copy_has_overtaken_during_an_upload_skips_numbers() {
    let (mut original, mut copy) = (Site::start(), Site::start());
    crate::timelines::wait_for_timeline(&mut original.cluster);
    let mut server = serve(&mut original);
    (copy.target, copy.variables) = (original.target.clone(), original.variables.clone());
    let (member, other) = (&mut original.cluster.members[0], &mut copy.cluster.members[0]);
    member.terminate();
    other.kill();
    crate::stale_logs::copy(&member.data_dir, &other.data_dir);
    other.start();
    copy.run("put k copy");
    copy.save("first");

    let variables = original.variables.iter().map(|(name, value)| format!("{name}={value}"));
    let command = Vec::from_iter(["env".to_owned()].into_iter().chain(variables));
    member.run_by(&Vec::from_iter(command.iter().map(String::as_str)));
    member.add_flag(format!("--backup-target={}", original.target));
    member.add_flag("--backup-interval=1s".to_owned());
    order(&mut server, "hold PUT .*snapshot");
    member.start();
    server.wait_for_line("applying hold", PATIENCE).expect("the upload has begun");
    copy.save("changes");
    order(&mut server, "release");
    member.wait_for_log(&["saved a backup", "\"number\":1003"]);
}

#[test]
fn a_claim_that_cannot_be_deleted_blocks_no_retry() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    order(&mut server, "mode ignoring");
    order(&mut server, "AccessDenied PUT .*json");
    order(&mut server, "AccessDenied DELETE .*claim");
    site.refuses("save", "AccessDenied");
    assert_eq!(site.names(LOCATION).len(), 1);
    site.save("first");
}

#[test]
fn a_new_cluster_saves_although_it_may_not_delete_a_hold() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    site.save("first");
    let hold = site.path(&format!("{LOCATION}/backup-0000000002.hold"));
    fs::write(&hold, "").unwrap();
    order(&mut server, "AccessDenied DELETE .*hold");
    let saved = site.command("save --new-cluster").output().unwrap();
    assert!(saved.status.success() && fs::exists(hold).unwrap(), "{saved:?}");
    assert!(String::from_utf8_lossy(&saved.stderr).contains("the holds remain"), "{saved:?}");
}

#[test]
fn the_machine_that_has_reserved_a_restore_continues_the_backups() {
    let mut site = Site::start();
    crate::timelines::wait_for_timeline(&mut site.cluster);
    let _server = serve(&mut site);
    let saved = site.save("first");
    site.backup("restore restored");
    let mut moved = Site::start();
    (moved.target, moved.variables) = (format!("s3://{LOCATION}"), site.variables.clone());
    moved.restart_from(&site.path("restored"));
    moved.refuses("save", "--new-cluster");
    let name = format!("{LOCATION}/restore-1-{:.12}", saved["sha256"].as_str().unwrap());
    fs::write(site.path(&name), &moved.cluster.members[0].peer_url).unwrap();
    moved.save("new_history");
}

#[test]
fn temporary_errors_are_repeated() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    order(&mut server, "RequestTimeout PUT .*snapshot");
    order(&mut server, "ConditionalRequestConflict PUT .*json");
    for attempt in 1..=4 {
        order(&mut server, &format!("SlowDown list-type|attempt {attempt}"));
    }
    site.save("first");
    assert_eq!(site.names(LOCATION).len(), 2);
}

#[test]
fn credentials_come_from_roles() {
    let mut site = Site::start();
    let mut server = serve(&mut site);
    site.save("first");
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    site.variables.retain(|(name, _)| !keys.contains(name));
    assert_eq!(site.numbers(), [1]);

    // Only the last command reaches the instance's metadata service.
    order(&mut server, "AccessDenied /latest/api/token");
    let token = site.path("token");
    fs::write(&token, "identity").expect("written");
    let container = variable(&site, "AWS_EC2_METADATA_SERVICE_ENDPOINT") + "/container";
    for role in [
        [("AWS_WEB_IDENTITY_TOKEN_FILE", token.clone()), ("AWS_ROLE_ARN", "role".into())],
        [
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", container),
        ],
    ] {
        site.variables.extend(role);
        site.save("changes");
        site.variables.truncate(site.variables.len() - 2);
    }
    site.refuses("list", "needs AWS_ACCESS_KEY_ID");
}

#[test]
fn requests_go_through_the_proxy_to_a_virtual_host() {
    let mut site = Site::start();
    let server = serve(&mut site);
    // The host 127.0.0.1 begins with the name of this bucket.
    fs::create_dir(site.path("127")).expect("created");
    site.target = "s3://127/prefix".into();
    site.backup("save --s3-virtual-host");
    assert_eq!(site.names("127/prefix").len(), 2);
    assert!(!server.lines().iter().any(|line| line.contains("tunnel")));

    site.variables.push(("NO_PROXY", String::new()));
    site.variables.push(("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true".into()));
    site.save("changes");
    server.wait_for_line("tunnel to 127.0.0.1", PATIENCE).expect("the proxy is used");
    site.variables.push(("HTTPS_PROXY", variable(&site, "HTTPS_PROXY").replace("word", "wrong")));
    site.refuses("list", "proxy authorization required");
}

#[test]
fn the_stores_of_google_and_azure_get_backups() {
    let mut site = Site::start();
    let _server = serve(&mut site);
    for scheme in ["gs", "az"] {
        site.target = format!("{scheme}://bucket/{scheme}");
        save_and_prune(&site);
        assert_eq!(site.names(&format!("bucket/{scheme}")).len(), 2);
    }
}

#[test]
fn seaweedfs_gets_backups() {
    let weed = std::env::var_os("ETCDD_SEAWEEDFS");
    let weed = weed.unwrap_or_else(|| installed("seaweedfs/bin/weed").into());
    let mut site = Site::start();
    let user = serde_json::json!({
        "name": "test",
        "credentials": [{"accessKey": "id", "secretKey": "secret"}],
        "actions": ["Admin", "Read", "List", "Write"],
    });
    fs::write(site.path("users.json"), format!(r#"{{"identities": [{user}]}}"#)).expect("written");
    let [mut command, mut shell] = [(); 2].map(|()| {
        let mut command = site.program(weed.clone().into());
        // The program writes its logs there.
        command.env("TMPDIR", site.path(""));
        command
    });
    command.args(["server", "-s3", "-dir=.", "-filer.localSocket=filer", "-s3.localSocket=s3"]);
    let split =
        |address: String| address.split_once(':').map(|(ip, port)| [ip, port].map(String::from));
    let [ip, _] = split(free_address()).expect("it has a port");
    command.args([format!("-ip={ip}"), format!("-ip.bind={ip}")]);
    command.args(["-master.telemetry=false", "-s3.config=users.json", "-s3.port.iceberg=0"]);
    command.args(["-master.volumeSizeLimitMB=64", "-volume.max=20", "-volume.minFreeSpace=0"]);
    let [master, _, _, s3] = ["master", "volume", "filer", "s3"].map(|service| {
        let [port, grpc] =
            [(); 2].map(|()| split(free_address()).expect("it has a port")[1].clone());
        command.args([format!("-{service}.port={port}"), format!("-{service}.port.grpc={grpc}")]);
        (port, grpc)
    });
    let server = Process::spawn(&mut command, None);
    server.wait_for_line("Start Seaweed S3 API Server", PATIENCE).expect("the server starts");
    shell.arg("shell").arg(format!("-master={ip}:{}.{}", master.0, master.1));
    let mut shell = Process::spawn(&mut shell, None);
    shell.tell("s3.bucket.create -name bucket");
    shell.wait_for_line("created bucket", PATIENCE).expect("the bucket is created");

    let url = format!("http://{ip}:{}", s3.0);
    direct_services(&mut site, &url, &url);
    enlarge(&site);
    save_and_prune(&site);
    let mut saves = [(); 3].map(|()| Process::spawn(&mut site.command("save --full"), None));
    let ends = saves.each_mut().map(|save| save.wait(PATIENCE).expect("it exits"));
    assert_eq!(site.numbers().len(), 1 + ends.iter().filter(|end| end.success()).count());
    site.verify("--number=4");
    site.variables.push(("AWS_SECRET_ACCESS_KEY", "wrong".into()));
    site.refuses("list", "SignatureDoesNotMatch");
}

#[test]
fn wrong_settings_are_reported() {
    let mut site = Site::start();
    let _server = serve(&mut site);
    site.target = "s3://absent".into();
    site.refuses("save", "\"s3://absent/\" (404 Not Found: NoSuchBucket)");
    site.refuses("list --s3-region=other", "SignatureDoesNotMatch");
    for (name, value, expected) in [
        ("AWS_SECRET_ACCESS_KEY", "wrong", "SignatureDoesNotMatch"),
        ("AWS_SECRET_ACCESS_KEY", "", "needs AWS_SECRET_ACCESS_KEY"),
        ("AWS_SESSION_TOKEN", "a\nb", "not printable"),
        ("AWS_ENDPOINT_URL", "/path", "must have the form"),
        ("AWS_ENDPOINT_URL", "", "needs --s3-endpoint"),
    ] {
        site.variables.push((name, value.into()));
        site.refuses("save", expected);
        site.variables.pop();
    }
    // A proxy of an unknown kind matters only to requests that would use it.
    site.variables.push(("HTTPS_PROXY", "socks5://127.0.0.1:1".into()));
    site.refuses("save", "NoSuchBucket");
    site.variables.push(("NO_PROXY", String::new()));
    site.refuses("save", "HTTPS_PROXY must have the form");
}
