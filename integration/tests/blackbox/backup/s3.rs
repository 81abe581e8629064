//! Tests backups in object stores. Most tests use the mock server `s3.py`, which injects faults on
//! request. Two use servers that others have written: SeaweedFS and MinIO.

use harness::installed;
use integration::{Machine, free_address};
use tls::authority::{Authority, Subject};

use super::*;

/// Contains characters that URLs and XML must escape.
const LOCATION: &str = "bucket/a b+&ü/c";

/// The number of objects in a target with one backup: its data, its manifest, and the markers of
/// its chain and of the format.
const ONE_BACKUP: usize = 4;

/// The credentials that all S3 servers accept. `s3.py` has a copy.
const ACCESS_KEY: &str = "key-id";
const SECRET_KEY: &str = "secret-key";

/// Starts the mock server, and makes one of its buckets the backup target.
fn start_mock_store(fixture: &mut BackupFixture) -> Process {
    let ca = Authority::new("s3");
    let trusted = fixture.path("ca.pem");
    fs::write(&trusted, ca.certificate()).expect("written");
    let pair = ca.certify(Subject::here("s3")).write(fixture.cluster.path(), "s3");
    fs::create_dir(fixture.path("bucket")).expect("created");
    let mut command = Command::new(installed("python-for-s3/bin/python"));
    command.args(["-c", include_str!("s3.py")]);
    command.arg(fixture.cluster.path()).args([pair.certificate, pair.key]);
    let server = Process::spawn(&mut command, None);
    let [plain, secure] = ["http://", "https://"]
        .map(|scheme| server.wait_for_line(scheme, WAIT_MAX).expect("the server starts"));
    set_service_urls(fixture, &plain, &secure);
    fixture.env.extend([
        ("AWS_CA_BUNDLE", trusted.clone()),
        ("SSL_CERT_FILE", trusted),
        ("AWS_SESSION_TOKEN", "token".into()),
    ]);
    server
}

/// Points every cloud service at a URL on this machine, so that no default endpoint is used, and
/// selects a bucket.
fn set_service_urls(fixture: &mut BackupFixture, plain: &str, secure: &str) {
    let host = plain.trim_start_matches("http://");
    fixture.env.extend([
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
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY.into()),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.into()),
    ]);
    fixture.target = format!("s3://{LOCATION}");
}

fn env_value(fixture: &BackupFixture, name: &str) -> String {
    fixture.env.iter().rfind(|(other, _)| *other == name).expect("it is set").1.clone()
}

/// Makes the snapshot larger than one part of a multipart upload.
fn make_snapshot_multipart(fixture: &BackupFixture) {
    for _ in 0..9 {
        fixture.ctl.run_with_input(&["put", "large"], &"x".repeat(1 << 20));
    }
}

/// Saves a full and an incremental backup, and replaces both with a third one.
fn save_and_prune(fixture: &BackupFixture) {
    fixture.save("first");
    fixture.run("del large; put k v");
    fixture.save("changes");
    fixture.verify("");
    fixture.compact();
    assert_eq!(fixture.backup("save --full --keep=1")[1]["deleted"], 2);
    assert_eq!(fixture.numbers(), [3]);
}

/// Starts `backup save`, and returns its process once the mock server has stalled the upload of the
/// manifest.
fn start_stalled_save(fixture: &BackupFixture, server: &mut Process) -> Process {
    instruct(server, "hold PUT .*chain.*json");
    let save = Process::spawn(&mut fixture.command("save"), None);
    server.wait_for_line("applying hold", WAIT_MAX).expect("the data is stored");
    save
}

/// Sends an instruction to the mock server, and waits until the server has accepted it.
fn instruct(server: &mut Process, line: &str) {
    server.write_line(line);
    server.wait_for_line(&format!("accepted {line}"), WAIT_MAX).expect("the server runs");
}

