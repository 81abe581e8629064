//! Tests that each kind of breaking change is detected, even in an internal crate that a public
//! crate only mentions, and that compatible changes pass.

use super::*;

/// Pairs of released and changed source code. Each defines `A`, and `^` stands for `pub`.
const BREAKS: [(&str, &str); 20] = [
    ("^struct A; impl A { ^fn f() {} }", "^struct A;"),
    ("^struct A; impl A { ^fn f(_: u8) {} }", "^struct A; impl A { ^fn f(_: u16) {} }"),
    ("^struct A; impl A { ^fn f() {} }", "^struct A; impl A { ^fn f() -> u8 { 0 } }"),
    ("^struct A; impl A { ^const fn f() {} }", "^struct A; impl A { ^fn f() {} }"),
    ("^struct A; impl A { ^fn f<T>() {} }", "^struct A; impl A { ^fn f<T: Send>() {} }"),
    ("^struct A { ^a: u8 }", "^struct A { ^a: u16 }"),
    ("^struct A { ^a: u8 }", "^struct A { ^a: u8, ^b: u8 }"),
    ("^struct A { ^a: u8 }", "^struct A { ^a: u8, b: u8 }"),
    ("^struct A { ^a: u8 }", "#[non_exhaustive] ^struct A { ^a: u8 }"),
    ("^struct A(^B); ^enum B { X }", "^struct A(^B); ^enum B { X, Y }"),
    ("^enum A { X }", "#[non_exhaustive] ^enum A { X }"),
    ("^enum A { X(u8) }", "^enum A { X(u8, u8) }"),
    ("^enum A { X }", "^enum B { X } ^type A = B;"),
    ("#[derive(Clone)] ^struct A;", "^struct A;"),
    ("^struct A(u8);", "^struct A(std::rc::Rc<u8>);"),
    ("^type A = Box<dyn B>; ^trait B {}", "^type A = Box<dyn B>; ^trait B { fn f(&self); }"),
    ("^struct A(^&'static dyn B); ^trait B {}", "^struct A(^&'static dyn B); ^trait B: Send {}"),
    ("^use B as A; ^struct B(u8);", "^use C as A; ^struct C(u8);"),
    ("^use B as A; ^struct B(u8);", "^struct A(u8); ^struct B(u8);"),
    ("^type A = Vec<u8>;", "^type A = Vec<u16>;"),
];

const COMPATIBLE: [(&str, &str); 8] = [
    ("^struct A<T: Send = u8>(T);", "^struct A<T = u8>(T) where T: Send;"),
    ("^struct A; impl A { ^fn f(a: A) {} }", "^struct A; impl A { ^const fn f(b: Self) {} }"),
    ("^struct A(u8);", "#[derive(Clone)] ^struct A(u8, u8); impl A { ^fn f() {} }"),
    ("#[non_exhaustive] ^enum A { X }", "#[non_exhaustive] ^enum A { X, Y }"),
    ("^struct A(^B); ^enum B { X }", "^struct A(^C); ^enum C { X } ^use C as B;"),
    ("^enum B { X } ^type A = B;", "^enum B { X } ^use B as A;"),
    ("^type A = Box<dyn B>; ^trait B {}", "^type A = Box<dyn B>; ^trait B { fn f(&self) {} }"),
    ("^struct A; ^enum Unmentioned { X }", "^struct A;"),
];

/// Additions to an internal crate: the old code, the new code, and the text expected in the report
/// if the addition leaks into the API.
const ADDITIONS: [(&str, &str, Option<&str>); 7] = [
    ("^struct A;", "^struct A; impl A { ^fn f() {} }", Some("fn f")),
    ("^struct A;", "^struct A; impl A { #[doc(hidden)] ^fn f(_: B) {} } ^struct B;", None),
    ("^struct A;", "#[derive(Clone)] ^struct A;", None),
    ("#[non_exhaustive] ^enum A { X }", "#[non_exhaustive] ^enum A { X, Y }", Some("+ Y")),
    ("#[non_exhaustive] ^enum A { X }", "#[non_exhaustive] ^enum A { X, #[doc(hidden)] Y }", None),
    ("^struct A { a: u8 }", "^struct A { a: u8, ^b: u8 }", Some("Self.b")),
    ("^struct A { a: u8 }", "^struct A { a: u8, #[doc(hidden)] ^b: u8 }", None),
];

