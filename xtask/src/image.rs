//! `cargo xtask image`: creates the container image.
//!
//! The programs have the names and paths of etcd's image, so this image can replace it without
//! other changes. The image also contains the shared libraries of the programs, and the certificate
//! authorities that this machine trusts. The result is a file for `docker load` or `ctr images
//! import`. Neither program is needed to create it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::build::{finish, metadata, output};
use crate::dist::{Options, PROGRAMS, architecture, failed, platform, reproducible_tar, version};

pub(crate) const DOES: &str = "create the image etcdd:<version of etcd>-<release>, for `docker \
    load`: [--repository=NAME] and the options of dist";

/// The repository in the name that kubeadm uses, unless `--repository` sets another. It has a host,
/// because a node that lacks the image would otherwise pull that name from a public registry.
pub(crate) const REPOSITORY: &str = "localhost/etcdd";

/// The empty directories of etcd's image, and their modes.
const DIRECTORIES: [(&str, u32); 4] =
    [("etc", 0o755), ("tmp", 0o1777), ("var/etcd", 0o755), ("var/lib/etcd", 0o755)];

/// Files that some library functions need: to find the names of users, and to resolve host names.
const FILES: [(&str, &str); 3] = [
    ("etc/group", "root:x:0:\n"),
    ("etc/nsswitch.conf", "hosts: files dns\n"),
    ("etc/passwd", "root:x:0:0:root:/:/sbin/nologin\n"),
];

/// The certificate authorities for connections to public servers. etcd's image contains them too.
/// On Debian, the package `ca-certificates` installs them.
const AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// The default command. As in etcd's image, there is no entry point. So a custom command must begin
/// with the name of the program.
const COMMAND: &str = "/usr/local/bin/etcd";
const WORKING_DIRECTORY: &str = "/var/lib/etcd/";
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (repository, others) = split_repository(arguments)?;
    println!("{}", image(&Options::read(&others)?, repository)?.display());
    Ok(())
}

/// The value of `--repository`, and the other arguments.
fn split_repository(arguments: &[String]) -> Result<(&str, Vec<String>), String> {
    let (mut repository, mut others) = (REPOSITORY, Vec::new());
    for argument in arguments {
        match argument.strip_prefix("--repository=") {
            Some(value) => repository = value,
            None => others.push(argument.clone()),
        }
    }
    let is_name = |part: &str| {
        let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '.' | '_' | '-');
        !part.is_empty() && part.chars().all(is_allowed)
    };
    // Only the host can have a port.
    let mut parts = repository.split('/');
    if parts.next().is_some_and(|host| host.splitn(2, ':').all(is_name)) && parts.all(is_name) {
        return Ok((repository, others));
    }
    Err(format!("{repository:?} is not the name of a repository, such as {REPOSITORY}"))
}

/// Creates the image. Returns its file.
pub(crate) fn image(options: &Options, repository: &str) -> Result<PathBuf, String> {
    let programs = options.programs()?;
    let work = options.output.join("image");
    if work.exists() {
        fs::remove_dir_all(&work).map_err(|error| failed("removing", &work, &error))?;
    }
    let root = work.join("root");
    fill(&root, &programs)?;
    let layer = work.join("layer.tar");
    tar(&root, &layer)?;
    let layer_sum = checksum(&layer)?;
    let configuration = json!({
        "architecture": architecture(),
        "config": {
            "Cmd": [COMMAND],
            "Env": [PATH],
            // The ports of etcd's image, and the port of the QUIC transport.
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {}, "2380/udp": {} },
            "WorkingDir": WORKING_DIRECTORY,
        },
        "created": created()?,
        "os": std::env::consts::OS,
        "rootfs": { "diff_ids": [format!("sha256:{layer_sum}")], "type": "layers" },
    });
    let described = work.join("configuration");
    write(&described, &configuration.to_string())?;
    let name = format!("{}.json", checksum(&described)?);
    let renamed = fs::rename(&described, work.join(&name));
    renamed.map_err(|error| failed("renaming", &described, &error))?;
    let tags = tags(repository)?;
    let manifest = json!([{ "Config": name, "Layers": ["layer.tar"], "RepoTags": tags }]);
    write(&work.join("manifest.json"), &manifest.to_string())?;
    fs::remove_dir_all(&root).map_err(|error| failed("removing", &root, &error))?;
    let image = options.output.join(format!("etcdd-v{}-{}-image.tar", version()?, platform()));
    tar(&work, &image)?;
    Ok(image)
}

