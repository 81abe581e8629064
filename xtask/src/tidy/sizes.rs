//! Checks the length limits for lines, functions and files.

use std::collections::BTreeSet;

use syn::{Block, ImplItemFn, ItemFn, Signature, TraitItemFn, visit::Visit};

use super::{Violation, source::Source, workspace::Workspace};

const COLUMNS_MAX: usize = 100;
const FILE_LINES_MAX: usize = 1000;
/// Only lines that contain code are counted, from `fn` to the closing brace.
const FUNCTION_LINES_MAX: usize = 100;

/// Files that may exceed the limit, each with the reason.
const LONG_FILES: &[(&str, &str)] = &[];

/// Functions that may exceed the limit, as `<file>::<function>`, each with the reason.
const LONG_FUNCTIONS: &[(&str, &str)] = &[];

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in &workspace.sources {
        violations.extend(check_columns(&source.path, &source.text));
        violations.extend(check_file(source, LONG_FILES));
        violations.extend(check_functions(source, LONG_FUNCTIONS));
    }
    for text in workspace.texts.iter().filter(|text| text.path.ends_with(".proto")) {
        violations.extend(check_columns(&text.path, &text.text));
    }
    violations
}

fn check_columns(path: &str, text: &str) -> Vec<Violation> {
    let lines = text.lines().map(|line| line.chars().count()).enumerate();
    lines
        .filter(|(_, columns)| *columns > COLUMNS_MAX)
        .map(|(index, columns)| {
            let message = format!("{columns} columns, more than {COLUMNS_MAX}");
            Violation::new(format!("{path}:{}", index + 1), message)
        })
        .collect()
}

fn check_file(source: &Source, exceptions: &[(&str, &str)]) -> Option<Violation> {
    let lines = source.text.lines().count();
    let listed = exceptions.iter().any(|(path, _)| *path == source.path);
    let message = || format!("{lines} lines, more than {FILE_LINES_MAX}");
    (lines > FILE_LINES_MAX && !listed).then(|| Violation::new(&source.path, message()))
}

fn check_functions(source: &Source, exceptions: &[(&str, &str)]) -> Vec<Violation> {
    let mut functions = Functions(Vec::new());
    functions.visit_file(&source.file);
    let with_code: BTreeSet<usize> =
        source.lexemes.iter().flat_map(|lexeme| lexeme.line..=lexeme.line_end).collect();
    let mut violations = Vec::new();
    for Function { name, first, last } in functions.0 {
        let lines = with_code.range(first..=last).count();
        let full_name = format!("{}::{name}", source.path);
        let listed = exceptions.iter().any(|(name, _)| *name == full_name);
        if lines > FUNCTION_LINES_MAX && !listed {
            let message = format!("`{name}` has {lines} lines, more than {FUNCTION_LINES_MAX}");
            violations.push(Violation::at(source, first, message));
        }
    }
    violations
}

struct Function {
    name: String,
    first: usize,
    last: usize,
}

/// Collects the functions that have a body.
struct Functions(Vec<Function>);

impl Functions {
    fn add(&mut self, signature: &Signature, block: &Block) {
        self.0.push(Function {
            name: signature.ident.to_string(),
            first: signature.fn_token.span.start().line,
            last: block.brace_token.span.close().end().line,
        });
    }
}

impl<'ast> Visit<'ast> for Functions {
    fn visit_item_fn(&mut self, item: &'ast ItemFn) {
        self.add(&item.sig, &item.block);
        syn::visit::visit_item_fn(self, item);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast ImplItemFn) {
        self.add(&item.sig, &item.block);
        syn::visit::visit_impl_item_fn(self, item);
    }

    fn visit_trait_item_fn(&mut self, item: &'ast TraitItemFn) {
        if let Some(block) = &item.default {
            self.add(&item.sig, block);
        }
        syn::visit::visit_trait_item_fn(self, item);
    }
}

#[cfg(test)]
mod tests;
