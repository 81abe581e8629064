//! Runs etcd's disaster recovery runbooks with the same commands on etcd 3.7 and on etcdd, and
//! compares the results. The members are called `a`, `b` and `c`.
//!
//! After each step, the test checks which members serve, writes a key through each of them, and
//! compares the keys that they have. Each runbook runs twice in a row. It then runs again for each
//! step before which the members that were presumed dead could come back.

mod site;

use std::{fs, thread};

use self::site::{CheckResult, RunbookCluster};

/// A command for [`RunbookCluster::run`], and the members that serve afterwards.
#[derive(Clone, Copy)]
struct Step {
    command: &'static str,
    serving: &'static str,
    /// If the dead members come back before this step: the members that serve before the command,
    /// and those that serve after it.
    after_return: Option<[&'static str; 2]>,
}

const fn step(command: &'static str, serving: &'static str) -> Step {
    Step { command, serving, after_return: None }
}

impl Step {
    const fn if_dead_return(self, before: &'static str, after: &'static str) -> Self {
        Self { after_return: Some([before, after]), ..self }
    }
}

const REPLACE: &[Step] = &[
    step("lose c", "ab"),
    step("remove c", "ab").if_dead_return("abc", "ab"),
    step("add c", "abc").if_dead_return("ab", "abc"),
];

const FORCE: &[Step] = &[
    step("lose bc", ""),
    step("stop a", "").if_dead_return("abc", "bc"),
    step("force a", "a").if_dead_return("bc", "a"),
    step("stop a", "").if_dead_return("a", ""),
    step("start a", "a").if_dead_return("bc", "a"),
    step("add b", "ab").if_dead_return("a", "ab"),
    step("add c", "abc").if_dead_return("ab", "abc"),
];

/// Pacemaker runs two members, and never restarts the survivor without `--force-new-cluster`.
const FORCE_WITHOUT_RESTART: &[Step] = &[
    step("lose bc", ""),
    step("stop a", ""),
    step("force a", "a"),
    step("add b", "ab").if_dead_return("a", "ab"),
];

/// The dead members come back with empty disks, and with the flags of their first start.
const FORCE_WITH_WIPED_MEMBERS: &[Step] = &[
    step("lose bc", ""),
    step("stop a", ""),
    step("reinstall bc", "bc"),
    step("force a", "a"),
    step("reinstall bc", "a"),
    step("stop a", ""),
    step("reinstall bc", "bc"),
    step("start a", "a"),
    step("add b", "ab"),
    step("add c", "abc"),
];

/// All members boot without their volumes. When one gets its volume back, it is started with
/// `--force-new-cluster`.
const FORCE_AFTER_EMPTY_BOOT: &[Step] = &[
    step("stop abc", ""),
    step("save a", ""),
    step("reinstall abc", "abc"),
    step("stop a", "bc"),
    step("use-copy a", "bc"),
    step("force-stale a", "a"),
];

const RESTORE_ALL: &[Step] = &[
    step("snapshot a", "abc"),
    step("lose abc", ""),
    step("restore a", "").if_dead_return("abc", "bc"),
    step("restore b", "ab").if_dead_return("bc", "ab"),
    step("restore c", "abc").if_dead_return("ab", "abc"),
];

const PUT_BACK: &[Step] = &[
    step("stop abc", ""),
    step("save abc", ""),
    step("start abc", "abc"),
    step("fill a", "abc"),
    step("lose bc", ""),
    step("stop a", ""),
    step("force a", "a").if_dead_return("bc", "a"),
    step("stop a", "").if_dead_return("a", ""),
    step("copy-back abc", "").if_dead_return("bc", ""),
    step("start abc", "abc"),
];

const MOVE: &[Step] = &[
    step("fill a", "abc"),
    step("cp b", "abc"),
    step("rsync c", "abc"),
    step("fill a", "abc"),
    step("stop bc", ""),
    step("cp b", ""),
    step("rsync c", ""),
    step("use-copy bc", ""),
    step("start bc", "abc"),
];

/// A sequence of steps after which etcd and etcdd differ in which members serve.
struct Difference {
    /// Text from the row that documents this difference in `compatibility.md`.
    listed_as: &'static str,
    steps: &'static [Step],
    /// The last command, and the members that serve after it on etcd and on etcdd.
    last: (&'static str, [&'static str; 2]),
}

