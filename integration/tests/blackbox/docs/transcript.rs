//! Parses the `console` blocks of a documentation page, and compares the documented output with
//! real output.

use std::collections::BTreeMap;
use std::fs;

/// A command from a documentation page, with its expected output.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The nearest heading above the command.
    pub(super) heading: String,
    /// The text before the `$`: a machine name, `all`, or nothing.
    pub(super) prompt: String,
    pub(super) command: String,
    /// The documented output. If it is empty, only the exit code counts.
    pub(super) output: Vec<String>,
}

/// Returns the commands on a page in the `docs` directory.
pub(super) fn steps(page: &str) -> Vec<Step> {
    let text =
        fs::read_to_string(format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR"))).expect(page);
    let mut steps = Vec::<Step>::new();
    let mut heading = "";
    let mut is_console = false;
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            is_console = language == "console";
        } else if !is_console {
            if line.starts_with('#') {
                heading = line.trim_start_matches(['#', ' ']);
            }
        } else if let Some((prompt, first)) = line.split_once("$ ") {
            let mut command = first.to_owned();
            while command.ends_with('\\') || first.ends_with("<<EOF") && !command.ends_with("\nEOF")
            {
                command = command + "\n" + lines.next().expect("the command continues");
            }
            steps.push(Step {
                heading: heading.into(),
                prompt: prompt.into(),
                command,
                output: Vec::new(),
            });
        } else if !line.is_empty() {
            steps.last_mut().expect("output follows a command").output.push(line.into());
        }
    }
    assert!(!steps.is_empty(), "{page} has no commands");
    steps
}

/// Maps each example ID in the docs to the ID in the running cluster.
pub(super) type RealIds = BTreeMap<String, String>;

/// Matches each documented line with a real one, in any order, and returns `None` on a mismatch. A
/// line that is only `...` allows extra lines.
pub(super) fn compare(documented: &[String], real: &str) -> Option<RealIds> {
    // Bash reports a killed background job during any later command.
    let is_output = |line: &&str| !line.is_empty() && !line.contains(" Killed ");
    let mut unmatched: Vec<&str> = real.lines().filter(is_output).collect();
    let mut ids = RealIds::new();
    for line in documented.iter().filter(|line| *line != "...") {
        let (at, found) = unmatched
            .iter()
            .enumerate()
            .find_map(|(at, real)| Some((at, compare_line(line, real)?)))?;
        unmatched.remove(at);
        ids.extend(found);
    }
    let allows_more = documented.is_empty() || documented.iter().any(|line| line == "...");
    (allows_more || unmatched.is_empty()).then_some(ids)
}

/// Compares two lines. IDs and durations may differ, and `...` matches the rest of the line.
fn compare_line(documented: &str, real: &str) -> Option<RealIds> {
    let is_id = |word: &str| word.len() >= 12 && word.chars().all(|c| c.is_ascii_hexdigit());
    let is_duration =
        |word: &str| word.starts_with(|c: char| c.is_ascii_digit()) && word.ends_with('s');
    let mut real = words(real);
    let mut ids = RealIds::new();
    for word in words(documented) {
        let actual = real.next()?;
        if let Some(start) = word.strip_suffix("...") {
            return actual.starts_with(start).then_some(ids);
        } else if is_id(word) && is_id(actual) {
            ids.insert(word.into(), actual.into());
        } else if word != actual && !(is_duration(word) && is_duration(actual)) {
            return None;
        }
    }
    real.next().is_none().then_some(ids)
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split([' ', ',', ':']).filter(|word| !word.is_empty())
}

#[test]
fn only_ids_durations_and_omitted_text_may_differ() {
    let documented = ["lease 694da2d106c23d08 took 1.5ms".to_owned(), "2 keys, ...".to_owned()];
    let real = "2 keys, 9 B\nlease 1111111111111111 took 2s\n";
    assert_eq!(compare(&documented, real).unwrap()["694da2d106c23d08"], "1111111111111111");
    for wrong in [real.replace("2 keys", "3 keys"), real.to_owned() + "Error", "2 keys, 9 B".into()]
    {
        assert_eq!(compare(&documented, &wrong), None, "{wrong}");
    }
}
