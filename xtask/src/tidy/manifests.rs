//! Checks that the root manifest lists every external crate with its version and purpose, and that
//! all other manifests inherit from it.

use toml::{Table, Value};

use super::{
    Violation,
    workspace::{TextFile, Workspace},
};

const SECTIONS: [&str; 3] = ["build-dependencies", "dependencies", "dev-dependencies"];
/// The only manifests that may enable the `planted` feature, which compiles in deliberate bugs.
const MAY_PLANT_BUGS: [&str; 3] = [
    "crates/raftlog/wal/Cargo.toml",
    "crates/server/api/Cargo.toml",
    "crates/testing/sim/Cargo.toml",
];
/// Keys that each package inherits from the workspace.
const INHERITED: [&str; 5] = ["edition", "license", "publish", "rust-version", "version"];

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    let text = |path: String| workspace.texts.iter().find(move |text| text.path == path);
    let root = text("Cargo.toml".into()).into_iter();
    let members = workspace.packages.iter();
    let members = members.filter_map(|package| text(format!("{}/Cargo.toml", package.dir)));
    root.flat_map(check_root).chain(members.flat_map(check_member)).collect()
}

/// Checks that external crates are sorted by name, and that the comment above each of them contains
/// its name.
fn check_root(root: &TextFile) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut comment = String::new();
    let mut comment_ended = true;
    let mut previous = "";
    let lines = root.text.lines().enumerate();
    let section = lines
        .skip_while(|(_, line)| *line != "[workspace.dependencies]")
        .skip(1)
        .take_while(|(_, line)| !line.starts_with('['));
    for (index, line) in section {
        let location = || format!("{}:{}", root.path, index + 1);
        if let Some(words) = line.strip_prefix('#') {
            // One comment can cover several crates, so it applies until the next comment starts.
            if comment_ended {
                comment.clear();
            }
            comment.push_str(words);
            comment_ended = false;
            continue;
        }
        comment_ended = true;
        let is_key = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        let name = line.split(|c| !is_key(c)).next().unwrap_or_default();
        if name.is_empty() || line.contains("path = ") {
            continue;
        }
        if !comment.split(|c| !is_key(c)).any(|word| word == name) {
            let message =
                format!("write the purpose of {name} into a comment above it: `# {name}: …`");
            violations.push(Violation::new(location(), message));
        }
        if name < previous {
            let message = format!("{name} must stand before {previous}: sort by name");
            violations.push(Violation::new(location(), message));
        }
        previous = name;
    }
    violations
}

fn check_member(member: &TextFile) -> Vec<Violation> {
    let manifest: Table = match member.text.parse() {
        Ok(manifest) => manifest,
        Err(error) => return vec![Violation::new(&member.path, error.to_string())],
    };
    let mut violations = Vec::new();
    let violation = |message: String| Violation::new(&member.path, message);
    for key in INHERITED {
        if !manifest.get("package").and_then(|package| package.get(key)).is_some_and(inherits) {
            violations.push(violation(format!("[package] must contain {key}.workspace = true")));
        }
    }
    if !manifest.get("lints").is_some_and(inherits) {
        violations.push(violation("[lints] must contain workspace = true".into()));
    }
    let plants = ["\"planted\"", "/planted\""].iter().any(|how| member.text.contains(how));
    if plants && !MAY_PLANT_BUGS.contains(&member.path.as_str()) {
        let message =
            format!("only {} may turn on the feature `planted`", MAY_PLANT_BUGS.join(", "));
        violations.push(violation(message));
    }
    for dependencies in dependency_tables(&manifest) {
        for (name, value) in dependencies {
            if !inherits(value) {
                let message =
                    format!("{name} must have workspace = true: the root sets its version");
                violations.push(violation(message));
            }
        }
    }
    violations
}

fn inherits(value: &Value) -> bool {
    value.get("workspace").and_then(Value::as_bool) == Some(true)
}

/// Returns the dependency tables of a manifest, including target-specific ones.
fn dependency_tables(manifest: &Table) -> Vec<&Table> {
    let targets = manifest.get("target").and_then(Value::as_table);
    let targets = targets.into_iter().flat_map(Table::values).filter_map(Value::as_table);
    let tables = targets.chain([manifest]);
    tables
        .flat_map(|table| SECTIONS.iter().filter_map(|section| table.get(*section)))
        .filter_map(Value::as_table)
        .collect()
}

#[cfg(test)]
mod tests;
