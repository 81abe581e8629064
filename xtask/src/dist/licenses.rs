//! The licences of the libraries in the programs. Most of them require that their text goes along.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cargo_metadata::{CargoOpt, MetadataCommand};

use super::options::Options;
use super::programs::Architecture;
use crate::build::{copy, failed, output, read, top, write};

pub(crate) const DOES: &str = "write only the license files, with the options of dist";

/// The name of the file in archives, images and packages.
pub(crate) const FILE: &str = "THIRD-PARTY-LICENSES";

/// How the names of licence files begin.
const NAMES: [&str; 5] = ["COPYING", "COPYRIGHT", "LICENCE", "LICENSE", "NOTICE"];

/// The bundle of the console's pages. It ends with the licences of its libraries.
const BUNDLE: &str = "crates/api/console/assets/console.js";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let options = Options::read(arguments)?;
    write(&options.output.join(FILE), &text(&options, options.architecture)?)?;
    copy(&top().join("LICENSE"), &options.output)
}

/// Lists the libraries with their licences, and then each text with the libraries that have it.
pub(crate) fn text(options: &Options, architecture: &Architecture) -> Result<String, String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--quiet", "--edges=normal,no-proc-macro", "--prefix=none", "--target"]);
    let tree = output(tree.arg(architecture.target()).args(options.selection()?))?;
    let linked = BTreeSet::from_iter(tree.lines().map(|line| line.trim_end_matches(" (*)")));
    let mut metadata = MetadataCommand::new();
    metadata.current_dir(top()).features(CargoOpt::AllFeatures);
    metadata.other_options([format!("--filter-platform={}", architecture.target())]);

    let mut list = "The programs of etcdd contain these libraries.\n\n".to_owned();
    let mut users = BTreeMap::<String, BTreeSet<String>>::new();
    for package in metadata.exec().map_err(|error| error.to_string())?.packages {
        let name = format!("{} v{}", package.name, package.version);
        let Some(folder) = package.manifest_path.parent().filter(|_| linked.contains(&*name))
        else {
            continue;
        };
        list += &format!("{name}: {}\n", package.license.as_deref().unwrap_or("see below"));
        for file in license_files(folder.as_std_path())? {
            let bytes = fs::read(&file).map_err(|error| failed("reading", &file, &error))?;
            let text = String::from_utf8_lossy(&bytes).trim().to_owned();
            users.entry(text).or_default().insert(name.clone());
        }
    }
    for notice in read(&top().join(BUNDLE))?.split("\n/*! ").skip(1) {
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

/// The licence files of a package, also those of the C code that it contains.
fn license_files(package: &Path) -> Result<Vec<PathBuf>, String> {
    let (mut files, mut folders) = (Vec::new(), vec![package.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).map_err(|error| failed("reading", &folder, &error))? {
            let entry = entry.map_err(|error| failed("reading", &folder, &error))?;
            let name = entry.file_name().to_string_lossy().to_uppercase();
            if entry.path().is_dir() {
                folders.push(entry.path());
            } else if NAMES.iter().any(|start| name.starts_with(start)) && !name.ends_with(".RS") {
                files.push(entry.path());
            }
        }
    }
    Ok(files)
}
