//! `cargo xtask image`: creates the container image.
//!
//! The binaries have the same names and paths as in etcd's image, so this image is a drop-in
//! replacement. It also contains their shared libraries, their licenses, and the build host's CA
//! bundle. The result is a file for `docker load` or `ctr images import`. Neither tool is needed to
//! create it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::build::{io_error, output, read, recreate_dir, run_command, workspace_root, write};
use crate::dist::binaries::{BINARIES, BuiltBinaries};
use crate::dist::options::{Options, VERSION};
use crate::dist::{licenses, reproducible_tar, write_checksums};

pub(crate) const SUMMARY: &str = "create the image etcdd:<version of etcd>-<release>, for `docker \
    load`: [--repository=NAME] and the options of dist";

/// The default repository in the image name for kubeadm. It includes a host, because a node that
/// lacks the image would otherwise pull that name from a public registry.
pub(crate) const REPOSITORY: &str = "localhost/etcdd";

/// The empty directories of etcd's image, and their modes.
const DIRECTORIES: [(&str, u32); 4] =
    [("etc", 0o755), ("tmp", 0o1777), ("var/etcd", 0o755), ("var/lib/etcd", 0o755)];

/// The files that libc needs to look up user names and resolve host names.
const FILES: [(&str, &str); 3] = [
    ("etc/group", "root:x:0:\n"),
    ("etc/nsswitch.conf", "hosts: files dns\n"),
    ("etc/passwd", "root:x:0:0:root:/:/sbin/nologin\n"),
];

/// The CA bundle for connections to public servers, which etcd's image also contains. On Debian,
/// the `ca-certificates` package installs it.
const CA_BUNDLE: &str = "etc/ssl/certs/ca-certificates.crt";

/// The default command. As in etcd's image, there is no entry point, so a custom command must start
/// with the name of the binary.
const COMMAND: &str = "/usr/local/bin/etcd";
const WORKING_DIRECTORY: &str = "/var/lib/etcd/";
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (repository, others) = split_repository(arguments)?;
    println!("{}", image(&Options::read(&others)?, repository)?.display());
    Ok(())
}

/// Returns the value of `--repository`, and the remaining arguments.
fn split_repository(arguments: &[String]) -> Result<(&str, Vec<String>), String> {
    let mut repository = REPOSITORY;
    let mut others = Vec::new();
    for argument in arguments {
        match argument.strip_prefix("--repository=") {
            Some(value) => repository = value,
            None => others.push(argument.clone()),
        }
    }
    let is_name = |segment: &str| {
        let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '.' | '_' | '-');
        !segment.is_empty() && segment.chars().all(is_allowed)
    };
    // Only the host can have a port.
    let mut segments = repository.split('/');
    if segments.next().is_some_and(|host| host.splitn(2, ':').all(is_name)) && segments.all(is_name)
    {
        return Ok((repository, others));
    }
    Err(format!("{repository:?} is not the name of a repository, such as {REPOSITORY}"))
}

/// Creates the image, and returns the path of its tar file.
pub(crate) fn image(options: &Options, repository: &str) -> Result<PathBuf, String> {
    let binaries = options.binaries()?;
    let work = options.output.join("image");
    recreate_dir(&work)?;
    let root = work.join("root");
    populate_root(&root, &binaries)?;
    let manual = root.join("usr/share/doc/etcdd");
    let architecture = binaries.architecture;
    write(&manual.join(licenses::FILE), &licenses::text(options, architecture)?)?;
    write(&manual.join("LICENSE"), &read(&workspace_root().join("LICENSE"))?)?;
    let layer = work.join("layer.tar");
    tar(&root, &layer)?;
    let layer_sum = checksum(&layer)?;
    let configuration = json!({
        "architecture": architecture.name,
        "config": {
            "Cmd": [COMMAND],
            "Env": [PATH],
            // The ports of etcd's image, and the port of the QUIC transport.
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {}, "2380/udp": {} },
            "WorkingDir": WORKING_DIRECTORY,
        },
        "created": created()?,
        "os": "linux",
        "rootfs": { "diff_ids": [format!("sha256:{layer_sum}")], "type": "layers" },
    });
    let config_file = work.join("configuration");
    write(&config_file, &configuration.to_string())?;
    let name = format!("{}.json", checksum(&config_file)?);
    let renamed = fs::rename(&config_file, work.join(&name));
    renamed.map_err(|error| io_error("renaming", &config_file, &error))?;
    let tags = tags(repository)?;
    let manifest = json!([{ "Config": name, "Layers": ["layer.tar"], "RepoTags": tags }]);
    write(&work.join("manifest.json"), &manifest.to_string())?;
    fs::remove_dir_all(&root).map_err(|error| io_error("removing", &root, &error))?;
    let image =
        options.output.join(format!("etcdd-v{VERSION}-linux-{}-image.tar", architecture.name));
    tar(&work, &image)?;
    write_checksums(&options.output)?;
    Ok(image)
}