const DIFFERENCES: [Difference; 5] = [
    Difference {
        listed_as: "One member is restored alone at its peer URL",
        steps: &[step("snapshot a", "abc"), step("lose c", "ab")],
        last: ("restore-alone c", ["abc", "ab"]),
    },
    Difference {
        listed_as: "The flag is repeated, and two or more other voters are silent",
        steps: &[
            step("stop abc", ""),
            step("force a", "a"),
            step("add b", "ab"),
            step("add c", "abc"),
            step("stop abc", ""),
        ],
        last: ("force a", ["a", ""]),
    },
    Difference {
        listed_as: "Old members start again while the forced member is down",
        steps: &[
            step("lose bc", ""),
            step("stop a", ""),
            step("force a", "a"),
            step("start bc", "a"),
            step("stop a", ""),
        ],
        last: ("start bc", ["bc", ""]),
    },
    Difference {
        listed_as: "Members that were down during a restore return",
        steps: &[step("snapshot a", "abc"), step("lose abc", ""), step("restore-alone a", "a")],
        last: ("start bc", ["abc", "a"]),
    },
    Difference {
        listed_as: "The flag is repeated, and another voter responds",
        steps: &[
            step("stop abc", ""),
            step("force a", "a"),
            step("add b", "ab"),
            step("stop a", ""),
        ],
        last: ("force a", ["a", "ab"]),
    },
];

macro_rules! runbooks {
    ($($name:ident: $steps:expr,)*) => {$(
        #[test]
        fn $name() {
            compare($steps);
        }
    )*};
}

runbooks! {
    a_member_is_replaced: REPLACE,
    a_new_cluster_is_forced: FORCE,
    a_new_cluster_is_forced_again_without_a_normal_start: FORCE_WITHOUT_RESTART,
    a_forced_start_stops_the_cluster_of_wiped_members: FORCE_WITH_WIPED_MEMBERS,
    all_members_are_restored: RESTORE_ALL,
    the_old_directories_are_put_back: PUT_BACK,
    directories_are_moved_with_cp_and_rsync: MOVE,
}

#[test]
fn a_forced_start_stops_the_empty_cluster_that_the_member_had_joined() {
    on_both(|site, _| play(site, FORCE_AFTER_EMPTY_BOOT, None));
}

#[test]
fn a_member_that_is_restored_by_mistake_is_replaced() {
    on_both(|site, _| {
        site.run("snapshot a");
        site.run("restore-alone c");
        play(site, &[step("stop c", "ab"), step("remove c", "ab"), step("add c", "abc")], None)
    });
}

#[test]
fn each_difference_is_listed() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/compatibility.md");
    let page = fs::read_to_string(path).expect("the page exists");
    for Difference { listed_as, steps, last: (command, serving) } in DIFFERENCES {
        assert!(page.contains(listed_as), "compatibility.md lacks {listed_as:?}");
        on_both(|site, server| {
            let keys = play(site, steps, None);
            site.run(command);
            site.check(command, serving[server]);
            keys
        });
    }
}

fn compare(steps: &[Step]) {
    let returns = (0..steps.len()).filter(|at| steps[*at].after_return.is_some());
    for return_before in [None].into_iter().chain(returns.map(Some)) {
        on_both(|site, _| [(); 2].map(|()| play(site, steps, return_before)).concat());
    }
}

/// Runs `script` on etcd and on etcdd concurrently, and compares the keys that it returns.
fn on_both(script: impl Fn(&mut RunbookCluster, usize) -> Vec<CheckResult> + Sync) {
    let [etcd_keys, etcdd_keys] = thread::scope(|scope| {
        let script = &script;
        let sites =
            [RunbookCluster::start_etcd, RunbookCluster::start_etcdd].into_iter().enumerate();
        let runs = sites.map(|(server, start)| scope.spawn(move || script(&mut start(), server)));
        let runs: [_; 2] = Vec::from_iter(runs).try_into().expect("there are two servers");
        runs.map(|run| run.join().expect("the members serve as expected"))
    });
    assert_eq!(etcd_keys.len(), etcdd_keys.len());
    etcd_keys.iter().zip(&etcdd_keys).for_each(|(etcd, etcdd)| assert_eq!(etcdd, etcd));
}

/// Runs `steps`, and returns the keys of the serving members after each one. The dead members come
/// back before the step at index `return_before`.
fn play(
    site: &mut RunbookCluster,
    steps: &[Step],
    return_before: Option<usize>,
) -> Vec<CheckResult> {
    let mut keys = Vec::new();
    for (at, &Step { command, serving, after_return }) in steps.iter().enumerate() {
        let Some([before, after]) = after_return.filter(|_| return_before == Some(at)) else {
            site.run(command);
            keys.push(site.check(command, serving));
            continue;
        };
        site.start_dead();
        keys.push(site.check(&format!("the return before {command}"), before));
        site.run(command);
        keys.push(site.check(&format!("{command} after the return"), after));
        site.kill_dead();
    }
    keys
}
