//! A parsed Rust file: its lexemes, its items, and which of its lines are test-only.

use std::{collections::BTreeMap, error::Error, ops::RangeInclusive};

use proc_macro2::TokenStream;
use syn::{
    Attribute, Expr, ExprLit, File, ImplItemFn, Item, ItemMod, Lit, Meta, MetaList, Token,
    punctuated::Punctuated, spanned::Spanned, visit::Visit,
};

use super::lexemes::{Lexeme, flatten};

/// The test-only features of the contract crates: the in-memory implementation, and the test suite
/// that every implementation must pass.
const TEST_FEATURES: [&str; 2] = ["memory", "suite"];

pub(super) struct Source {
    /// The path, relative to the workspace root.
    pub(super) path: String,
    pub(super) text: String,
    pub(super) file: File,
    pub(super) lexemes: Vec<Lexeme>,
    /// Whether the whole file is compiled for tests only.
    test: bool,
    /// The lines of items that are compiled for tests only.
    test_lines: Vec<RangeInclusive<usize>>,
}

impl Source {
    pub(super) fn parse(path: &str, text: &str) -> Result<Self, Box<dyn Error>> {
        let stream: TokenStream = text.parse()?;
        let file: File = syn::parse2(stream.clone())?;
        let mut tests = TestLines(Vec::new());
        tests.visit_file(&file);
        Ok(Self {
            path: path.into(),
            text: text.into(),
            test: path.starts_with("tests/")
                || path.contains("/tests/")
                || is_for_tests(&file.attrs),
            file,
            // The token stream contains documentation comments as `#[doc]` attributes.
            lexemes: without_comments(flatten(stream), text),
            test_lines: tests.0,
        })
    }

    /// Whether `line` is compiled for tests only, or only with one of the `TEST_FEATURES`.
    pub(super) fn is_test(&self, line: usize) -> bool {
        self.test || self.test_lines.iter().any(|lines| lines.contains(&line))
    }

    /// Returns the starting line of each occurrence of the lexeme sequence `words`.
    pub(super) fn find(&self, words: &[&str]) -> impl Iterator<Item = usize> {
        let hits = self.lexemes.windows(words.len()).filter(move |window| {
            // Compare the first lexeme's length first, because the iterators are slow in debug
            // builds.
            window[0].text.len() == words[0].len()
                && window.iter().zip(words).all(|(lexeme, word)| lexeme.text == *word)
        });
        hits.map(|window| window[0].line)
    }

    /// Returns the lexemes of each attribute, without `#`, `!` and the brackets.
    pub(super) fn attributes(&self) -> Vec<&[Lexeme]> {
        let mut attributes = Vec::new();
        for (index, lexeme) in self.lexemes.iter().enumerate() {
            let rest = &self.lexemes[index + 1..];
            let rest = match rest {
                [bang, rest @ ..] if bang.text == "!" => rest,
                rest => rest,
            };
            if lexeme.text == "#" && rest.first().is_some_and(|first| first.text == "[") {
                attributes.push(bracketed(rest));
            }
        }
        attributes
    }
}

/// Returns the lexemes between the opening bracket at the start of `lexemes` and its match.
fn bracketed(lexemes: &[Lexeme]) -> &[Lexeme] {
    let mut depth = 0;
    for (index, lexeme) in lexemes.iter().enumerate() {
        match lexeme.text.as_str() {
            "[" => depth += 1,
            "]" => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return &lexemes[1..index];
        }
    }
    unreachable!("the brackets of a file that parses are balanced")
}

fn without_comments(mut lexemes: Vec<Lexeme>, text: &str) -> Vec<Lexeme> {
    let is_comment: Vec<bool> =
        text.lines().map(|line| line.trim_start().starts_with("//")).collect();
    lexemes.retain(|lexeme| !is_comment[lexeme.line - 1]);
    lexemes
}

