//! Checks that Markdown links point to existing files and headings, and that the README links to
//! every page in `docs`. External URLs are not fetched.

use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::Violation;
use super::workspace::{TextFile, Workspace};

/// Inline code that starts with one of these prefixes is checked as a path from the workspace root.
const ROOTS: [&str; 7] =
    ["benches/", "bins/", "crates/", "docs/", "integration/", "packaging/", "xtask/"];

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    check_texts(&workspace.texts, |path| root.join(path).exists())
}

fn check_texts(texts: &[TextFile], exists: impl Fn(&Path) -> bool) -> Vec<Violation> {
    let markdown = texts.iter().filter(|text| text.path.ends_with(".md"));
    let pages: Vec<MarkdownPage> = markdown.map(MarkdownPage::parse).collect();
    let find = |path: &Path| pages.iter().find(|page| page.path == path);
    let readme = find(Path::new("README.md"));
    let mut violations = Vec::new();
    for page in &pages {
        let mut report =
            |message: String| violations.push(Violation::new(page.path.to_string_lossy(), message));
        for (file, anchor) in &page.links {
            if !exists(file) {
                report(format!("{} does not exist", file.display()));
            } else if !anchor.is_empty()
                && !find(file).is_some_and(|page| page.anchors.contains(anchor))
            {
                report(format!("{} has no heading #{anchor}", file.display()));
            }
        }
        let is_listed =
            readme.is_some_and(|readme| readme.links.iter().any(|(file, _)| *file == page.path));
        if page.path.starts_with("docs") && !is_listed {
            report("README.md does not link to this page".to_owned());
        }
    }
    violations
}

struct MarkdownPage {
    path: PathBuf,
    anchors: Vec<String>,
    /// The link targets: a file relative to the workspace root, and an anchor, which may be empty.
    links: Vec<(PathBuf, String)>,
}

impl MarkdownPage {
    fn parse(text: &TextFile) -> Self {
        let mut page =
            Self { path: text.path.as_str().into(), anchors: Vec::new(), links: Vec::new() };
        let mut since_heading = String::new();
        for event in Parser::new_ext(&text.text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Heading { .. }) => since_heading.clear(),
                Event::End(TagEnd::Heading(_)) => page.anchors.push(anchor(&since_heading)),
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. })
                    if !dest_url.contains("://") =>
                {
                    let (file, anchor) = dest_url.split_once('#').unwrap_or((&dest_url, ""));
                    page.links.push((page.resolve(file), anchor.to_owned()));
                }
                Event::Text(text) => since_heading.push_str(&text),
                Event::Code(code) => {
                    since_heading.push_str(&code);
                    if ROOTS.iter().any(|root| code.starts_with(root)) && !code.contains([' ', '*'])
                    {
                        page.links.push((code.as_ref().into(), String::new()));
                    }
                }
                _ => {}
            }
        }
        page
    }

    fn resolve(&self, link: &str) -> PathBuf {
        let mut path = self.path.clone();
        if !link.is_empty() {
            path.pop();
        }
        for segment in Path::new(link) {
            if segment != ".." || !path.pop() {
                path.push(segment);
            }
        }
        path
    }
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let is_allowed = |c: &char| c.is_alphanumeric() || "-_".contains(*c);
    heading.to_lowercase().replace(' ', "-").chars().filter(is_allowed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_files_missing_headings_and_unlisted_pages_are_reported() {
        let texts = [
            (
                "README.md",
                "[a](docs/a.md#run-etcdd-init) [b](docs/a.md#gone) [c](https://c.example)",
            ),
            (
                "docs/a.md",
                "# Run `etcdd init`!\n[a](#run-etcdd-init) [b](../README.md) ![c](c.png)",
            ),
            ("docs/b.md", "`crates/gone.rs`\n```\n[code](ignored.md)\n```"),
        ]
        .map(|(path, text)| TextFile { path: path.into(), text: text.into() });
        let violations =
            check_texts(&texts, |path| texts.iter().any(|text| Path::new(&text.path) == path));
        assert_eq!(
            violations.iter().map(Violation::to_string).collect::<Vec<_>>(),
            [
                "README.md: docs/a.md has no heading #gone",
                "docs/a.md: docs/c.png does not exist",
                "docs/b.md: crates/gone.rs does not exist",
                "docs/b.md: README.md does not link to this page",
            ]
        );
    }
}
