//! Backups in S3. `s3.py` is the server.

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
    let mut command = Command::new(Tools::installed().python_for_s3());
    command.args(["-c", include_str!("s3.py")]);
    command.arg(site.cluster.path()).args([pair.certificate, pair.key]);
    let server = Process::spawn(&mut command, None);
    let url = server.wait_for_line("https://", PATIENCE).expect("the server starts");
    site.variables.extend([
        ("AWS_ENDPOINT_URL", url),
        ("AWS_CA_BUNDLE", trusted),
        ("AWS_REGION", "test-1".into()),
        ("AWS_ACCESS_KEY_ID", "id".into()),
        ("AWS_SECRET_ACCESS_KEY", "secret".into()),
        ("AWS_SESSION_TOKEN", "token".into()),
    ]);
    site.target = format!("s3://{LOCATION}");
    server
}

fn order(server: &mut Process, line: &str) {
    server.tell(line);
    server.wait_for_line(&format!("accepted {line}"), PATIENCE).expect("the server runs");
}

#[test]
fn large_backups_are_saved_verified_and_pruned() {
    let Some(mut site) = Site::start() else { return };
    let mut server = serve(&mut site);
    for _ in 0..9 {
        site.ctl.run_with_input(&["put", "large"], &"x".repeat(1 << 20));
    }
    order(&mut server, "fail POST .*uploadId");
    site.refuses("save", "InternalError");
    server.wait_for_line("aborted", PATIENCE).expect("the upload is aborted");

    order(&mut server, "lose partNumber=2");
    order(&mut server, "lose PUT .*json");
    site.save("first");
    site.run("del large; put k v");
    site.save("changes");
    site.verify("");

    site.compact();
    assert_eq!(site.backup("save --full --keep=1")[1]["deleted"], 2);
    assert_eq!(site.names(LOCATION).len(), 2);
    // A copy of the objects is a valid directory of backups.
    site.target = site.path(LOCATION);
    assert_eq!(site.numbers(), [3]);
}

#[test]
fn of_two_concurrent_backups_only_one_is_stored() {
    let Some(mut site) = Site::start() else { return };
    let mut server = serve(&mut site);
    order(&mut server, "hold PUT .*json");
    let mut slow = Process::spawn(&mut site.command("save"), None);
    server.wait_for_line("holding", PATIENCE).expect("the data is stored");
    // A process that is killed at this point leaves the same objects.
    assert_eq!((site.names(LOCATION).len(), site.numbers().len()), (1, 0));
    site.run("put k v");
    let stored = site.save("first");
    order(&mut server, "release");
    slow.wait_for_line("PreconditionFailed", PATIENCE).expect("the slow backup fails");
    assert!(!slow.wait(PATIENCE).expect("it exits").success());
    assert_eq!(site.backup("list"), [stored]);
    assert_eq!(site.names(LOCATION).len(), 2);
}

#[test]
fn wrong_settings_are_reported() {
    let Some(mut site) = Site::start() else { return };
    let _server = serve(&mut site);
    site.target = "s3://absent".into();
    site.refuses("save", "\"s3://absent/\" (404 Not Found: NoSuchBucket)");
    site.refuses("list --s3-region=other", "SignatureDoesNotMatch");
    for (name, value, expected) in [
        ("AWS_SECRET_ACCESS_KEY", "wrong", "SignatureDoesNotMatch"),
        ("AWS_SECRET_ACCESS_KEY", "", "needs AWS_SECRET_ACCESS_KEY"),
        ("AWS_ENDPOINT_URL", "/path", "must have the form"),
        ("AWS_ENDPOINT_URL", "", "needs --s3-endpoint"),
    ] {
        site.variables.push((name, value.into()));
        site.refuses("save", expected);
        site.variables.pop();
    }
}
