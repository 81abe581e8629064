//! Tests for the YAML parser.

use super::{ALIAS_COPIES_MAX, DEPTH_MAX, Yaml, parse};

fn map<const N: usize>(entries: [(&str, Yaml); N]) -> Yaml {
    Yaml::Map(entries.map(|(key, value)| (key.to_owned(), value)).into())
}

fn text(text: &str) -> Yaml {
    Yaml::Text(text.to_owned())
}

fn number(text: &str) -> Yaml {
    Yaml::Number(text.to_owned())
}

#[test]
fn plain_scalars_are_resolved_as_in_yaml_1_1() {
    for (source, value) in [
        ("", Yaml::Null),
        ("~", Yaml::Null),
        ("null", Yaml::Null),
        ("yes", Yaml::Bool(true)),
        ("On", Yaml::Bool(true)),
        ("off", Yaml::Bool(false)),
        ("100", number("100")),
        ("-7", number("-7")),
        ("1_000", number("1000")),
        ("0x10", number("16")),
        ("010", number("8")),
        ("18446744073709551615", number("18446744073709551615")),
        ("1e3", number("1000")),
        ("2.50", number("2.5")),
        ("10m", text("10m")),
        ("1.2.3", text("1.2.3")),
        ("2001-02-03", text("2001-02-03")),
        ("inf", text("inf")),
        ("\"100\"", text("100")),
        ("'yes'", text("yes")),
        ("!!str 100", text("100")),
        ("!!int \"100\"", number("100")),
        ("http://127.0.0.1:1 # a comment", text("http://127.0.0.1:1")),
        ("|\n  a\n  b\n", text("a\nb\n")),
    ] {
        assert_eq!(parse(&format!("a: {source}")), Ok(map([("a", value)])), "{source}");
    }
}

#[test]
fn json_is_yaml() {
    let tree = map([
        ("a", number("1")),
        ("b", Yaml::List(vec![text("c"), Yaml::Bool(true)])),
        ("d", map([("e", text("f\n"))])),
    ]);
    for json in [
        "{\"a\":1,\"b\":[\"c\",true],\"d\":{\"e\":\"f\\n\"}}",
        "{\n\t\"a\": 1,\n\t\"b\": [\n\t\t\"c\",\n\t\ttrue\n\t],\n\t\"d\": {\"e\": \"f\\n\"}\n}\n",
        "{\r\n  \"a\": 1,\r\n  \"b\": [\"c\", true],\r\n  \"d\": {\"e\": \"f\\n\"}\r\n}\r\n",
    ] {
        assert_eq!(parse(json), Ok(tree.clone()), "{json}");
    }
}

#[test]
fn aliases_and_merge_keys_are_resolved() {
    let tls = map([("cert", text("c")), ("key", text("k"))]);
    let other = map([("cert", text("c")), ("key", text("other"))]);
    let parsed = parse("a: &tls\n  cert: c\n  key: k\nb: *tls\nc:\n  <<: *tls\n  key: other\n");
    assert_eq!(parsed, Ok(map([("a", tls.clone()), ("b", tls), ("c", other)])));
    let error = parse("a: &a\n  b: *a\n").expect_err("the alias is recursive").to_string();
    assert!(error.contains("contains itself"), "{error}");
    let error = parse("a: 1\n<<: 2\n").expect_err("only maps can be merged").to_string();
    assert!(error.contains("map merge requires map"), "{error}");
}

/// The expected results were taken from etcd 3.7.
#[test]
fn unusual_syntax_is_parsed_as_in_etcd() {
    for (source, equivalent) in [
        ("a:\tb\n", "a: b"),
        ("a: \"1\"# hours\n", "a: '1'"),
        ("a: [b]# list\n", "a: [b]"),
        ("a: [\nb,\n\tc,#d\n]\n", "a: [b, c]"),
        ("a:\n  b: {\nc: 1\n}\n", "a: {b: {c: 1}}"),
        ("a: \"b\nc\"\n", "a: b c"),
        ("a: |# block\n  b", "a: b"),
        ("a: |\n  b\n  ", "a: \"b\\n\""),
        ("a: 1\n<<: [{a: 2}, {a: 3, b: 3}]\n", "{a: 2, b: 3}"),
        ("a: 1\n'<<': {a: 2}\n", "{'<<': {a: 2}, a: 1}"),
    ] {
        assert_eq!(parse(source), Ok(parse(equivalent).expect(equivalent)), "{source:?}");
    }
    let error = parse("a: 1\nb: @c\n").expect_err("the character is reserved").to_string();
    assert_eq!(error, "yaml: line 2: found character that cannot start any token");
}

#[test]
fn yaml_1_2_is_read_although_etcd_rejects_it() {
    for source in ["a: [b]\n\t\n\t# c\n", "a:\n-\tb\n", "a: &c.d [b]\na: *c.d\n"] {
        assert_eq!(parse(source), Ok(map([("a", Yaml::List(vec![text("b")]))])), "{source:?}");
    }
}

#[test]
fn only_the_first_document_is_read_and_the_last_duplicate_key_wins() {
    assert_eq!(parse("# nothing\n"), Ok(Yaml::Null));
    assert_eq!(parse("---\na: 1\na: 2\n---\nb: 3\n"), Ok(map([("a", number("2"))])));
}

#[test]
fn errors_include_a_line_number() {
    for (source, prefix) in [
        ("a: 1\nb: [2\n", "yaml: line "),
        ("a: 1\n b: 2\n", "yaml: line 2: "),
        ("a: 1\n? [b]\n: 2\n", "yaml: line 2: unsupported map key"),
    ] {
        let error = parse(source).expect_err(source).to_string();
        assert!(error.starts_with(prefix), "{source}: {error}");
    }
}

#[test]
fn nesting_depth_and_alias_expansion_are_limited() {
    let deep = "[".repeat(DEPTH_MAX + 1) + &"]".repeat(DEPTH_MAX + 1);
    let error = parse(&deep).expect_err("the lists are nested too deeply").to_string();
    assert!(error.ends_with("exceeded max depth of 64"), "{error}");
    let mut lines = "a0: &a0 [1, 1]\n".to_owned();
    for line in 1..ALIAS_COPIES_MAX.ilog2() + 2 {
        let previous = line - 1;
        lines.push_str(&format!("a{line}: &a{line} [*a{previous}, *a{previous}]\n"));
    }
    let error = parse(&lines).expect_err("each line doubles the size").to_string();
    assert!(error.ends_with("excessive aliasing"), "{error}");
}
