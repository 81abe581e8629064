use super::{Flag, FlagError, FlagType, ParsedArgs};

static FLAGS: [Flag; 6] = [
    Flag::new("prefix", FlagType::Bool, ""),
    Flag::new("interactive", FlagType::Bool, "").short('i'),
    Flag::new("limit", FlagType::Int, ""),
    Flag::new("write-out", FlagType::String, "").short('w').default("simple"),
    Flag::new("endpoints", FlagType::Strings, "").default("127.0.0.1:2379"),
    Flag::new("command-timeout", FlagType::Duration, "").default("5s"),
];

fn parse(arguments: &[&str]) -> Result<ParsedArgs, FlagError> {
    let arguments: Vec<Vec<u8>> = arguments.iter().map(|text| text.as_bytes().to_vec()).collect();
    ParsedArgs::new(&FLAGS).parse(&arguments)
}

fn parse_ok(arguments: &[&str]) -> ParsedArgs {
    parse(arguments).unwrap_or_else(|error| panic!("{arguments:?}: {error:?}"))
}

#[test]
fn flags_may_come_before_and_after_positional_arguments() {
    let parsed = parse_ok(&["--prefix", "k", "--limit", "5", "-w", "json", "end"]);
    assert!(parsed.bool("prefix"));
    assert_eq!((parsed.int("limit"), parsed.string("write-out")), (5, "json"));
    assert_eq!(parsed.arguments, [b"k".to_vec(), b"end".to_vec()]);
    assert_eq!(parsed.dash_position, None);
}

#[test]
fn every_syntax_for_a_flag_value_is_accepted() {
    for arguments in [
        &["-w", "json"][..],
        &["-wjson"],
        &["-w=json"],
        &["-iwjson"],
        &["--write-out", "json"],
        &["--write-out=json"],
    ] {
        assert_eq!(parse_ok(arguments).string("write-out"), "json", "{arguments:?}");
    }
    assert_eq!(parse_ok(&["--limit", "-5"]).int("limit"), -5);
    assert_eq!(parse_ok(&["--limit=0x10"]).int("limit"), 16);
    assert!(!parse_ok(&["--prefix=false"]).bool("prefix"));
    assert!(!parse_ok(&["-i=0"]).bool("interactive"));
    // The value of a bool must follow an equals sign, so `false` is an argument here.
    assert_eq!(parse_ok(&["--prefix", "false"]).arguments, [b"false".to_vec()]);
    assert_eq!(parse_ok(&["--write-out="]).string("write-out"), "");
}

#[test]
fn nothing_after_a_double_dash_is_a_flag() {
    let parsed = parse_ok(&["k", "--", "--prefix", "--", "-w"]);
    assert!(!parsed.bool("prefix"));
    assert_eq!(parsed.dash_position, Some(1));
    assert_eq!(parsed.arguments, [&b"k"[..], b"--prefix", b"--", b"-w"]);
    assert_eq!(parse_ok(&["-"]).arguments, [b"-".to_vec()]);
}

#[test]
fn a_list_flag_replaces_its_default_and_appends_when_repeated() {
    assert_eq!(parse_ok(&[]).strings("endpoints"), ["127.0.0.1:2379"]);
    assert_eq!(
        parse_ok(&["--endpoints=a,b", "--endpoints", "c"]).strings("endpoints"),
        ["a", "b", "c"]
    );
    assert_eq!(parse_ok(&["--endpoints="]).strings("endpoints"), [""; 0]);
    assert_eq!(parse_ok(&["--endpoints", ","]).strings("endpoints"), ["", ""]);
    assert_eq!(parse_ok(&["--endpoints", "\"a,\"\"b\",c"]).strings("endpoints"), ["a,\"b", "c"]);
}

#[test]
fn an_explicit_flag_is_distinguished_from_its_default() {
    assert!(!parse_ok(&[]).is_set("write-out"));
    assert!(parse_ok(&["-w", "simple"]).is_set("write-out"));
    assert_eq!(parse_ok(&[]).value("command-timeout").to_string(), "5s");
    assert_eq!(parse_ok(&["--command-timeout=1m"]).value("command-timeout").to_string(), "1m0s");
}

#[test]
fn error_messages_match_those_of_pflag() {
    let error_text = |arguments: &[&str]| match parse(arguments) {
        Err(error) => error.to_string(),
        other => panic!("{arguments:?}: {other:?}"),
    };
    assert_eq!(error_text(&["--bogus"]), "unknown flag: --bogus");
    assert_eq!(error_text(&["--lim", "5"]), "unknown flag: --lim");
    assert_eq!(error_text(&["-x"]), "unknown shorthand flag: 'x' in -x");
    assert_eq!(error_text(&["-ix"]), "unknown shorthand flag: 'x' in -ix");
    assert_eq!(error_text(&["--limit"]), "flag needs an argument: --limit");
    assert_eq!(error_text(&["-w"]), "flag needs an argument: 'w' in -w");
    assert_eq!(error_text(&["---"]), "bad flag syntax: ---");
    assert_eq!(error_text(&["--=x"]), "bad flag syntax: --=x");
    assert_eq!(
        error_text(&["--limit", "x"]),
        "invalid argument \"x\" for \"--limit\" flag: strconv.ParseInt: parsing \"x\": invalid \
         syntax"
    );
    assert_eq!(
        error_text(&["-i=maybe"]),
        "invalid argument \"maybe\" for \"-i, --interactive\" flag: strconv.ParseBool: parsing \
         \"maybe\": invalid syntax"
    );
    assert_eq!(
        error_text(&["--command-timeout", "5"]),
        "invalid argument \"5\" for \"--command-timeout\" flag: time: missing unit in duration \
         \"5\""
    );
    assert_eq!(parse(&["-h"]), Err(FlagError::Help));
    assert_eq!(parse(&["k", "--help"]), Err(FlagError::Help));
}