/// Returns all names of the image. kubeadm lets the user choose the repository and the tag, but
/// always calls the image `etcd`.
fn tags(repository: &str) -> Result<[String; 3], String> {
    let for_kubeadm = format!("{repository}/etcd:{}", main_tag()?);
    Ok([tag()?, format!("etcdd:v{VERSION}"), for_kubeadm])
}

/// Returns the name of the image with its main tag.
pub(crate) fn tag() -> Result<String, String> {
    Ok(format!("etcdd:{}", main_tag()?))
}

/// Returns the main tag: the etcd version that the image can replace, followed by etcdd's release
/// as one rising number, such as 200 for 0.2.0. Tools such as kubeadm choose flags based on that
/// etcd version.
fn main_tag() -> Result<String, String> {
    let source = read(&workspace_root().join("crates/etcd/proto/src/version.rs"))?;
    let etcd =
        source.split_once("ETCD_VERSION: &str = \"").and_then(|(_, rest)| rest.split_once('"'));
    let (etcd, _) = etcd.ok_or("the crate proto names no version of etcd")?;
    let number = VERSION.split('.').try_fold(0, |number, part| {
        part.parse().ok().filter(|part| *part < 100).map(|part: u32| number * 100 + part)
    });
    let number = number.ok_or_else(|| format!("{VERSION} is not three numbers below 100"))?;
    Ok(format!("{etcd}-{number}"))
}

/// Creates the files of the image.
fn populate_root(root: &Path, binaries: &BuiltBinaries) -> Result<(), String> {
    for (path, mode) in DIRECTORIES {
        let path = root.join(path);
        fs::create_dir_all(&path).map_err(|error| io_error("making", &path, &error))?;
        set_mode(&path, mode)?;
    }
    for (path, text) in FILES {
        write(&root.join(path), text)?;
        set_mode(&root.join(path), 0o644)?;
    }
    copy(&Path::new("/").join(CA_BUNDLE), &root.join(CA_BUNDLE), 0o644)?;
    let bin_dir = root.join("usr/local/bin");
    fs::create_dir_all(&bin_dir).map_err(|error| io_error("making", &bin_dir, &error))?;
    for (_, binary) in BINARIES {
        let name = if binary == "etcdd" { "etcd" } else { binary };
        let target = bin_dir.join(name);
        binaries.copy_stripped(binary, &target, None)?;
        set_mode(&target, 0o755)?;
        let libraries = binaries.libraries(binary)?;
        for library in &libraries {
            let source = binaries.architecture.sysroot().join(library);
            copy(&source, &root.join(path_in_image(library, &libraries)), 0o755)?;
        }
    }
    // The commands that the binaries suggest in their output use the name `etcdd`.
    symlink("etcd", bin_dir.join("etcdd")).map_err(|error| io_error("linking in", &bin_dir, &error))
}

/// Returns where one of a binary's `libraries` goes. The image has no `ld.so.cache`, so the dynamic
/// linker would not find a library in a compiler's own directory. Each goes next to libc instead.
fn path_in_image(library: &str, libraries: &[String]) -> PathBuf {
    let name = library.rsplit('/').next().unwrap_or(library);
    match libraries.iter().find(|other| other.ends_with("/libc.so.6")) {
        // The binary has the absolute path of the dynamic linker.
        Some(libc) if !name.starts_with("ld-") => Path::new(libc).with_file_name(name),
        _ => library.into(),
    }
}

