//! Reads YAML, and therefore JSON, into a tree.
//!
//! `syntax.rs` reads the syntax. This module decides what a plain word means. It follows the
//! library that etcd uses, and thus YAML 1.1, in which `on` and `yes` are Boolean values.

mod error;
mod syntax;

use std::collections::BTreeMap;

pub(crate) use self::error::YamlError;
use self::error::YamlStructureError;
use self::syntax::{Event, Form};

/// A value in a YAML document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Yaml {
    Null,
    Bool(bool),
    List(Vec<Self>),
    /// A later value replaces an earlier one with the same key.
    Map(BTreeMap<String, Self>),
    /// A number as JSON writes it.
    Number(String),
    Text(String),
}

/// The deepest nesting. A configuration needs three levels. The limit exists because functions that
/// visit a tree call themselves for each level.
const DEPTH_MAX: usize = 64;

/// How many values aliases may copy. Without a limit, a few lines of aliases to aliases fill the
/// memory.
const COPIES_MAX: usize = 10_000;

/// The key that adds the content of another map.
const MERGE: &str = "<<";

/// Reads the first document of a file. An empty file contains `Null`.
pub(crate) fn parse(text: &str) -> Result<Yaml, YamlError> {
    let mut tree = Tree::default();
    for (event, anchor, line) in syntax::events(text)? {
        tree.take(event, anchor).map_err(|why| YamlError::Structure { line, why })?;
    }
    Ok(tree.root.unwrap_or(Yaml::Null))
}

/// A tree that is being built.
#[derive(Default)]
struct Tree {
    root: Option<Yaml>,
    /// The lists and maps that have begun, each with its anchor.
    open: Vec<(Open, Option<String>)>,
    /// The values that have an anchor, by its name.
    anchored: BTreeMap<String, Yaml>,
    copies: usize,
}

enum Open {
    List(Vec<Yaml>),
    /// The entries, and the key whose value comes next.
    Map(BTreeMap<String, Yaml>, Option<Key>),
}

enum Key {
    Merge,
    Name(String),
}

impl Tree {
    fn take(&mut self, event: Event, anchor: Option<String>) -> Result<(), YamlStructureError> {
        match event {
            Event::Scalar(text, Form::Text) => self.add(Yaml::Text(text), anchor),
            Event::Scalar(text, Form::Plain) => match self.open.last_mut() {
                Some((Open::Map(_, key @ None), _)) if text == MERGE => {
                    *key = Some(Key::Merge);
                    Ok(())
                }
                _ => self.add(plain(&text), anchor),
            },
            Event::Alias(name) => {
                if self.open.iter().any(|(_, anchor)| anchor.as_ref() == Some(&name)) {
                    return Err(YamlStructureError::RecursiveAnchor);
                }
                let value = self.anchored.get(&name).cloned();
                let value = value
                    .ok_or_else(|| YamlStructureError::UnknownAnchor { name: name.to_string() })?;
                self.copies += size(&value);
                if self.copies > COPIES_MAX {
                    return Err(YamlStructureError::ExcessiveAliasing);
                }
                self.add(value, None)
            }
            Event::List => self.begin(Open::List(Vec::new()), anchor),
            Event::Map => self.begin(Open::Map(BTreeMap::new(), None), anchor),
            Event::End => {
                let (open, anchor) = self.open.pop().expect("each end has a beginning");
                let value = match open {
                    Open::List(items) => Yaml::List(items),
                    Open::Map(entries, _) => Yaml::Map(entries),
                };
                self.add(value, anchor)
            }
        }
    }

    fn begin(&mut self, open: Open, anchor: Option<String>) -> Result<(), YamlStructureError> {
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
            Some((Open::List(items), _)) => items.push(value),
            Some((Open::Map(entries, key), _)) => match key.take() {
                None => *key = Some(Key::Name(key_of(value)?)),
                Some(Key::Merge) => merge(entries, value)?,
                Some(Key::Name(name)) => drop(entries.insert(name, value)),
            },
        }
        Ok(())
    }
}

fn key_of(value: Yaml) -> Result<String, YamlStructureError> {
    match value {
        Yaml::Bool(value) => Ok(value.to_string()),
        Yaml::Number(text) | Yaml::Text(text) => Ok(text),
        Yaml::Null | Yaml::List(_) | Yaml::Map(_) => Err(YamlStructureError::UnsupportedKey),
    }
}

/// Adds the entries of one map or of several to another one. Among several, the first one counts.
/// In etcd's library they replace entries that stand before them, although YAML says otherwise.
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

fn size(value: &Yaml) -> usize {
    1 + match value {
        Yaml::List(items) => items.iter().map(size).sum::<usize>(),
        Yaml::Map(entries) => entries.values().map(size).sum(),
        _ => 0,
    }
}

fn plain(text: &str) -> Yaml {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Yaml::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            Yaml::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Yaml::Bool(false)
        }
        _ => number(text).map_or_else(|| Yaml::Text(text.to_owned()), Yaml::Number),
    }
}

/// A number as JSON writes it, or `None` for other text. Underscores may separate digits.
fn number(text: &str) -> Option<String> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return None;
    }
    let digits = text.replace('_', "");
    if let Ok(number) = go::parse_int(&digits, go::Base::AsWritten) {
        return Some(number.to_string());
    }
    if let Ok(number) = go::parse_uint(&digits, go::Base::AsWritten) {
        return Some(number.to_string());
    }
    // Rust also reads words such as `inf` as numbers.
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    let number: f64 = digits.parse().ok().filter(|_| is_number)?;
    number.is_finite().then(|| number.to_string())
}

#[cfg(test)]
mod tests;