/// Compiles each sample as a module of a crate `internal`, and lists the API of a crate `offered`
/// that mentions each sample's `A`.
fn list(samples: Vec<&str>, released: &ApiListing) -> ApiListing {
    let (mut internal, mut offered) = (String::new(), String::new());
    for (number, sample) in samples.iter().enumerate() {
        internal += &format!("pub mod m{number} {{ {} }}\n", sample.replace('^', "pub "));
        offered += &format!("pub fn f{number}(_: internal::m{number}::A) {{}}\n");
    }
    let dir = tempfile::tempdir().expect("a temporary folder");
    let run = |binary: &Path, name: &str, text: &str, arguments: &[&str]| {
        let source = dir.path().join(name).with_extension("rs");
        fs::write(&source, text).expect("the sample is written");
        let mut command = Command::new(binary);
        command.arg(source).args(["--edition=2024", "--crate-type=lib", "--out-dir=."]);
        let status = command.args(arguments).current_dir(&dir).status();
        assert!(status.expect("the compiler runs").success());
    };
    let rustdoc = workspace_root().join(".cargo/rustdoc-json");
    run(Path::new("rustc"), "internal", &internal, &["--emit=metadata", "--cap-lints=allow"]);
    run(&rustdoc, "internal", &internal, &[]);
    run(&rustdoc, "offered", &offered, &["--extern=internal=libinternal.rmeta"]);
    let crates = ["internal.json", "offered.json"].map(|name| read(&dir.path().join(name)));
    let crates = crates.map(|json| json.expect("rustdoc's output"));
    describe::describe(&ItemIndex::new(&crates, &["offered"], released)).0
}

fn breaks(changes: &[(&str, &str)]) -> Vec<String> {
    let (old, new) = changes.iter().copied().unzip();
    let old = list(old, &ApiListing::default());
    assert_eq!(ApiListing::parse(&old.to_string()), old);
    list(new, &old).breaking_changes(&old)
}

#[test]
fn each_breaking_change_is_detected() {
    let found = breaks(&BREAKS);
    for (number, change) in BREAKS.iter().enumerate() {
        let module = format!("internal::m{number}::");
        assert!(found.iter().any(|report| report.starts_with(&module)), "{change:?}");
    }
}

#[test]
fn compatible_changes_pass() {
    assert_eq!(breaks(&COMPATIBLE), [""; 0]);
}

#[test]
fn only_a_visible_addition_to_an_internal_crate_leaks() {
    let old = list(ADDITIONS.map(|(old, ..)| old).into(), &ApiListing::default());
    let leaks = list(ADDITIONS.map(|(_, new, _)| new).into(), &old).leaks(&old, &["offered"]);
    for (number, (_, new, expected)) in ADDITIONS.iter().enumerate() {
        let report = leaks.iter().find(|it| it.starts_with(&format!("internal::m{number}::")));
        assert_eq!(report.is_some(), expected.is_some(), "{new}: {report:?}");
        assert!(report.zip(*expected).is_none_or(|(report, name)| report.contains(name)), "{new}");
    }
}

#[test]
fn an_internal_item_that_a_public_crate_exports_may_grow() {
    let listing =
        |facts| ApiListing::parse(&format!("offered::A\n  = internal::A\ninternal::A\n{facts}"));
    let leaks = listing("  struct\n  fn f()").leaks(&listing("  struct"), &["offered"]);
    assert_eq!(leaks, [""; 0]);
}
