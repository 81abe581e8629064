use std::time::Duration;

use client::Credentials;

use crate::failure::{Exit, Failure};
use crate::flags::Parsed;
use crate::global::{FLAGS, Settings};
use crate::print::Format;

fn read(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Settings, Failure> {
    let arguments: Vec<Vec<u8>> = arguments.iter().map(|text| text.as_bytes().to_vec()).collect();
    let flags = Parsed::new(&FLAGS).read(&arguments).expect("the flags are valid");
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    Settings::read(&flags, variables, || Ok("typed".to_owned()))
}

#[test]
fn the_defaults_are_those_of_etcd() {
    let settings = read(&[], &[]).unwrap();
    assert_eq!(settings.endpoints, ["127.0.0.1:2379"]);
    assert_eq!(settings.command_timeout, Duration::from_secs(5));
    assert_eq!(settings.dial_timeout, Duration::from_secs(2));
    assert_eq!(settings.keep_alive_timeout, Duration::from_secs(6));
    assert_eq!((settings.format, settings.hex), (Format::Simple, false));
    assert_eq!((settings.receive_bytes_max, settings.send_bytes_max), (2_147_483_647, 2_097_152));
    assert_eq!(settings.remarks, [""; 0]);
}

#[test]
fn a_variable_sets_a_flag_that_is_not_given() {
    let variables = [
        ("ETCDCTL_ENDPOINTS", "a,b"),
        ("ETCDCTL_COMMAND_TIMEOUT", "1m"),
        ("ETCDCTL_HEX", ""),
        ("ETCD_NAME", "x"),
        ("ETCDCTL_WATCH_KEY", "k"),
    ];
    let settings = read(&["--write-out=fields"], &variables).unwrap();
    assert_eq!(settings.endpoints, ["a", "b"]);
    assert_eq!(settings.format, Format::Fields);
    assert_eq!(settings.command_timeout, Duration::from_secs(60));
    assert_eq!(settings.remarks, [""; 0]);
}

#[test]
fn spaces_and_a_trailing_comma_name_no_endpoint() {
    let endpoints = |list: &str| read(&[], &[("ETCDCTL_ENDPOINTS", list)]).unwrap().endpoints;
    assert_eq!(
        endpoints("127.0.0.1:2379, 127.0.0.1:22379,"),
        ["127.0.0.1:2379", "127.0.0.1:22379"]
    );
    assert_eq!(endpoints("\"a:1\", HTTP://b:2\r\n"), ["a:1", "HTTP://b:2"]);
    assert_eq!(endpoints(" ,"), [""; 0]);
}

#[test]
fn a_variable_that_means_nothing_is_remarked() {
    let settings = read(&[], &[("ETCDCTL_FOO", "1"), ("ETCDCTL_HEX", "zz")]).unwrap();
    assert_eq!(
        settings.remarks,
        [
            "{\"level\":\"warn\",\"msg\":\"unrecognized environment variable\",\
             \"environment-variable\":\"ETCDCTL_FOO=1\"}",
            "Warning: ETCDCTL_HEX is ignored: strconv.ParseBool: parsing \"zz\": invalid syntax",
        ]
    );
    assert!(!settings.hex);
}

#[test]
fn a_variable_beside_its_flag_is_refused() {
    for value in ["a", "b", ""] {
        let variables = [("ETCDCTL_FOO", "1"), ("ETCDCTL_ENDPOINTS", value)];
        let failure = read(&["--endpoints=a"], &variables).unwrap_err();
        assert_eq!((failure.exit, failure.message), (Exit::Error, None));
        let lines = failure.logged.unwrap();
        let (first, last) = lines.split_once('\n').unwrap();
        assert!(first.contains("\"ETCDCTL_FOO=1\""), "{first}");
        assert_eq!(
            last,
            r#"{"level":"fatal","msg":"conflicting environment variable is shadowed by "#
                .to_owned()
                + "corresponding command-line flag (either unset environment variable or disable "
                + r#"flag))","environment-variable":"ETCDCTL_ENDPOINTS"}"#
        );
    }
}

#[test]
fn unknown_formats_and_empty_file_names_are_refused() {
    let failure = |arguments: &[&str]| read(arguments, &[]).unwrap_err();
    assert_eq!(failure(&["-w=xml"]).exit, Exit::BadFeature);
    for flag in ["--cert=", "--key=", "--cacert="] {
        assert_eq!(failure(&[flag]).exit, Exit::BadArguments, "{flag}");
    }
    assert!(read(&["--insecure-transport", "--insecure-discovery=false"], &[]).is_ok());
}

#[test]
fn connections_are_secured_if_anything_speaks_for_it() {
    let tls = |arguments: &[&str]| read(arguments, &[]).unwrap().tls;
    assert_eq!(tls(&[]), None);
    assert_eq!(tls(&["--endpoints=https://a:1"]), None, "the endpoint's scheme selects TLS");
    let usual = tls::Settings::default();
    assert_eq!(tls(&["--insecure-transport=false"]), Some(usual.clone()));
    let trusted = Some("ca.pem".into());
    assert_eq!(tls(&["--cacert=ca.pem"]), Some(tls::Settings { trusted, ..usual.clone() }));
    let unverified = tls::Settings { trusts_any_server: true, ..usual.clone() };
    assert_eq!(tls(&["--insecure-skip-tls-verify"]), Some(unverified));
    let own = tls::Pair::of("c.pem", "k.pem").unwrap();
    let variables = [("ETCDCTL_CERT", "c.pem"), ("ETCDCTL_KEY", "k.pem")];
    assert_eq!(read(&[], &variables).unwrap().tls, Some(tls::Settings { own, ..usual }));
    let failure = read(&["--cert=c.pem"], &[]).unwrap_err();
    assert_eq!(failure.exit, Exit::BadArguments);
    let message = "KeyFile and CertFile must both be present[key: , cert: c.pem]";
    assert_eq!(failure.message.as_deref(), Some(message));
}

#[test]
fn credentials_are_a_token_or_a_user() {
    let credentials = |arguments: &[&str]| read(arguments, &[]).unwrap().credentials;
    let user = |name: &str, password: &str| {
        Some(Credentials::User { name: name.to_owned(), password: password.to_owned() })
    };
    assert_eq!(credentials(&[]), None);
    assert_eq!(credentials(&["--password=x"]), None);
    assert_eq!(credentials(&["--user=root"]), user("root", "typed"));
    assert_eq!(credentials(&["--user=root:a:b"]), user("root", "a:b"));
    assert_eq!(credentials(&["--user=root:a", "--password=x"]), user("root:a", "x"));
    assert_eq!(credentials(&["--user=root:"]), None);
    let token = Some(Credentials::Token("t".to_owned()));
    assert_eq!(credentials(&["--user=root", "--auth-jwt-token=t"]), token);
    let variables = [("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "x")];
    assert_eq!(read(&[], &variables).unwrap().credentials, user("root", "x"));
}

#[test]
fn debug_hides_passwords_and_tokens() {
    let secret = ["--debug", "--user=root:secret", "--password=secret", "--auth-jwt-token=secret"];
    let settings = read(&secret, &[]).unwrap();
    assert!(settings.remarks.iter().any(|remark| remark == "ETCDCTL_USER=root:(hidden)"));
    let shown = format!("{settings:?}");
    assert!(!shown.contains("secret"), "{shown}");
}

#[test]
fn debug_shows_every_setting() {
    let settings = read(&["--debug", "--endpoints=a,b"], &[]).unwrap();
    assert_eq!(settings.remarks.len(), FLAGS.len());
    for line in ["ETCDCTL_ENDPOINTS=[a,b]", "ETCDCTL_DEBUG=true", "ETCDCTL_DIAL_TIMEOUT=2s"] {
        assert!(settings.remarks.iter().any(|remark| remark == line), "{line}");
    }
}
