//! Appends the result of a soak test (a run of many seeds) to `LEDGER.md` in this crate's
//! directory.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::Command;

use crate::soak::{Soak, SoakTotals};

const HEADER: &str = "# Results of simulator soaks

`cargo xtask sim --hours H` and `--ledger` add a line each. To run one of its seeds again, use
`cargo xtask sim --seed N --consensus C` with the version in that line, because a seed means
something else in another version.

| day | version | consensus | first seed | seeds | events each | events | hours simulated | faults \
                    | requests answered | facts compared | calls \
                    put in order | too hard | CPU minutes | violations |
|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|
";

/// Appends a table row for this soak test. Creates the file if it does not exist.
pub(crate) fn append(
    soak: &Soak,
    (total, version): (&SoakTotals, &str),
    cpu_minutes: f64,
) -> io::Result<()> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("LEDGER.md");
    let is_new = !path.exists();
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    if is_new {
        file.write_all(HEADER.as_bytes())?;
    }
    writeln!(
        file,
        "| {} | {version} | {}{} | {} | {} | {} | {} | {:.1} | {} | {} | {} | {} | {} \
         | {cpu_minutes:.1} | {} |",
        jiff::Timestamp::now().strftime("%F"),
        soak.options.consensus.name(),
        if soak.options.autopilot { " --autopilot" } else { "" },
        soak.first,
        total.seeds,
        soak.options.events,
        total.events,
        total.hours(),
        total.all_faults(),
        total.completed,
        total.compared,
        total.ordered,
        total.too_hard,
        format_violations(total),
    )
}

fn format_violations(total: &SoakTotals) -> String {
    if total.violations.is_empty() {
        return "0".into();
    }
    let seeds: Vec<String> = total.violations.iter().map(|(seed, _)| seed.to_string()).collect();
    format!("{}: {}", seeds.len(), seeds.join(", "))
}

/// Returns the current commit, followed by `+` if `crates` has uncommitted changes. Call this when
/// a soak test starts.
pub(crate) fn git_version() -> Option<String> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git")
            .arg("-C")
            .arg(env!("CARGO_MANIFEST_DIR"))
            .args(arguments)
            .output()
            .ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let commit = git(&["rev-parse", "--short", "HEAD"])?;
    let changed = git(&["status", "--porcelain", "--", "../../../crates"])?;
    let changed = !changed.is_empty();
    Some(if changed { format!("{commit}+") } else { commit })
}
