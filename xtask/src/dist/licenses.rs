//! Collects the licenses of the libraries linked into the binaries. Most licenses require their
//! text to be distributed with the software.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cargo_metadata::{CargoOpt, MetadataCommand};

use super::binaries::Architecture;
use super::options::Options;
use crate::build::{copy, io_error, output, read, workspace_root, write};

pub(crate) const SUMMARY: &str = "write only the license files, with the options of dist";

/// The name of the generated file in archives, images and packages.
pub(crate) const FILE: &str = "THIRD-PARTY-LICENSES";

/// The file name prefixes of license files.
const LICENSE_PREFIXES: [&str; 5] = ["COPYING", "COPYRIGHT", "LICENCE", "LICENSE", "NOTICE"];

/// The web console's JavaScript bundle, which ends with the licenses of its libraries.
const BUNDLE: &str = "crates/api/console/assets/console.js";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let options = Options::read(arguments)?;
    write(&options.output.join(FILE), &text(&options, options.architecture)?)?;
    copy(&workspace_root().join("LICENSE"), &options.output)
}

/// Returns the content of [`FILE`]: the libraries and their licenses, followed by each license text
/// with the libraries that use it.
pub(crate) fn text(options: &Options, architecture: &Architecture) -> Result<String, String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--quiet", "--edges=normal,no-proc-macro", "--prefix=none", "--target"]);
    let tree = output(tree.arg(architecture.target()).args(options.cargo_selection()?))?;
    let linked = BTreeSet::from_iter(tree.lines().map(|line| line.trim_end_matches(" (*)")));
    let mut metadata = MetadataCommand::new();
    metadata.current_dir(workspace_root()).features(CargoOpt::AllFeatures);
    metadata.other_options([format!("--filter-platform={}", architecture.target())]);

    let mut list = "The programs of etcdd contain these libraries.\n\n".to_owned();
    let mut users = BTreeMap::<String, BTreeSet<String>>::new();
    for package in metadata.exec().map_err(|error| error.to_string())?.packages {
        let name = format!("{} v{}", package.name, package.version);
        let Some(dir) = package.manifest_path.parent().filter(|_| linked.contains(&*name)) else {
            continue;
        };
        list += &format!("{name}: {}\n", package.license.as_deref().unwrap_or("see below"));
        for file in license_files(dir.as_std_path())? {
            let bytes = fs::read(&file).map_err(|error| io_error("reading", &file, &error))?;
            let text = String::from_utf8_lossy(&bytes).trim().to_owned();
            users.entry(text).or_default().insert(name.clone());
        }
    }
    for notice in read(&workspace_root().join(BUNDLE))?.split("\n/*! ").skip(1) {
        let (name, text) = notice.split_once('\n').unwrap_or_default();
        list += &format!("{name}: see below\n");
        let text = text.trim_end().trim_end_matches("*/").trim().to_owned();
        users.entry(text).or_default().insert(name.to_owned());
    }
    for (text, names) in users {
        list += &format!("\n==== {} ====\n\n{text}\n", Vec::from_iter(names).join(", "));
    }
    Ok(list)
}

/// Finds the license files of a package, including those of vendored C code.
fn license_files(package: &Path) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();
    let mut dirs = vec![package.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).map_err(|error| io_error("reading", &dir, &error))? {
            let entry = entry.map_err(|error| io_error("reading", &dir, &error))?;
            let name = entry.file_name().to_string_lossy().to_uppercase();
            if entry.path().is_dir() {
                dirs.push(entry.path());
            } else if LICENSE_PREFIXES.iter().any(|start| name.starts_with(start))
                && !name.ends_with(".RS")
            {
                files.push(entry.path());
            }
        }
    }
    Ok(files)
}
