//! Library crates return typed errors, not `Result<_, String>`, so that callers can branch on them.

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{GenericArgument, PathArguments, PathSegment, Type};

use super::{Violation, source::Source, workspace::Workspace};

/// The files whose `String` errors are only printed, and how many each has: the messages of
/// components that others write, and of a binary's subcommands.
const ONLY_PRINTED: [(&str, usize); 3] = [
    ("crates/server/datadir/src/parts/journal.rs", 2),
    ("crates/server/member/src/parts/transport.rs", 1),
    ("crates/server/member/src/entry_point.rs", 2),
];

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    workspace
        .sources
        .iter()
        .filter(|source| is_library(&source.path))
        .flat_map(check_file)
        .collect()
}

fn is_library(path: &str) -> bool {
    path.starts_with("crates/") && path.contains("/src/") && !path.starts_with("crates/testing/")
}

fn check_file(source: &Source) -> Vec<Violation> {
    let mut found = StringErrorLines(Vec::new());
    found.visit_file(&source.file);
    found.0.retain(|line| !source.is_test(*line));
    let allowed = ONLY_PRINTED.iter().find(|(path, _)| *path == source.path).map_or(0, |row| row.1);
    if found.0.len() <= allowed {
        return Vec::new();
    }
    let advice = "a String error: define an error type with thiserror";
    found.0.into_iter().map(|line| Violation::at(source, line, advice)).collect()
}

struct StringErrorLines(Vec<usize>);

impl Visit<'_> for StringErrorLines {
    fn visit_path_segment(&mut self, segment: &PathSegment) {
        if segment.ident == "Result"
            && let PathArguments::AngleBracketed(generics) = &segment.arguments
            && let Some(GenericArgument::Type(Type::Path(error))) = generics.args.get(1)
            && error.path.is_ident("String")
        {
            self.0.push(segment.span().start().line);
        }
        visit::visit_path_segment(self, segment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_string_as_the_error_type_outside_tests_is_reported() {
        let text = "fn a() -> Result<String, Error> {}\n\
                    fn b() -> Option<Result<(), String>> {}\n\
                    #[cfg(test)]\n\
                    fn c() -> Result<(), String> {}";
        let source = Source::parse("crates/a/src/lib.rs", text).expect("the sample is Rust");
        let places = check_file(&source).into_iter().map(|complaint| complaint.location);
        assert_eq!(Vec::from_iter(places), ["crates/a/src/lib.rs:2"]);
    }
}
