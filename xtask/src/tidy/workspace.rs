//! Loads the packages and files of the workspace, which are the input of all tidy checks.

use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
};

use cargo_metadata::{DependencyKind, MetadataCommand};

use super::source::{Source, mark_tests};

/// Larger files are skipped. All handwritten files are smaller.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Workspace {
    pub(super) packages: Vec<Package>,
    /// The Rust files.
    pub(super) sources: Vec<Source>,
    /// Manifests and other `.toml` files, `.proto` files and Markdown.
    pub(super) texts: Vec<TextFile>,
}

/// A member of the workspace.
pub(super) struct Package {
    /// The directory relative to the workspace root, such as `crates/consensus/raft`.
    pub(super) dir: String,
    pub(super) dependencies: Vec<Dependency>,
}

pub(super) struct Dependency {
    /// The crate's directory if it is a workspace member, and its package name otherwise.
    pub(super) name: String,
    /// Whether the crate is a member of the workspace.
    pub(super) is_member: bool,
    pub(super) kind: DependencyKind,
}

pub(super) struct TextFile {
    /// The path, relative to the workspace root.
    pub(super) path: String,
    pub(super) text: String,
}

impl Workspace {
    pub(super) fn load() -> Result<Self, Box<dyn Error>> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
        let mut sources = Vec::new();
        let mut texts = Vec::new();
        for path in files_below(&root)? {
            let short = path.strip_prefix(&root)?.to_string_lossy().into_owned();
            let extension = path.extension().and_then(|extension| extension.to_str());
            match extension {
                Some("rs") => {
                    let text = fs::read_to_string(&path)?;
                    let source = Source::parse(&short, &text);
                    sources.push(source.map_err(|error| format!("{short}: {error}"))?);
                }
                Some("md" | "proto" | "toml") => {
                    texts.push(TextFile { path: short, text: fs::read_to_string(&path)? });
                }
                _ => {}
            }
        }
        mark_tests(&mut sources);
        Ok(Self { packages: packages(&root)?, sources, texts })
    }
}

/// Returns all files under `dir`, sorted by path. Hidden files, build output, generated code,
/// npm packages and files larger than [`FILE_BYTES_MAX`] are skipped.
fn files_below(dir: &Path) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut found = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in dir.read_dir()? {
            let entry = entry?;
            let name = entry.file_name();
            let is_skipped = ["generated", "node_modules", "target"].iter().any(|it| name == *it);
            if is_skipped || name.to_string_lossy().starts_with('.') {
                continue;
            }
            if entry.file_type()?.is_dir() {
                dirs.push(entry.path());
            } else if entry.metadata()?.len() <= FILE_BYTES_MAX {
                found.push(entry.path());
            }
        }
    }
    found.sort();
    Ok(found)
}

fn packages(root: &Path) -> Result<Vec<Package>, Box<dyn Error>> {
    let metadata =
        MetadataCommand::new().manifest_path(root.join("Cargo.toml")).no_deps().exec()?;
    let relative_dir = |path: &Path| -> Result<String, Box<dyn Error>> {
        Ok(path.strip_prefix(root)?.to_string_lossy().into_owned())
    };
    let mut packages = Vec::new();
    for package in &metadata.packages {
        let mut dependencies = Vec::new();
        for dependency in &package.dependencies {
            dependencies.push(Dependency {
                name: match &dependency.path {
                    Some(path) => relative_dir(path.as_std_path())?,
                    None => dependency.name.clone(),
                },
                is_member: dependency.path.is_some(),
                kind: dependency.kind,
            });
        }
        let manifest = package.manifest_path.as_std_path();
        let parent =
            manifest.parent().ok_or("cargo metadata reports a manifest without a folder")?;
        packages.push(Package { dir: relative_dir(parent)?, dependencies });
    }
    Ok(packages)
}
