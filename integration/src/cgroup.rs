//! Limits the memory of members by running them in a Linux cgroup (v1 or v2).

use std::fs;
use std::path::{Path, PathBuf};

use crate::member::Member;

/// A memory cgroup. Drop it after its processes have exited.
#[derive(Debug)]
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a child of this process's cgroup with a memory limit. Returns `None` if this process
    /// is not allowed to do so.
    pub fn new(name: &str, limit_mib: usize) -> Option<Self> {
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let versions =
            [(":memory:/", "memory", "memory.limit_in_bytes"), ("::/", "", "memory.max")];
        versions.into_iter().find_map(|(mark, mount, file)| {
            let (_, parent) = own.lines().find_map(|line| line.split_once(mark))?;
            let parent = Path::new("/sys/fs/cgroup").join(mount).join(parent);
            parent.join("cgroup.procs").exists().then_some(())?;
            let cgroup =
                fs::create_dir(parent.join(name)).ok().map(|()| Self(parent.join(name)))?;
            fs::write(cgroup.0.join(file), (limit_mib << 20).to_string()).ok().map(|()| cgroup)
        })
    }

    /// Runs the member in this cgroup, beginning with its next start.
    pub fn add(&self, member: &mut Member) {
        let enter = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        member.set_launcher(&["sh", "-c", enter, self.0.to_str().expect("the path is text")]);
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("{} cannot be removed: {error}", self.0.display());
        }
    }
}
