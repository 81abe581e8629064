//! Parses YAML, and therefore JSON, into a tree.
//!
//! `syntax.rs` turns the text into events. This module builds the tree and resolves the types of
//! unquoted scalars. Like etcd's YAML library, it follows YAML 1.1, in which `on` and `yes` are
//! booleans.

mod error;
mod syntax;

use std::collections::BTreeMap;

pub(crate) use self::error::YamlError;
use self::error::YamlStructureError;
use self::syntax::{ScalarForm, YamlEvent};

/// A value in a YAML document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Yaml {
    Null,
    Bool(bool),
    List(Vec<Self>),
    /// If a key is repeated, the last value wins.
    Map(BTreeMap<String, Self>),
    /// A number in JSON notation.
    Number(String),
    Text(String),
}

/// The maximum nesting depth. A configuration needs three levels. The limit exists because the
/// functions that walk a tree are recursive.
const DEPTH_MAX: usize = 64;

/// The maximum number of values that aliases may copy. Without a limit, a few lines of nested
/// aliases could exhaust memory (the "billion laughs" attack).
const ALIAS_COPIES_MAX: usize = 10_000;

/// YAML's merge key, which inserts the entries of another map.
const MERGE_KEY: &str = "<<";

/// Parses the first document of a file. An empty file yields `Null`.
pub(crate) fn parse(text: &str) -> Result<Yaml, YamlError> {
    let mut builder = YamlTreeBuilder::default();
    for (event, anchor, line) in syntax::events(text)? {
        builder
            .handle_event(event, anchor)
            .map_err(|cause| YamlError::Structure { line, cause })?;
    }
    Ok(builder.root.unwrap_or(Yaml::Null))
}

/// Builds a [`Yaml`] tree from parser events.
#[derive(Default)]
struct YamlTreeBuilder {
    root: Option<Yaml>,
    /// The stack of unfinished lists and maps, each with its anchor.
    open: Vec<(OpenYamlCollection, Option<String>)>,
    /// The anchored values, by anchor name.
    anchored: BTreeMap<String, Yaml>,
    /// The number of values that aliases have copied so far.
    alias_copies: usize,
}

/// A list or map whose end has not been parsed yet.
enum OpenYamlCollection {
    List(Vec<Yaml>),
    /// The entries so far, and the key whose value comes next.
    Map(BTreeMap<String, Yaml>, Option<YamlMapKey>),
}

enum YamlMapKey {
    Merge,
    Name(String),
}

impl YamlTreeBuilder {
    fn handle_event(
        &mut self,
        event: YamlEvent,
        anchor: Option<String>,
    ) -> Result<(), YamlStructureError> {
        match event {
            YamlEvent::Scalar(text, ScalarForm::Text) => self.add(Yaml::Text(text), anchor),
            YamlEvent::Scalar(text, ScalarForm::Plain) => match self.open.last_mut() {
                Some((OpenYamlCollection::Map(_, key @ None), _)) if text == MERGE_KEY => {
                    *key = Some(YamlMapKey::Merge);
                    Ok(())
                }
                _ => self.add(resolve_plain_scalar(&text), anchor),
            },
            YamlEvent::Alias(name) => {
                if self.open.iter().any(|(_, anchor)| anchor.as_ref() == Some(&name)) {
                    return Err(YamlStructureError::RecursiveAnchor);
                }
                let value = self.anchored.get(&name).cloned();
                let value = value
                    .ok_or_else(|| YamlStructureError::UnknownAnchor { name: name.to_string() })?;
                self.alias_copies += node_count(&value);
                if self.alias_copies > ALIAS_COPIES_MAX {
                    return Err(YamlStructureError::ExcessiveAliasing);
                }
                self.add(value, None)
            }
            YamlEvent::List => self.begin(OpenYamlCollection::List(Vec::new()), anchor),
            YamlEvent::Map => self.begin(OpenYamlCollection::Map(BTreeMap::new(), None), anchor),
            YamlEvent::End => {
                let (open, anchor) = self.open.pop().expect("each end has a beginning");
                let value = match open {
                    OpenYamlCollection::List(items) => Yaml::List(items),
                    OpenYamlCollection::Map(entries, _) => Yaml::Map(entries),
                };
                self.add(value, anchor)
            }
        }
    }

    fn begin(
        &mut self,
        open: OpenYamlCollection,
        anchor: Option<String>,
    ) -> Result<(), YamlStructureError> {
        if self.open.len() == DEPTH_MAX {
            return Err(YamlStructureError::TooDeep(DEPTH_MAX));
        }
        self.open.push((open, anchor));
        Ok(())
    }

    /// Adds a complete value to the list or map that contains it.
    fn add(&mut self, value: Yaml, anchor: Option<String>) -> Result<(), YamlStructureError> {
        self.anchored.extend(anchor.map(|name| (name, value.clone())));
        match self.open.last_mut() {
            None => self.root = Some(value),
            Some((OpenYamlCollection::List(items), _)) => items.push(value),
            Some((OpenYamlCollection::Map(entries, key), _)) => match key.take() {
                None => *key = Some(YamlMapKey::Name(to_map_key(value)?)),
                Some(YamlMapKey::Merge) => merge(entries, value)?,
                Some(YamlMapKey::Name(name)) => drop(entries.insert(name, value)),
            },
        }
        Ok(())
    }
}

fn to_map_key(value: Yaml) -> Result<String, YamlStructureError> {
    match value {
        Yaml::Bool(value) => Ok(value.to_string()),
        Yaml::Number(text) | Yaml::Text(text) => Ok(text),
        Yaml::Null | Yaml::List(_) | Yaml::Map(_) => Err(YamlStructureError::UnsupportedKey),
    }
}

/// Merges one map or a list of maps into `entries`. Within a list, the first map takes precedence.
/// As in etcd's library, merged entries overwrite keys that precede the merge key, although the
/// YAML specification says otherwise.
fn merge(entries: &mut BTreeMap<String, Yaml>, value: Yaml) -> Result<(), YamlStructureError> {
    let maps = if let Yaml::List(maps) = value { maps } else { vec![value] };
    for map in maps.into_iter().rev() {
        let Yaml::Map(map) = map else {
            return Err(YamlStructureError::InvalidMerge);
        };
        entries.extend(map);
    }
    Ok(())
}

fn node_count(value: &Yaml) -> usize {
    1 + match value {
        Yaml::List(items) => items.iter().map(node_count).sum::<usize>(),
        Yaml::Map(entries) => entries.values().map(node_count).sum(),
        _ => 0,
    }
}

fn resolve_plain_scalar(text: &str) -> Yaml {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Yaml::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            Yaml::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Yaml::Bool(false)
        }
        _ => normalize_number(text).map_or_else(|| Yaml::Text(text.to_owned()), Yaml::Number),
    }
}

/// Converts a number to JSON notation, or returns `None` if the text is not a number. Underscores
/// may separate digits.
fn normalize_number(text: &str) -> Option<String> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return None;
    }
    let digits = text.replace('_', "");
    if let Ok(number) = go::parse_int(&digits, go::NumberBase::FromPrefix) {
        return Some(number.to_string());
    }
    if let Ok(number) = go::parse_uint(&digits, go::NumberBase::FromPrefix) {
        return Some(number.to_string());
    }
    // Rust would also parse words such as `inf` as floats.
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    let number: f64 = digits.parse().ok().filter(|_| is_number)?;
    number.is_finite().then(|| number.to_string())
}

#[cfg(test)]
mod tests;
