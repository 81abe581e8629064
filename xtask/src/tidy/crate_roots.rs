//! Checks that each `lib.rs` only documents its crate, declares modules and re-exports their items.

use syn::{Item, spanned::Spanned};

use super::{Violation, source::Source, workspace::Workspace};

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let roots = workspace.sources.iter().filter(|source| source.path.ends_with("/src/lib.rs"));
    roots.flat_map(check_root).collect()
}

fn check_root(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    let documented = source.file.attrs.iter().any(|attribute| attribute.path().is_ident("doc"));
    if !documented {
        let message = "no crate documentation: begin the file with `//!` and the crate's purpose";
        violations.push(Violation::new(&source.path, message));
    }
    for item in &source.file.items {
        let allowed = match item {
            Item::Mod(module) => module.content.is_none(),
            Item::ExternCrate(_) | Item::Use(_) => true,
            _ => false,
        };
        if !allowed {
            let message = "lib.rs may contain documentation, `mod` and `use` only: move this item \
                        to a module";
            violations.push(Violation::at(source, item.span().start().line, message));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    //! Items that a `lib.rs` may and may not contain.

    use super::*;

    fn count_violations(text: &str) -> usize {
        let source = Source::parse("crates/a/src/lib.rs", text);
        check_root(&source.expect("the sample parses as Rust")).len()
    }

    #[test]
    fn definitions_are_found() {
        let root = "//! A crate.\n#![no_std]\nextern crate alloc;\nmod a;\npub use a::B;\n";
        assert_eq!(count_violations(root), 0);
        let more = ["fn a() {}", "struct A;", "mod b {}", "const A: u8 = 1;", "impl A {}", "a! {}"];
        for more in more {
            assert_eq!(count_violations(&format!("{root}{more}")), 1, "{more}");
        }
    }

    #[test]
    fn missing_documentation_is_found() {
        assert_eq!(count_violations("#![no_std]\nmod a;"), 1);
    }
}
