//! Checks for forbidden constructs: placeholders for unfinished code, attributes that disable lints
//! or tests, and tests that sleep, measure time or return early.

use syn::visit::{self, Visit};
use syn::{Expr, ItemFn, spanned::Spanned};

use super::{Violation, source::Source, workspace::Workspace};

/// Forbidden attributes, each with the alternative.
const ATTRIBUTES: [(&str, &str); 3] = [
    ("allow", "use #[expect(…, reason = …)], which warns when the lint does not fire"),
    ("ignore", "an ignored test proves nothing: repair it or remove it"),
    ("should_panic", "assert the result instead: this test also passes if other code panics"),
];

const UNFINISHED: [&str; 2] = ["todo", "unimplemented"];

const SLEEPS: [&str; 4] = ["sleep", "sleep_ms", "sleep_until", "park_timeout"];

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    workspace.sources.iter().flat_map(check_source).collect()
}

fn check_source(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    for attribute in source.attributes() {
        for (word, instead) in ATTRIBUTES {
            let names = |index: usize| attribute[index].text == word;
            let inner = attribute.first().is_some_and(|first| first.text == "cfg_attr");
            if let Some(hit) = (0..attribute.len()).find(|index| names(*index))
                && (hit == 0 || inner)
            {
                let message = format!("#[{word}]: {instead}");
                violations.push(Violation::at(source, attribute[hit].line, message));
            }
        }
    }
    for word in UNFINISHED {
        let message = format!("{word}!: finish this code, or return an error");
        violations
            .extend(source.find(&[word, "!"]).map(|line| Violation::at(source, line, &message)));
    }
    violations.extend(check_sleeps(source));
    // Exempt Tokio's paused clock, which does not depend on the machine's speed, and the in-memory
    // implementations, which are not tests.
    if source.find(&["start_paused"]).next().is_none() && !source.path.ends_with("/memory.rs") {
        let message = "a test must not measure time: wait for a condition, or pause the clock";
        let lines = source.find(&[".", "elapsed", "("]).filter(|line| source.is_test(*line));
        violations.extend(lines.map(|line| Violation::at(source, line, message)));
    }
    let mut returns = EarlyReturns(Vec::new());
    returns.visit_file(&source.file);
    let message = "a test that returns early passes unnoticed: fail it, or move it to a suite";
    violations.extend(returns.0.into_iter().map(|line| Violation::at(source, line, message)));
    violations
}

/// Finds calls and imports of the functions named in `SLEEPS`, in tests. Methods and definitions
/// with these names are allowed.
fn check_sleeps(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    for window in source.lexemes.windows(3) {
        let [before, word, after] = window else { unreachable!("windows of three") };
        let called = before.text == "::" || after.text == "(";
        let other = [".", "fn"].contains(&before.text.as_str());
        let sleep = SLEEPS.contains(&word.text.as_str()) && called && !other;
        if sleep && source.is_test(word.line) {
            let message = "a test must not sleep: wait for the event that it expects";
            violations.push(Violation::at(source, word.line, message));
        }
    }
    violations
}

/// Collects the lines where a test function returns.
struct EarlyReturns(Vec<usize>);

impl Visit<'_> for EarlyReturns {
    fn visit_item_fn(&mut self, function: &ItemFn) {
        let mut names = function.attrs.iter().filter_map(|found| found.path().segments.last());
        if names.any(|name| name.ident == "test") {
            self.visit_block(&function.block);
        }
    }

    fn visit_impl_item(&mut self, _: &syn::ImplItem) {}

    fn visit_trait_item(&mut self, _: &syn::TraitItem) {}

    fn visit_expr(&mut self, expression: &Expr) {
        match expression {
            // A `return` in these does not end the test.
            Expr::Async(_) | Expr::Closure(_) => {}
            Expr::Return(_) => self.0.push(expression.span().start().line),
            _ => visit::visit_expr(self, expression),
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests that each construct is reported where it is forbidden, and only there.

    use super::*;

    fn lines(path: &str, text: &str) -> Vec<String> {
        let source = Source::parse(path, text).expect("the sample parses as Rust");
        let prefix = format!("{path}:");
        let places = check_source(&source).into_iter().map(|violation| violation.location);
        places.map(|place| place.replace(&prefix, "")).collect()
    }

    #[test]
    fn attributes_are_found() {
        let lines = |text| lines("a.rs", text);
        assert_eq!(lines("#![allow(dead_code)]"), ["1"]);
        assert_eq!(lines("fn a() {\n#[allow(unused)]\nlet b = 1;\n}"), ["2"]);
        assert_eq!(lines("#[cfg_attr(unix, allow(dead_code))]\nfn a() {}"), ["1"]);
        assert_eq!(lines("#[test]\n#[ignore]\nfn a() {}"), ["2"]);
        assert_eq!(lines("#[test]\n#[ignore = \"slow\"]\nfn a() {}"), ["2"]);
        assert_eq!(lines("#[test]\n#[should_panic(expected = \"a\")]\nfn a() {}"), ["2"]);
        assert_eq!(lines("#[expect(dead_code)]\nfn allow() { let ignore = allow(); }"), [""; 0]);
        assert_eq!(lines("#[serde(ignore)]\nstruct A; // #[allow]"), [""; 0]);
    }

    #[test]
    fn unfinished_code_is_found() {
        let lines = |text| lines("a.rs", text);
        assert_eq!(lines("fn a() {\ntodo!()\n}"), ["2"]);
        assert_eq!(lines("fn a() {\nb!(unimplemented!(\"c\"))\n}"), ["2"]);
        assert_eq!(lines("fn todo() { todo() } // todo!()"), [""; 0]);
    }

    #[test]
    fn early_returns_and_measured_times_are_found() {
        let test = |body| lines("a.rs", &format!("#[test]\nfn a() {{\n{body}\n}}"));
        assert_eq!(test("let Some(b) = c else { return };"), ["3"]);
        assert_eq!(test("if b { return println!(\"c\"); }"), ["3"]);
        assert_eq!(test("d(|| return, async { return });"), [""; 0]);
        assert_eq!(test("assert!(b.elapsed() < c);"), ["3"]);
        assert_eq!(lines("a.rs", "fn a() { b.elapsed(); return }"), [""; 0]);
    }

    #[test]
    fn sleeping_tests_are_found() {
        let body = "fn a() {\nstd::thread::sleep(b)\n}";
        assert_eq!(lines("a/tests/b.rs", body), ["2"]);
        assert_eq!(lines("a/src/b.rs", body), [""; 0]);
        assert_eq!(lines("a/src/b.rs", &format!("#[test]\n{body}")), ["3"]);
        let tests = |body| lines("a/tests/b.rs", body);
        assert_eq!(tests("async fn a() { tokio::time::sleep_until(b).await }"), ["1"]);
        assert_eq!(tests("use std::thread::sleep;"), ["1"]);
        assert_eq!(tests("fn a() { sleep(b) }"), ["1"]);
        assert_eq!(tests("fn sleep() { a.sleep(b) }"), [""; 0]);
    }
}
