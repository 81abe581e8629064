//! Checks that every Rust snippet of the manual is compiled.

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};

use super::{Violation, workspace::Workspace};

/// The file that includes the pages as doctests.
const DOCTESTS: &str = "examples/snippets.rs";

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let doctests = workspace.sources.iter().find(|source| source.path == DOCTESTS);
    let doctests = doctests.map_or("", |source| &source.text);
    let pages = workspace.texts.iter().filter(|text| text.path.ends_with(".md"));
    pages.flat_map(|page| check_page(&page.path, &page.text, doctests)).collect()
}

fn check_page(path: &str, text: &str, doctests: &str) -> Vec<Violation> {
    let is_included = doctests.contains(&format!("include_str!(\"../{path}\")"));
    let mut violations = Vec::new();
    let mut fence = None;
    for event in Parser::new(text) {
        match (event, &fence) {
            (Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))), _) => fence = Some(info),
            (Event::End(TagEnd::CodeBlock), _) => fence = None,
            (Event::Text(code), Some(info)) if info.starts_with("rust") || is_rust(&code) => {
                if !info.starts_with("rust") || info.contains("ignore") {
                    violations.push(Violation::new(path, "mark the Rust snippet as `rust,no_run`"));
                } else if !is_included {
                    violations.push(Violation::new(path, format!("add this page to {DOCTESTS}")));
                }
            }
            _ => {}
        }
    }
    violations
}

fn is_rust(code: &str) -> bool {
    let starts = ["async fn ", "fn ", "impl ", "let ", "use "];
    let starts_like_rust = |line: &str| starts.iter().any(|start| line.starts_with(start));
    code.lines().any(|line| starts_like_rust(line) && line.contains("::"))
}

#[cfg(test)]
mod tests {
    use super::check_page;

    #[test]
    fn a_snippet_that_would_not_be_compiled_is_reported() {
        let count = |path, info| {
            let text = format!("```{info}\nlet port = Port::new();\n```\n");
            check_page(path, &text, "include_str!(\"../included.md\")").len()
        };
        assert_eq!(count("included.md", "rust,no_run"), 0);
        assert_eq!(count("included.md", "rust,ignore"), 1);
        assert_eq!(count("included.md", "text"), 1);
        assert_eq!(count("other.md", "rust,no_run"), 1);
    }
}