/// All names of the image. kubeadm can be given a repository and a tag, but always calls the image
/// `etcd`.
fn tags(repository: &str) -> Result<[String; 3], String> {
    let for_kubeadm = format!("{repository}/etcd:{}", release()?);
    Ok([tag()?, format!("etcdd:v{}", version()?), for_kubeadm])
}

/// The name of the image with its main tag.
pub(crate) fn tag() -> Result<String, String> {
    Ok(format!("etcdd:{}", release()?))
}

/// The main tag, which is set in `Cargo.toml`.
fn release() -> Result<String, String> {
    let metadata = metadata()?.workspace_metadata;
    let version = version()?;
    let tag = metadata["image-tags"][&version].as_str();
    tag.map(str::to_owned)
        .ok_or_else(|| format!("Cargo.toml has no image tag for version {version}"))
}

/// Creates the files of the image.
fn fill(root: &Path, programs: &Path) -> Result<(), String> {
    for (path, mode) in DIRECTORIES {
        let path = root.join(path);
        fs::create_dir_all(&path).map_err(|error| failed("making", &path, &error))?;
        set_mode(&path, mode)?;
    }
    for (path, text) in FILES {
        write(&root.join(path), text)?;
        set_mode(&root.join(path), 0o644)?;
    }
    copy(Path::new(AUTHORITIES), root, 0o644)?;
    let binaries = root.join("usr/local/bin");
    fs::create_dir_all(&binaries).map_err(|error| failed("making", &binaries, &error))?;
    for (_, program) in PROGRAMS {
        let name = if program == "etcdd" { "etcd" } else { program };
        let (source, target) = (programs.join(program), binaries.join(name));
        // Removes the line tables, which are most of a program. Function names are kept for
        // backtraces.
        finish(Command::new("strip").arg("--strip-debug").arg("-o").arg(&target).arg(&source))?;
        set_mode(&target, 0o755)?;
        for library in libraries(&source)? {
            copy(Path::new(&library), root, 0o755)?;
        }
    }
    Ok(())
}

/// Copies a file of this machine to the same path in the image.
fn copy(file: &Path, root: &Path, mode: u32) -> Result<(), String> {
    let target = root.join(file.strip_prefix("/").unwrap_or(file));
    let folder = target.parent().unwrap_or(root);
    fs::create_dir_all(folder).map_err(|error| failed("making", folder, &error))?;
    fs::copy(file, &target).map_err(|error| failed("copying", file, &error))?;
    set_mode(&target, mode)
}

/// The shared libraries of a program, and the dynamic linker.
fn libraries(program: &Path) -> Result<Vec<String>, String> {
    let listed = output(Command::new("ldd").arg(program))?;
    let paths = listed.lines().filter_map(|line| {
        // A line is `NAME => PATH (ADDRESS)` or `PATH (ADDRESS)`. The library that the kernel
        // provides has no path.
        line.split_whitespace().find(|word| word.starts_with('/')).map(str::to_owned)
    });
    Ok(paths.collect())
}

/// Archives the contents of a folder.
fn tar(folder: &Path, archive: &Path) -> Result<(), String> {
    let entries = fs::read_dir(folder).map_err(|error| failed("reading", folder, &error))?;
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| failed("reading", folder, &error))?;
        if entry.path() != archive {
            names.push(entry.file_name());
        }
    }
    // `--sort` orders the contents of folders, but not the names in the arguments.
    names.sort();
    finish(reproducible_tar(folder)?.arg("-cf").arg(archive).args(names))
}