/// Marks the files of modules that are declared for tests only, and the files of their submodules.
pub(super) fn mark_tests(sources: &mut [Source]) {
    let index_of: BTreeMap<String, usize> =
        sources.iter().enumerate().map(|(index, source)| (source.path.clone(), index)).collect();
    // A file's mark depends on the file that declares it, which may come later in `sources`. A file
    // that is marked is therefore queued again, so that its own modules are marked too.
    let mut queue: Vec<usize> = (0..sources.len()).collect();
    while let Some(index) = queue.pop() {
        let source = &sources[index];
        let children: Vec<String> = source
            .file
            .items
            .iter()
            .filter_map(|item| match item {
                Item::Mod(module) if module.content.is_none() => Some(module),
                _ => None,
            })
            .filter(|module| source.test || is_for_tests(&module.attrs))
            .flat_map(|module| module_paths(&source.path, module))
            .collect();
        for child in children {
            if let Some(&child) = index_of.get(&child)
                && !sources[child].test
            {
                sources[child].test = true;
                queue.push(child);
            }
        }
    }
}

/// Returns the two possible file paths of `module`, which is declared in the file at `path`.
fn module_paths(path: &str, module: &ItemMod) -> [String; 2] {
    let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
    let dir = match name {
        "lib.rs" | "main.rs" | "mod.rs" => dir.to_owned(),
        name => format!("{dir}/{}", name.trim_end_matches(".rs")),
    };
    [format!("{dir}/{}.rs", module.ident), format!("{dir}/{}/mod.rs", module.ident)]
}

/// Collects the lines of the items that are for tests only.
struct TestLines(Vec<RangeInclusive<usize>>);

impl TestLines {
    fn add(&mut self, attributes: &[Attribute], item: &dyn Spanned) -> bool {
        let span = item.span();
        let test = is_for_tests(attributes);
        if test {
            self.0.push(span.start().line..=span.end().line);
        }
        test
    }
}

impl<'ast> Visit<'ast> for TestLines {
    fn visit_item(&mut self, item: &'ast Item) {
        let attributes: &[Attribute] = match item {
            Item::Const(item) => &item.attrs,
            Item::Enum(item) => &item.attrs,
            Item::ExternCrate(item) => &item.attrs,
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            Item::Macro(item) => &item.attrs,
            Item::Mod(item) => &item.attrs,
            Item::Static(item) => &item.attrs,
            Item::Struct(item) => &item.attrs,
            Item::Trait(item) => &item.attrs,
            Item::Type(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => &[],
        };
        if !self.add(attributes, item) {
            syn::visit::visit_item(self, item);
        }
    }

    fn visit_impl_item_fn(&mut self, item: &'ast ImplItemFn) {
        if !self.add(&item.attrs, item) {
            syn::visit::visit_impl_item_fn(self, item);
        }
    }
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let last = attribute.path().segments.last();
        if last.is_some_and(|segment| segment.ident == "test") {
            return true;
        }
        attribute.path().is_ident("cfg")
            && attribute.parse_args::<Meta>().is_ok_and(|condition| implies_tests(&condition))
    })
}

/// Whether a `cfg` condition holds only in tests, or only with one of the `TEST_FEATURES`.
fn implies_tests(condition: &Meta) -> bool {
    let conditions = |list: &MetaList| {
        let conditions = list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated);
        conditions.map(Vec::from_iter).unwrap_or_default()
    };
    match condition {
        Meta::Path(path) => path.is_ident("test"),
        Meta::NameValue(pair) => {
            let Expr::Lit(ExprLit { lit: Lit::Str(value), .. }) = &pair.value else { return false };
            pair.path.is_ident("feature") && TEST_FEATURES.contains(&value.value().as_str())
        }
        Meta::List(list) if list.path.is_ident("any") => {
            let conditions = conditions(list);
            !conditions.is_empty() && conditions.iter().all(implies_tests)
        }
        Meta::List(list) if list.path.is_ident("all") => conditions(list).iter().any(implies_tests),
        Meta::List(_) => false,
    }
}

#[cfg(test)]
mod tests;
