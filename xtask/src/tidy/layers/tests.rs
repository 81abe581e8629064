//! Tests that the layer table allows only dependencies on lower layers, and that all unlisted
//! dependencies are reported.

use super::{super::workspace::Dependency, *};

const SAMPLE: &[Layer] = &[layer("a", &[], &[]), layer("b", &["a"], &[]), layer("c", &[], &["a"])];

fn count_violations(dir: &str, name: &str, kind: DependencyKind) -> usize {
    let dependency = Dependency { name: name.into(), is_member: true, kind };
    let package = Package { dir: dir.into(), dependencies: vec![dependency] };
    check_package(&package, SAMPLE).len()
}

#[test]
fn layers_depend_only_on_lower_layers() {
    for (index, layer) in LAYERS.iter().enumerate() {
        for name in layer.uses {
            let below = LAYERS[..index].iter().any(|lower| lower.dir == *name);
            assert!(below, "{} uses {name}, which is not in an earlier row", layer.dir);
        }
        for name in layer.tests {
            let known = LAYERS.iter().any(|other| other.dir == *name);
            assert!(known, "the tests of {} use {name}, which has no row", layer.dir);
        }
    }
}

#[test]
fn a_listed_dependency_passes() {
    assert_eq!(count_violations("b", "a", DependencyKind::Normal), 0);
    assert_eq!(count_violations("b", "a", DependencyKind::Development), 0);
    assert_eq!(count_violations("c", "a", DependencyKind::Development), 0);
    assert_eq!(count_violations("a", "a", DependencyKind::Development), 0);
}

#[test]
fn an_unlisted_dependency_fails() {
    assert_eq!(count_violations("a", "b", DependencyKind::Normal), 1);
    assert_eq!(count_violations("a", "b", DependencyKind::Development), 1);
    assert_eq!(count_violations("c", "a", DependencyKind::Normal), 1);
    assert_eq!(count_violations("c", "a", DependencyKind::Build), 1);
}

#[test]
fn unknown_crate_fails() {
    assert_eq!(count_violations("d", "a", DependencyKind::Normal), 1);
}

#[test]
fn external_crates_are_not_checked() {
    let kind = DependencyKind::Normal;
    let dependency = Dependency { name: "bytes".into(), is_member: false, kind };
    let package = Package { dir: "a".into(), dependencies: vec![dependency] };
    assert_eq!(check_package(&package, SAMPLE), []);
}
