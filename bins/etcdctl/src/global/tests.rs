use std::time::Duration;

use client::Credentials;

use crate::failure::{CliFailure, ExitKind};
use crate::flags::ParsedArgs;
use crate::global::{FLAGS, GlobalSettings};
use crate::print::OutputFormat;

fn read(arguments: &[&str], env_vars: &[(&str, &str)]) -> Result<GlobalSettings, CliFailure> {
    let arguments: Vec<Vec<u8>> = arguments.iter().map(|text| text.as_bytes().to_vec()).collect();
    let flags = ParsedArgs::new(&FLAGS).parse(&arguments).expect("the flags are valid");
    let env_vars = env_vars.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    GlobalSettings::read(&flags, env_vars, || Ok("typed".to_owned()))
}

#[test]
fn the_defaults_match_etcd() {
    let settings = read(&[], &[]).unwrap();
    assert_eq!(settings.endpoints, ["127.0.0.1:2379"]);
    assert_eq!(settings.command_timeout, Duration::from_secs(5));
    assert_eq!(settings.dial_timeout, Duration::from_secs(2));
    assert_eq!(settings.keep_alive_timeout, Duration::from_secs(6));
    assert_eq!((settings.format, settings.hex), (OutputFormat::Simple, false));
    assert_eq!((settings.receive_bytes_max, settings.send_bytes_max), (2_147_483_647, 2_097_152));
    assert_eq!(settings.diagnostics, [""; 0]);
}

#[test]
fn an_environment_variable_sets_an_unset_flag() {
    let env_vars = [
        ("ETCDCTL_ENDPOINTS", "a,b"),
        ("ETCDCTL_COMMAND_TIMEOUT", "1m"),
        ("ETCDCTL_HEX", ""),
        ("ETCD_NAME", "x"),
        ("ETCDCTL_WATCH_KEY", "k"),
    ];
    let settings = read(&["--write-out=fields"], &env_vars).unwrap();
    assert_eq!(settings.endpoints, ["a", "b"]);
    assert_eq!(settings.format, OutputFormat::Fields);
    assert_eq!(settings.command_timeout, Duration::from_secs(60));
    assert_eq!(settings.diagnostics, [""; 0]);
}

#[test]
fn spaces_and_a_trailing_comma_in_endpoints_are_ignored() {
    let endpoints = |list: &str| read(&[], &[("ETCDCTL_ENDPOINTS", list)]).unwrap().endpoints;
    assert_eq!(
        endpoints("127.0.0.1:2379, 127.0.0.1:22379,"),
        ["127.0.0.1:2379", "127.0.0.1:22379"]
    );
    assert_eq!(endpoints("\"a:1\", HTTP://b:2\r\n"), ["a:1", "HTTP://b:2"]);
    assert_eq!(endpoints(" ,"), [""; 0]);
}

#[test]
fn zero_turns_a_timeout_off() {
    let flags = ["--command-timeout=0", "--dial-timeout=0s", "--keepalive-time=0"];
    let settings = read(&flags, &[]).unwrap();
    let times = [settings.command_timeout, settings.dial_timeout, settings.keep_alive_interval];
    assert_eq!(times, [super::NEVER; 3]);
}

#[test]
fn a_misspelled_demand_for_tls_is_not_ignored() {
    for name in ["ETCDCTL_INSECURE_TRANSPORT", "ETCDCTL_INSECURE_DISCOVERY"] {
        let message = read(&[], &[(name, "no")]).unwrap_err().message.unwrap();
        assert_eq!(message, format!("{name}=\"no\" is invalid; set it to true or false"));
        read(&[], &[(name, "false")]).unwrap();
    }
}

#[test]
fn an_unknown_or_invalid_environment_variable_causes_a_warning() {
    let settings = read(&[], &[("ETCDCTL_FOO", "1"), ("ETCDCTL_HEX", "zz")]).unwrap();
    assert_eq!(
        settings.diagnostics,
        [
            "{\"level\":\"warn\",\"msg\":\"unrecognized environment variable\",\
             \"environment-variable\":\"ETCDCTL_FOO=1\"}",
            "Warning: ETCDCTL_HEX is ignored: strconv.ParseBool: parsing \"zz\": invalid syntax",
        ]
    );
    assert!(!settings.hex);
}

#[test]
fn setting_both_a_flag_and_its_environment_variable_is_an_error() {
    for value in ["a", "b", ""] {
        let env_vars = [("ETCDCTL_FOO", "1"), ("ETCDCTL_ENDPOINTS", value)];
        let failure = read(&["--endpoints=a"], &env_vars).unwrap_err();
        assert_eq!((failure.exit, failure.message), (ExitKind::Error, None));
        let lines = failure.log_lines.unwrap();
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
fn unknown_formats_and_empty_file_names_are_rejected() {
    let failure = |arguments: &[&str]| read(arguments, &[]).unwrap_err();
    assert_eq!(failure(&["-w=xml"]).exit, ExitKind::BadFeature);
    for flag in ["--cert=", "--key=", "--cacert="] {
        assert_eq!(failure(&[flag]).exit, ExitKind::BadArguments, "{flag}");
    }
    assert!(read(&["--insecure-transport", "--insecure-discovery=false"], &[]).is_ok());
}

#[test]
fn any_tls_flag_enables_tls() {
    let tls = |arguments: &[&str]| read(arguments, &[]).unwrap().tls;
    assert_eq!(tls(&[]), None);
    assert_eq!(tls(&["--endpoints=https://a:1"]), None, "the endpoint's scheme selects TLS");
    let default = tls::Settings::default();
    assert_eq!(tls(&["--insecure-transport=false"]), Some(default.clone()));
    let trusted = Some("ca.pem".into());
    assert_eq!(tls(&["--cacert=ca.pem"]), Some(tls::Settings { trusted, ..default.clone() }));
    let unverified = tls::Settings { trusts_any_server: true, ..default.clone() };
    assert_eq!(tls(&["--insecure-skip-tls-verify"]), Some(unverified));
    let own = tls::Pair::of("c.pem", "k.pem").unwrap();
    let env_vars = [("ETCDCTL_CERT", "c.pem"), ("ETCDCTL_KEY", "k.pem")];
    assert_eq!(read(&[], &env_vars).unwrap().tls, Some(tls::Settings { own, ..default }));
    let failure = read(&["--cert=c.pem"], &[]).unwrap_err();
    assert_eq!(failure.exit, ExitKind::BadArguments);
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
    let env_vars = [("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "x")];
    assert_eq!(read(&[], &env_vars).unwrap().credentials, user("root", "x"));
}

#[test]
fn debug_hides_passwords_and_tokens() {
    let secret = ["--debug", "--user=root:secret", "--password=secret", "--auth-jwt-token=secret"];
    let settings = read(&secret, &[]).unwrap();
    assert!(
        settings.diagnostics.iter().any(|diagnostic| diagnostic == "ETCDCTL_USER=root:(hidden)")
    );
    let debug_output = format!("{settings:?}");
    assert!(!debug_output.contains("secret"), "{debug_output}");
}

#[test]
fn debug_shows_every_setting() {
    let settings = read(&["--debug", "--endpoints=a,b"], &[]).unwrap();
    assert_eq!(settings.diagnostics.len(), FLAGS.len());
    for line in ["ETCDCTL_ENDPOINTS=[a,b]", "ETCDCTL_DEBUG=true", "ETCDCTL_DIAL_TIMEOUT=2s"] {
        assert!(settings.diagnostics.iter().any(|diagnostic| diagnostic == line), "{line}");
    }
}