#[test]
fn a_machine_restores_with_the_credentials_in_its_configuration() {
    let mut fixture = BackupFixture::start();
    let mut machine = Machine::new("a");
    let _server = start_mock_store(&mut fixture);
    fixture.run("put key saved");
    fixture.save("first");
    machine.init(&[]);
    fs::remove_dir_all(machine.stop().file("data")).expect("removed");
    let (stored, mut exported): (Vec<_>, Vec<_>) =
        fixture.env.iter().cloned().partition(|(name, _)| name.starts_with("AWS_"));
    // If the variables in `etcdd.conf` were not applied, requests would go to a default address.
    // The proxy setting makes those end at the mock server too.
    exported.push(("HTTP_PROXY", env_value(&fixture, "HTTPS_PROXY")));
    let mut text = fs::read_to_string(machine.file("etcdd.conf")).expect("read");
    text.extend(stored.iter().map(|(name, value)| format!("{name}={value}\n")));
    fs::write(machine.file("etcdd.conf"), text).expect("written");
    let mut restore = machine.command(&["init", "--restore", &fixture.target]);
    let member = Process::spawn(restore.env_clear().envs(exported), None);
    member.wait_for_line(harness::READY_LINE, WAIT_MAX).expect("the member starts");
    assert_eq!(machine.etcdctl().run(&["get", "key"]), "key\nsaved\n");
}

#[test]
fn large_backups_are_saved_verified_and_pruned_with_object_lock() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    make_snapshot_multipart(&fixture);
    instruct(&mut server, "mode locked");
    instruct(&mut server, "AccessDenied partNumber=1");
    fixture.check_fails("save", "403 Forbidden: AccessDenied");
    server.wait_for_line("aborted", WAIT_MAX).expect("the upload is aborted");

    instruct(&mut server, "lose partNumber=2");
    instruct(&mut server, "InternalError POST .*uploadId");
    instruct(&mut server, "lose POST .*uploadId");
    instruct(&mut server, "lose PUT .*chain.*json");
    save_and_prune(&fixture);
    assert_eq!(fixture.file_names(LOCATION).len(), ONE_BACKUP);
    // A copy of the objects is a valid backup directory.
    fixture.target = fixture.path(LOCATION);
    assert_eq!(fixture.numbers(), [3]);
}

#[test]
fn checksums_can_be_turned_off_for_a_server_that_rejects_them() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    instruct(&mut server, "mode unchecked");
    fixture.check_fails("save", "set AWS_REQUEST_CHECKSUM_CALCULATION=when_required");
    fixture.env.push(("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required".into()));
    make_snapshot_multipart(&fixture);
    fixture.save("first");
    instruct(&mut server, "mode locked");
    fixture.check_fails("save", "Object Lock requires a checksum");
}

#[test]
fn a_server_may_ignore_a_range_that_covers_the_whole_object() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    instruct(&mut server, "mode whole");
    fixture.save("first");
    make_snapshot_multipart(&fixture);
    fixture.save("changes");
    fixture.backup("restore restored");
}

#[test]
fn an_object_that_ends_before_a_range_is_reported_as_damaged() {
    let mut fixture = BackupFixture::start();
    let _server = start_mock_store(&mut fixture);
    make_snapshot_multipart(&fixture);
    fixture.save("first");
    let name = fixture.file_names(LOCATION).into_iter().find(|name| name.ends_with(".snapshot"));
    fs::write(fixture.path(&format!("{LOCATION}/{}", name.expect("saved"))), "").expect("written");
    fixture.check_fails("verify", "is damaged: it has 0 bytes");
}

#[test]
fn concurrent_backups_with_one_number_need_no_conditional_writes() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    instruct(&mut server, "mode ignoring");
    let mut slow = start_stalled_save(&fixture, &mut server);
    fixture.run("put k v");
    let newer = fixture.save("first");
    instruct(&mut server, "release");
    assert!(slow.wait(WAIT_MAX).expect("it exits").success());
    assert_eq!(fixture.numbers(), [1, 1]);
    assert_eq!(fixture.backup("verify")[0]["revision"], newer["revision"]);
    fixture.check_fails("verify --number=1", "several backups with number 1");
    fixture.verify(&format!("--number={}", newer["name"].as_str().expect("it has a name")));
}

