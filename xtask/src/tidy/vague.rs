//! Limits the use of vague pronouns, which hide the subject of a sentence, in comments,
//! documentation and messages.

use super::{Violation, source::Source, workspace::Workspace};

const WORDS: [&str; 5] = ["whoever", "nobody", "somebody", "anybody", "whatever"];

/// How often `WORDS` may occur in the whole workspace.
const LIMIT: usize = 1;

/// This file is not counted, because it has to contain the words.
const THIS_FILE: &str = "xtask/src/tidy/vague.rs";

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let sources = workspace.sources.iter().filter(|source| source.path != THIS_FILE);
    let documents = workspace.texts.iter().filter(|text| text.path.ends_with(".md"));
    let in_documents = documents.flat_map(|document| find(&document.path, &document.text));
    let places: Vec<_> = sources.flat_map(find_in_source).chain(in_documents).collect();
    if places.len() <= LIMIT {
        return Vec::new();
    }
    let count = places.len();
    let violation = |Occurrence { path, line, word }| {
        let message =
            format!("name the subject instead of `{word}`: {count} such words, limit {LIMIT}");
        Violation::new(format!("{path}:{line}"), message)
    };
    places.into_iter().map(violation).collect()
}

struct Occurrence<'a> {
    path: &'a str,
    line: usize,
    word: &'a str,
}

fn find<'a>(path: &'a str, text: &'a str) -> impl Iterator<Item = Occurrence<'a>> {
    text.lines().enumerate().flat_map(move |(index, line)| {
        let words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        let vague = words.filter(|word| WORDS.iter().any(|vague| vague.eq_ignore_ascii_case(word)));
        vague.map(move |word| Occurrence { path, line: index + 1, word })
    })
}

/// Finds the words in comments, documentation and string literals. Identifiers are not counted.
fn find_in_source(source: &Source) -> impl Iterator<Item = Occurrence<'_>> {
    find(&source.path, &source.text).filter(move |place| {
        // The lexeme of a string literal includes the quotes, so only an identifier can equal the
        // word.
        let mut lexemes = source.lexemes.iter();
        !lexemes.any(|lexeme| lexeme.line == place.line && lexeme.text == place.word)
    })
}

#[cfg(test)]
mod tests {
    //! Tests that the words are counted only in prose, and reported only above the limit.

    use super::{
        super::{CHECKS, workspace::TextFile},
        *,
    };

    /// Runs all checks on a workspace of one Rust file and one document, and returns the locations
    /// of the violations.
    fn places(source: &str, document: &str) -> Vec<String> {
        let source = Source::parse("a.rs", source).expect("the sample parses as Rust");
        let document = TextFile { path: "b.md".into(), text: document.into() };
        let workspace =
            Workspace { packages: Vec::new(), sources: vec![source], texts: vec![document] };
        let violations = CHECKS.iter().flat_map(|check| check(&workspace));
        // Ignore violations about crates that the checks' tables list, but that this workspace
        // lacks.
        let is_file = |place: &String| place.starts_with("a.rs") || place.starts_with("b.md");
        violations.map(|violation| violation.location).filter(is_file).collect()
    }

    #[test]
    fn words_above_the_limit_are_reported() {
        let comments = "// Whoever\n".repeat(LIMIT - 1);
        assert_eq!(places(&comments, "nobody"), [""; 0]);
        let places = places(&"// Whoever\n".repeat(LIMIT), "\n(Somebody)");
        assert_eq!(places.len(), LIMIT + 1);
        assert_eq!((places[0].as_str(), places[LIMIT].as_str()), ("a.rs:1", "b.md:2"));
    }

    #[test]
    fn only_whole_words_in_prose_count() {
        let at_limit = "anybody ".repeat(LIMIT);
        let places = |source| places(source, &at_limit).len();
        for prose in ["//! a whatever", "/// WHATEVER\nfn a() {}", "const A: &str = \"whatever\";"]
        {
            assert_eq!(places(prose), LIMIT + 1, "{prose}");
        }
        for other in ["fn whatever() {}", "// whatever_a", "// whatsoever"] {
            assert_eq!(places(other), 0, "{other}");
        }
    }
}
