//! Tests that a source exactly at a limit passes, and that one more line or column fails.

use super::*;

fn source(text: &str) -> Source {
    Source::parse("a.rs", text).expect("the sample parses as Rust")
}

#[test]
fn columns_are_limited() {
    let text = format!("{}\n{}", "ä".repeat(COLUMNS_MAX), "ä".repeat(COLUMNS_MAX + 1));
    assert_eq!(
        check_columns("a.rs", &text),
        [Violation::new("a.rs:2", "101 columns, more than 100")]
    );
}

#[test]
fn files_are_limited() {
    assert_eq!(check_file(&source(&"\n".repeat(FILE_LINES_MAX)), &[]), None);
    let long = source(&"\n".repeat(FILE_LINES_MAX + 1));
    assert!(check_file(&long, &[]).is_some());
    assert!(check_file(&long, &[("b.rs", "a reason")]).is_some());
    assert_eq!(check_file(&long, &[("a.rs", "a reason")]), None);
}

/// Returns a function with `lines` lines of code, including its first and last line.
fn function(lines: usize) -> String {
    format!("fn a() {{\n{}}}", "b();\n".repeat(lines - 2))
}

#[test]
fn functions_are_limited() {
    assert_eq!(check_functions(&source(&function(FUNCTION_LINES_MAX)), &[]), []);
    let long = function(FUNCTION_LINES_MAX + 1);
    let violations = check_functions(&source(&long), &[]);
    assert_eq!(violations, [Violation::new("a.rs:1", "`a` has 101 lines, more than 100")]);
    assert_eq!(check_functions(&source(&long), &[("a.rs::a", "a reason")]), []);
    for (open, close) in [("impl A {", "}"), ("trait A {", "}"), ("mod b { mod c {", "} }")] {
        let violations = check_functions(&source(&format!("{open}\n{long}\n{close}")), &[]);
        assert_eq!(violations.len(), 1, "{open}");
    }
}

#[test]
fn comments_and_blank_lines_do_not_count_towards_function_length() {
    let free = "// a comment\n\n/* another */ // one\n".repeat(100);
    let text = function(FUNCTION_LINES_MAX).replacen('\n', &format!("\n{free}"), 1);
    assert_eq!(check_functions(&source(&text), &[]), []);
    let literal = format!("fn a() {{\nb(\"{}\");\n}}", "\n".repeat(FUNCTION_LINES_MAX));
    assert_eq!(check_functions(&source(&literal), &[]).len(), 1);
}