#[test]
fn a_save_whose_chain_is_pruned_meanwhile_saves_again() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    fixture.save("first");
    let mut slow = start_stalled_save(&fixture, &mut server);
    assert_eq!(fixture.backup("save --full --keep=1")[1]["deleted"], 1);
    instruct(&mut server, "release");
    slow.wait_for_line("\"number\":3", WAIT_MAX).expect("it saves again");
    assert!(slow.wait(WAIT_MAX).expect("it exits").success());
    assert_eq!(fixture.numbers(), [2, 3]);
    fixture.verify("");
}

#[test]
fn a_save_lists_only_its_own_chain() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    fixture.save("first");
    fixture.backup("save --full");
    fixture.save("changes");
    instruct(&mut server, "AccessDenied prefix=[^&]*backup-0000000001");
    fixture.save("changes");
    fixture.check_fails("list", "AccessDenied");
}

#[test]
fn a_store_that_rejects_conditional_writes_gets_backups_and_no_orphans() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    instruct(&mut server, "mode rejecting");
    fixture.save("first");
    instruct(&mut server, "AccessDenied PUT .*json");
    fixture.check_fails("save", "AccessDenied");
    assert_eq!(fixture.file_names(LOCATION).len(), ONE_BACKUP);
    fixture.save("changes");
    fixture.verify("");
}

#[test]
fn credentials_that_may_not_delete_fail_before_the_chain_is_downloaded() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    fixture.save("first");
    fixture.backup("save --full");
    instruct(&mut server, "AccessDenied DELETE");
    instruct(&mut server, "AccessDenied GET [^?]*snapshot");
    fixture.check_fails("prune --keep=1", "could not remove");
    fixture.check_fails("prune --keep=1", "nothing is deleted");
    assert_eq!(fixture.numbers(), [1, 2]);
}

#[test]
fn a_compaction_during_the_upload_of_a_full_backup_starts_no_chain() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    let variables = fixture.env.iter().map(|(name, value)| format!("{name}={value}"));
    let command = Vec::from_iter(["env".to_owned()].into_iter().chain(variables));
    let member = &mut fixture.cluster.members[0];
    member.set_launcher(&Vec::from_iter(command.iter().map(String::as_str)));
    member.add_flag(format!("--backup-target={}", fixture.target));
    member.add_flag("--backup-interval=1s".to_owned());
    instruct(&mut server, "hold PUT .*snapshot");
    member.restart();
    server.wait_for_line("applying hold", WAIT_MAX).expect("the upload has begun");
    // These changes exceed what the member keeps in memory.
    make_snapshot_multipart(&fixture);
    fixture.run("del large; put k v");
    fixture.compact();
    instruct(&mut server, "release");
    let saved = fixture.cluster.members[0].wait_for_log(&["saved a backup", "\"number\":2"]);
    assert!(saved.contains("\"changes\""), "{saved}");
    fixture.verify("--number=2");
    assert_eq!(fixture.backup("verify --rev=3")[0]["keys"], 1);
}

#[test]
fn transient_errors_are_retried() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    instruct(&mut server, "RequestTimeout PUT .*snapshot");
    instruct(&mut server, "ConditionalRequestConflict PUT .*json");
    for attempt in 1..=4 {
        instruct(&mut server, &format!("SlowDown list-type|attempt {attempt}"));
    }
    fixture.save("first");
    assert_eq!(fixture.file_names(LOCATION).len(), ONE_BACKUP);
}

#[test]
fn credentials_are_obtained_from_iam_roles() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    fixture.save("first");
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    fixture.env.retain(|(name, _)| !keys.contains(name));
    assert_eq!(fixture.numbers(), [1]);

    // Only the last command should use the instance metadata service, so only it gets this error.
    instruct(&mut server, "AccessDenied /latest/api/token");
    let token = fixture.path("token");
    fs::write(&token, "identity").expect("written");
    let container = env_value(&fixture, "AWS_EC2_METADATA_SERVICE_ENDPOINT") + "/container";
    for role in [
        [("AWS_WEB_IDENTITY_TOKEN_FILE", token.clone()), ("AWS_ROLE_ARN", "role".into())],
        [
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", container),
        ],
    ] {
        fixture.env.extend(role);
        fixture.save("changes");
        fixture.env.truncate(fixture.env.len() - 2);
    }
    fixture.check_fails("list", "needs AWS_ACCESS_KEY_ID");
}

