use crate::command::CliCommand;
use crate::complete::{candidates, script};
use crate::flags::{Flag, FlagType, ParsedArgs};

static FLAGS: [Flag; 2] = [
    Flag::new("output", FlagType::String, "where to"),
    Flag::new("open", FlagType::Bool, "or not"),
];
static PERSISTENT_FLAGS: [Flag; 1] = [Flag::new("debug", FlagType::Bool, "tell more")];
static INNER: [CliCommand<ParsedArgs>; 1] = [CliCommand::new("list", "", "Lists.", |_| Ok(()))];
static CHILDREN: [CliCommand<ParsedArgs>; 3] = [
    CliCommand::new("make", "<what>", "Makes it.", |_| Ok(())).flags(&FLAGS),
    CliCommand::group("member", "Members.", &[("Commands:", &INNER)]),
    CliCommand::help(),
];
static ROOT: CliCommand<ParsedArgs> =
    CliCommand::group("tool", "A tool.", &[("Commands:", &CHILDREN)])
        .persistent_flags(&PERSISTENT_FLAGS);

/// Returns the candidates for the last word of a line.
fn completions(line: &str) -> Vec<String> {
    let mut words: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    if let Some(last) = words.last_mut() {
        last.insert(0, b'=');
    }
    candidates(&ROOT, &words).lines().map(str::to_owned).collect()
}

#[test]
fn subcommands_are_offered_only_where_one_is_valid() {
    assert_eq!(completions(""), ["help", "make", "member"]);
    assert_eq!(completions("me"), ["member"]);
    assert_eq!(completions("member "), ["list"]);
    assert_eq!(completions("--debug member li"), ["list"]);
    assert_eq!(completions("make "), [""; 0]);
    assert_eq!(completions("nothing "), [""; 0]);
}

#[test]
fn flags_are_offered_after_a_dash() {
    assert_eq!(completions("make --o"), ["--open", "--output"]);
    assert_eq!(completions("make -"), ["--debug", "--help", "--open", "--output"]);
    assert_eq!(completions("member list --d"), ["--debug"]);
}

#[test]
fn each_shell_has_a_script() {
    for shell in ["bash", "fish", "powershell", "zsh"] {
        let script = script("tool", &[shell.into()]).expect("this shell has a script");
        assert!(script.contains("tool") && !script.contains("NAME"), "{script}");
    }
    for wrong in [&[][..], &["tcsh".into()], &["bash".into(), "zsh".into()]] {
        script("tool", wrong).expect_err("these arguments name no single known shell");
    }
}