fn copy(file: &Path, target: &Path, mode: u32) -> Result<(), String> {
    let dir = target.parent().expect("the target is in the image's root");
    fs::create_dir_all(dir).map_err(|error| io_error("making", dir, &error))?;
    fs::copy(file, target).map_err(|error| io_error("copying", file, &error))?;
    set_mode(target, mode)
}

/// Archives the contents of a directory.
fn tar(dir: &Path, archive: &Path) -> Result<(), String> {
    let entries = fs::read_dir(dir).map_err(|error| io_error("reading", dir, &error))?;
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| io_error("reading", dir, &error))?;
        if entry.path() != archive {
            names.push(entry.file_name());
        }
    }
    // `--sort` orders the contents of directories, but not the names passed as arguments.
    names.sort();
    run_command(reproducible_tar(dir)?.arg("-cf").arg(archive).args(names))
}

fn checksum(file: &Path) -> Result<String, String> {
    let text = output(Command::new("sha256sum").arg(file))?;
    let sum = text.split_whitespace().next().filter(|sum| sum.len() == 64);
    sum.map(str::to_owned)
        .ok_or_else(|| format!("sha256sum printed {text:?} instead of a checksum"))
}

/// Returns the time of the newest commit in RFC 3339 format, as the image format requires.
fn created() -> Result<String, String> {
    let time = format!("--date=@{}", crate::dist::commit_time()?);
    let text = output(Command::new("date").args(["--utc", &time, "+%Y-%m-%dT%H:%M:%SZ"]))?;
    Ok(text.trim().to_owned())
}

fn set_mode(path: &Path, mode: u32) -> Result<(), String> {
    let set = fs::set_permissions(path, Permissions::from_mode(mode));
    set.map_err(|error| io_error("setting the mode of", path, &error))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{main_tag, path_in_image, split_repository, tag, tags};
    use crate::build::workspace_root;

    #[test]
    fn a_library_of_the_compiler_goes_next_to_libc() {
        let libraries = ["opt/cc/libgcc_s.so.1", "lib/x/libc.so.6", "lib64/ld-linux-x86-64.so.2"];
        let paths = libraries.map(|library| path_in_image(library, &libraries.map(String::from)));
        assert_eq!(
            paths,
            ["lib/x/libgcc_s.so.1", libraries[1], libraries[2]].map(std::path::Path::new)
        );
    }

    #[test]
    fn the_image_has_the_name_that_kubeadm_uses() {
        let main_tag = main_tag().expect("this version has a tag");
        let name = |arguments: &[&str]| {
            let arguments: Vec<String> = arguments.iter().map(|&word| word.to_owned()).collect();
            let (repository, others) = split_repository(&arguments)?;
            assert_eq!(others, ["--output=here"]);
            tags(repository).map(|[_, _, for_kubeadm]| for_kubeadm)
        };
        assert_eq!(name(&["--output=here"]), Ok(format!("localhost/etcdd/etcd:{main_tag}")));
        let chosen = name(&["--repository=images.example:5000/k8s", "--output=here"]);
        assert_eq!(chosen, Ok(format!("images.example:5000/k8s/etcd:{main_tag}")));
        for wrong in ["", "images.example/", "https://images.example", "a/B", "a/etcd:1"] {
            name(&[&format!("--repository={wrong}")]).expect_err(wrong);
        }
        let page = fs::read_to_string(workspace_root().join("docs/guide/kubeadm.md"));
        assert!(page.expect("the page can be read").contains(&format!("imageTag: {main_tag}\n")));
    }

    #[test]
    fn the_compose_file_and_the_chart_have_the_tag_of_this_release() {
        let tag = tag().expect("this version has a tag");
        assert!(tag.starts_with("etcdd:3.7."), "{tag}");
        let compose = fs::read_to_string(workspace_root().join("packaging/compose.yaml"));
        let compose = compose.expect("the compose file can be read");
        assert!(compose.contains(&format!("image: {tag}\n")), "{tag}");
        let chart = fs::read_to_string(workspace_root().join("packaging/helm/etcdd/Chart.yaml"));
        let chart = chart.expect("the chart can be read");
        let version = env!("CARGO_PKG_VERSION");
        let versions = format!("version: {version}\n{}\n", tag.replace("etcdd:", "appVersion: "));
        assert!(chart.contains(&versions), "{versions}");
    }
}