#[test]
fn requests_go_through_the_proxy_to_a_virtual_host() {
    let mut fixture = BackupFixture::start();
    let server = start_mock_store(&mut fixture);
    // The bucket is named `127`, so that its virtual host name is 127.0.0.1.
    fs::create_dir(fixture.path("127")).expect("created");
    fixture.target = "s3://127/prefix".into();
    fixture.backup("save --s3-virtual-host");
    assert_eq!(fixture.file_names("127/prefix").len(), ONE_BACKUP);
    assert!(!server.lines().iter().any(|line| line.contains("tunnel")));

    fixture.env.push(("NO_PROXY", String::new()));
    fixture.env.push(("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true".into()));
    fixture.save("changes");
    server.wait_for_line("tunnel to 127.0.0.1", WAIT_MAX).expect("the proxy is used");
    fixture.env.push(("HTTPS_PROXY", env_value(&fixture, "HTTPS_PROXY").replace("word", "wrong")));
    fixture.check_fails("list", "proxy authorization required");
}

#[test]
fn backups_work_with_google_and_azure_storage() {
    let mut fixture = BackupFixture::start();
    let _server = start_mock_store(&mut fixture);
    // The first two use a token from the metadata service. The key is "secret" in Base64.
    for (scheme, prefix, key) in [("gs", "gs", ""), ("az", "az", ""), ("az", "key", "c2VjcmV0")] {
        fixture.target = format!("{scheme}://bucket/{prefix}");
        fixture.env.push(("AZURE_STORAGE_ACCOUNT_KEY", key.into()));
        make_snapshot_multipart(&fixture);
        save_and_prune(&fixture);
        assert_eq!(fixture.file_names(&format!("bucket/{prefix}")).len(), ONE_BACKUP);
    }
    fixture.env.push(("AZURE_STORAGE_ACCOUNT_KEY", "d3Jvbmc=".into()));
    fixture.check_fails("list", "AuthenticationFailed");
}

#[test]
fn unusable_google_and_azure_credentials_are_explained() {
    let mut fixture = BackupFixture::start();
    let _server = start_mock_store(&mut fixture);
    let file = fixture.path(".config/gcloud/application_default_credentials.json");
    fs::create_dir_all(fixture.path(".config/gcloud")).expect("created");
    fs::write(&file, r#"{"type": "external_account"}"#).expect("written");
    let unsupported = r#"the type "external_account", which is not supported"#;
    for (scheme, name, value, expected) in [
        ("gs", "GOOGLE_APPLICATION_CREDENTIALS", file.clone(), unsupported),
        ("gs", "GOOGLE_SERVICE_ACCOUNT", file.clone(), unsupported),
        ("gs", "HOME", fixture.path(""), unsupported),
        ("az", "AZURE_CLIENT_SECRET", "secret".into(), "needs AZURE_CLIENT_ID"),
        ("az", "AZURE_FEDERATED_TOKEN_FILE", file, "needs AZURE_CLIENT_ID"),
    ] {
        fixture.target = format!("{scheme}://bucket/prefix");
        fixture.env.push((name, value));
        fixture.check_fails("list", expected);
        fixture.env.pop();
    }
    // A client ID alone selects one of the machine's managed identities.
    fixture.env.push(("AZURE_CLIENT_ID", "id".into()));
    fixture.save("first");
}

#[test]
fn a_transient_error_inside_an_azure_batch_is_retried() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    fixture.target = "az://bucket/az".into();
    fixture.save("first");
    fixture.backup("save --full");
    instruct(&mut server, "busy comp=batch");
    fixture.backup("prune --keep=1");
    server.wait_for_line("applying busy", WAIT_MAX).expect("the batch has failed once");
    assert_eq!(fixture.file_names("bucket/az").len(), ONE_BACKUP);
}

#[test]
fn pruning_fails_if_an_azure_server_has_no_batch_endpoint() {
    let mut fixture = BackupFixture::start();
    let mut server = start_mock_store(&mut fixture);
    fixture.target = "az://bucket/az".into();
    fixture.save("first");
    fixture.run("put k v");
    fixture.backup("save --full");
    instruct(&mut server, "mode unbatched");
    fixture.check_fails("prune --keep=1", "could not remove");
    assert_eq!(fixture.numbers(), [1, 2]);
}