fn checksum(file: &Path) -> Result<String, String> {
    let text = output(Command::new("sha256sum").arg(file))?;
    let sum = text.split_whitespace().next().filter(|sum| sum.len() == 64);
    sum.map(str::to_owned)
        .ok_or_else(|| format!("sha256sum printed {text:?} instead of a checksum"))
}

/// The time of the newest commit, in the notation that the image format requires.
fn created() -> Result<String, String> {
    let mut git = Command::new("git");
    git.env("TZ", "UTC").args(["log", "-1", "--format=%cd"]);
    let text = output(git.arg("--date=format-local:%Y-%m-%dT%H:%M:%SZ"))?;
    Ok(text.trim().to_owned())
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| failed("writing", path, &error))
}

fn set_mode(path: &Path, mode: u32) -> Result<(), String> {
    let set = fs::set_permissions(path, Permissions::from_mode(mode));
    set.map_err(|error| failed("setting the mode of", path, &error))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::{release, split_repository, tag, tags};
    use crate::build::{metadata, top};

    #[test]
    fn the_image_has_the_name_that_kubeadm_uses() {
        let release = release().expect("Cargo.toml has a tag for this version");
        let name = |arguments: &[&str]| {
            let arguments: Vec<String> = arguments.iter().map(|&word| word.to_owned()).collect();
            let (repository, others) = split_repository(&arguments)?;
            assert_eq!(others, ["--output=here"]);
            tags(repository).map(|[_, _, for_kubeadm]| for_kubeadm)
        };
        assert_eq!(name(&["--output=here"]), Ok(format!("localhost/etcdd/etcd:{release}")));
        let chosen = name(&["--repository=images.example:5000/k8s", "--output=here"]);
        assert_eq!(chosen, Ok(format!("images.example:5000/k8s/etcd:{release}")));
        for wrong in ["", "images.example/", "https://images.example", "a/B", "a/etcd:1"] {
            name(&[&format!("--repository={wrong}")]).expect_err(wrong);
        }
        let page = fs::read_to_string(top().join("docs/kubernetes.md"));
        assert!(page.expect("the page can be read").contains(&format!("imageTag: {release}\n")));
    }

    /// No two releases have the same tag. The number after etcd's version increases with each
    /// release.
    #[test]
    fn each_release_has_a_tag_of_its_own() {
        let metadata = metadata().expect("cargo metadata succeeds").workspace_metadata;
        let tags = metadata["image-tags"].as_object().expect("Cargo.toml has image tags");
        let numbers = tags.values().filter_map(|tag| tag.as_str()?.rsplit_once('-'));
        let numbers: BTreeSet<u32> = numbers.flat_map(|(_, number)| number.parse()).collect();
        assert_eq!(numbers.len(), tags.len(), "{tags:?}");
    }

    #[test]
    fn the_tag_begins_with_the_version_of_etcd() {
        let tag = tag().expect("Cargo.toml has a tag for this version");
        let (version, release) = tag.rsplit_once('-').expect("the release follows the version");
        assert!(release.parse::<u32>().is_ok_and(|release| release > 0), "{tag}");
        let version = version.strip_prefix("etcdd:").expect("the name comes first");
        let source = fs::read_to_string(top().join("crates/etcd/proto/src/version.rs"));
        let source = source.expect("the file with etcd's version can be read");
        assert!(source.contains(&format!("ETCD_VERSION: &str = {version:?};")), "{tag}");
        let compose = fs::read_to_string(top().join("packaging/compose.yaml"));
        assert!(
            compose.expect("the compose file can be read").contains(&format!("image: {tag}\n")),
            "{tag}"
        );
    }
}
