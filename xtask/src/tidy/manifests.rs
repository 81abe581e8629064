//! The root manifest lists all external crates, each with its version and its purpose. The other
//! manifests inherit from it.

use toml::{Table, Value};

use super::{
    Complaint,
    workspace::{Text, Workspace},
};

const SECTIONS: [&str; 3] = ["build-dependencies", "dependencies", "dev-dependencies"];
/// The only manifests that may turn on the feature `planted`, which adds bugs on purpose.
const PLANT_BUGS: [&str; 2] = ["crates/server/api/Cargo.toml", "crates/testing/sim/Cargo.toml"];
/// Keys that each package inherits from the workspace.
const INHERITED: [&str; 5] = ["edition", "license", "publish", "rust-version", "version"];

pub(super) fn check(workspace: &Workspace) -> Vec<Complaint> {
    let text = |path: String| workspace.texts.iter().find(move |text| text.path == path);
    let root = text("Cargo.toml".into()).into_iter();
    let members = workspace.packages.iter();
    let members = members.filter_map(|package| text(format!("{}/Cargo.toml", package.folder)));
    root.flat_map(check_root).chain(members.flat_map(check_member)).collect()
}

/// Checks that external crates are sorted by name, and that the comment above each of them contains
/// its name.
fn check_root(root: &Text) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    let mut comment = String::new();
    let mut comment_ended = true;
    let mut previous = "";
    let lines = root.text.lines().enumerate();
    let section = lines
        .skip_while(|(_, line)| *line != "[workspace.dependencies]")
        .skip(1)
        .take_while(|(_, line)| !line.starts_with('['));
    for (index, line) in section {
        let place = || format!("{}:{}", root.path, index + 1);
        if let Some(words) = line.strip_prefix('#') {
            // Several crates can follow one comment, so it is kept until the next one begins.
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
            let what =
                format!("write the purpose of {name} into a comment above it: `# {name}: …`");
            complaints.push(Complaint::new(place(), what));
        }
        if name < previous {
            let what = format!("{name} must stand before {previous}: sort by name");
            complaints.push(Complaint::new(place(), what));
        }
        previous = name;
    }
    complaints
}

fn check_member(member: &Text) -> Vec<Complaint> {
    let manifest: Table = match member.text.parse() {
        Ok(manifest) => manifest,
        Err(error) => return vec![Complaint::new(&member.path, error.to_string())],
    };
    let mut complaints = Vec::new();
    let complain = |what: String| Complaint::new(&member.path, what);
    for key in INHERITED {
        if !manifest.get("package").and_then(|package| package.get(key)).is_some_and(inherits) {
            complaints.push(complain(format!("[package] must contain {key}.workspace = true")));
        }
    }
    if !manifest.get("lints").is_some_and(inherits) {
        complaints.push(complain("[lints] must contain workspace = true".into()));
    }
    let plants = ["\"planted\"", "/planted\""].iter().any(|how| member.text.contains(how));
    if plants && !PLANT_BUGS.contains(&member.path.as_str()) {
        let what = format!("only {} may turn on the feature `planted`", PLANT_BUGS.join(" and "));
        complaints.push(complain(what));
    }
    for dependencies in dependency_tables(&manifest) {
        for (name, value) in dependencies {
            if !inherits(value) {
                let what = format!("{name} must have workspace = true: the root sets its version");
                complaints.push(complain(what));
            }
        }
    }
    complaints
}

fn inherits(value: &Value) -> bool {
    value.get("workspace").and_then(Value::as_bool) == Some(true)
}

/// The tables of dependencies, including those that are limited to a target.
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