#[test]
fn backups_work_with_seaweedfs() {
    let weed = std::env::var_os("ETCDD_SEAWEEDFS");
    let weed = weed.unwrap_or_else(|| installed("seaweedfs/bin/weed").into());
    let fixture = BackupFixture::start();
    let user = serde_json::json!({
        "name": "test",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin", "Read", "List", "Write"],
    });
    fs::write(fixture.path("users.json"), format!(r#"{{"identities": [{user}]}}"#))
        .expect("written");
    let [mut command, mut shell] = [(); 2].map(|()| {
        let mut command = fixture.isolated_command(weed.clone().into());
        // SeaweedFS writes its logs to the temporary directory.
        command.env("TMPDIR", fixture.path(""));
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
    server.wait_for_line("Start Seaweed S3 API Server", WAIT_MAX).expect("the server starts");
    shell.arg("shell").arg(format!("-master={ip}:{}.{}", master.0, master.1));
    let mut shell = Process::spawn(&mut shell, None);
    shell.write_line("s3.bucket.create -name bucket");
    shell.wait_for_line("created bucket", WAIT_MAX).expect("the bucket is created");

    check_real_server(fixture, &format!("http://{ip}:{}", s3.0));
}

#[test]
fn backups_work_with_minio() {
    let fixture = BackupFixture::start();
    let address = free_address();
    // MinIO serves each directory in its data directory as a bucket.
    fs::create_dir_all(fixture.path("minio/bucket")).expect("created");
    let mut command = fixture.isolated_command(installed("minio/bin/minio"));
    command.args(["server", "--address", &address, "minio"]);
    command.envs([("HOME", fixture.path("")), ("TMPDIR", fixture.path(""))]);
    command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
    // Without these, it listens on a second port, and asks its vendor for updates.
    command.envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")]);
    let server = Process::spawn(&mut command, None);
    server.wait_for_line("API: http", WAIT_MAX).expect("the server starts");
    check_real_server(fixture, &format!("http://{address}"));
}

/// Saves, verifies and prunes backups in the bucket `bucket` of the S3 server at `url`.
fn check_real_server(mut fixture: BackupFixture, url: &str) {
    set_service_urls(&mut fixture, url, url);
    make_snapshot_multipart(&fixture);
    save_and_prune(&fixture);
    let mut saves = [(); 3].map(|()| Process::spawn(&mut fixture.command("save --full"), None));
    assert!(saves.iter_mut().all(|save| save.wait(WAIT_MAX).expect("it exits").success()));
    assert_eq!(fixture.numbers().len(), 4);
    fixture.verify("");
    fixture.env.push(("AWS_SECRET_ACCESS_KEY", "wrong".into()));
    fixture.check_fails("list", "SignatureDoesNotMatch");
}

#[test]
fn wrong_settings_are_reported() {
    let mut fixture = BackupFixture::start();
    let _server = start_mock_store(&mut fixture);
    fixture.target = "s3://absent".into();
    fixture.check_fails("save", "\"s3://absent/\" (404 Not Found: NoSuchBucket)");
    fixture.check_fails("list --s3-region=other", "SignatureDoesNotMatch");
    for (name, value, expected) in [
        ("AWS_SECRET_ACCESS_KEY", "wrong", "SignatureDoesNotMatch"),
        ("AWS_SECRET_ACCESS_KEY", "", "needs AWS_SECRET_ACCESS_KEY"),
        ("AWS_SESSION_TOKEN", "a\nb", "not printable"),
        ("AWS_ENDPOINT_URL", "/path", "must have the form"),
        ("AWS_ENDPOINT_URL", "", "needs --s3-endpoint"),
    ] {
        fixture.env.push((name, value.into()));
        fixture.check_fails("save", expected);
        fixture.env.pop();
    }
    // An unsupported proxy scheme is an error only for requests that would use the proxy.
    fixture.env.push(("HTTPS_PROXY", "socks5://127.0.0.1:1".into()));
    fixture.check_fails("save", "NoSuchBucket");
    fixture.env.push(("NO_PROXY", String::new()));
    fixture.check_fails("save", "HTTPS_PROXY must have the form");
}
