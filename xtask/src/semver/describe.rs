//! Builds the API listing: for each kind of item, the facts that downstream code can rely on, such
//! as signatures, fields and trait implementations.

use std::collections::{BTreeSet, HashSet};

use rustdoc_types::{Attribute, Id, Item, ItemEnum, StructKind, Trait, VariantKind};

use super::index::{Definition, ItemIndex};
use super::listing::{ApiListing, IMPLEMENTS, REQUIRES};
use super::syntax::SignatureWriter;

/// Compiler traits that stable Rust cannot name.
const UNSTABLE_TRAITS: [&str; 4] = ["Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"];

/// Describes the roots of the index, and all workspace items reachable from them. Also returns the
/// third-party libraries that the descriptions mention, as `(crate, library)` pairs.
pub(super) fn describe<'a>(index: &'a ItemIndex<'a>) -> (ApiListing, BTreeSet<(&'a str, &'a str)>) {
    let (mut listing, mut libraries) = (ApiListing::default(), BTreeSet::new());
    for (path, module, id) in &index.foreign_reexports {
        let mut writer = SignatureWriter::new(index, *module);
        listing.add(path, format!("= {}", writer.name(*id)));
        libraries.append(&mut writer.libraries);
    }
    let (mut pending, mut done) = (index.roots.clone(), HashSet::new());
    let mut implementations = Vec::new();
    while let Some(definition) = pending.pop() {
        if !done.insert(definition.key()) {
            continue;
        }
        let paths = index.paths(definition);
        let name = &paths[0].path;
        let mut writer = SignatureWriter::new(index, definition);
        facts(&mut writer, definition).into_iter().for_each(|fact| listing.add(name, fact));
        paths[1..].iter().for_each(|other| listing.add(&other.path, format!("= {name}")));
        let has_constructors = match &definition.item.inner {
            ItemEnum::Struct(found) => !matches!(found.kind, StructKind::Plain { .. }),
            other => matches!(other, ItemEnum::Enum(_)),
        };
        for real in paths.iter().filter(|path| has_constructors && !path.is_type_alias) {
            listing.add(&real.path, "importable constructors".to_owned());
        }
        pending.append(&mut writer.mentioned);
        libraries.append(&mut writer.libraries);
        implementations.append(&mut writer.implementations);
    }
    // List a trait implementation only if all its types are reachable. `impl From<Internal> for
    // Public` gives users no way to get an `Internal`, so it does not expose that type.
    for (needs, facts) in implementations {
        if needs.iter().all(|needed| done.contains(&needed.key())) {
            let name = index.paths(needs[0]).swap_remove(0).path;
            facts.into_iter().for_each(|fact| listing.add(&name, fact));
        }
    }
    (listing, libraries)
}

fn facts<'a>(
    writer: &mut SignatureWriter<'a>,
    Definition { item, .. }: Definition<'a>,
) -> Vec<String> {
    let (mut facts, impls) = match &item.inner {
        ItemEnum::Struct(found) => {
            let mut facts = vec![format!("struct{}", writer.generics(&found.generics))];
            let fields = match &found.kind {
                StructKind::Unit => Fields::None,
                StructKind::Tuple(ids) => Fields::Numbered(ids),
                StructKind::Plain { fields, has_stripped_fields } => {
                    Fields::Named { ids: fields, has_private: *has_stripped_fields }
                }
            };
            facts.extend(field_facts(writer, "Self", item, &fields));
            (facts, &found.impls)
        }
        ItemEnum::Enum(found) => {
            let mut facts = vec![format!("enum{}", writer.generics(&found.generics))];
            let variants = writer.items(&found.variants);
            facts.extend(variants.iter().flat_map(|variant| variant_facts(writer, variant)));
            if is_exhaustive(item) && !found.has_stripped_variants {
                // The order is part of the fact, because casts and comparisons depend on it.
                let names: Vec<&str> = variants.into_iter().map(name).collect();
                facts.push(format!("exhaustive: {}", names.join(", ")));
            }
            (facts, &found.impls)
        }
        ItemEnum::Trait(found) => (trait_facts(writer, found), &found.implementations),
        _ => return member_facts(writer, "", item),
    };
    for block in writer.items(impls) {
        facts.extend(impl_facts(writer, block));
    }
    facts
}

/// The fields of a struct or a variant.
enum Fields<'a> {
    None,
    /// `None` stands for a private field.
    Numbered(&'a [Option<Id>]),
    Named {
        ids: &'a [Id],
        has_private: bool,
    },
}

/// Returns the type of each public field, and the full field list if users can write a literal.
fn field_facts(
    writer: &mut SignatureWriter<'_>,
    owner: &str,
    item: &Item,
    fields: &Fields,
) -> Vec<String> {
    let (public, literal) = match fields {
        Fields::None => (Vec::new(), Some(owner.to_owned())),
        Fields::Numbered(ids) => {
            let public = writer.items(ids.iter().flatten());
            let literal = format!("{owner}({})", vec!["_"; ids.len()].join(", "));
            (public, (!ids.contains(&None)).then_some(literal))
        }
        Fields::Named { ids, has_private } => {
            let public = writer.items(*ids);
            let mut names: Vec<&str> = public.iter().copied().map(name).collect();
            names.sort_unstable();
            (public, (!has_private).then(|| format!("{owner} {{ {} }}", names.join(", "))))
        }
    };
    let prefix = format!("{owner}.");
    let types = public.into_iter().flat_map(|field| member_facts(writer, &prefix, field));
    types.chain(literal.filter(|_| is_exhaustive(item))).collect()
}

fn variant_facts(writer: &mut SignatureWriter<'_>, item: &Item) -> Vec<String> {
    let ItemEnum::Variant(variant) = &item.inner else { return Vec::new() };
    let fields = match &variant.kind {
        VariantKind::Plain => Fields::None,
        VariantKind::Tuple(ids) => Fields::Numbered(ids),
        VariantKind::Struct { fields, has_stripped_fields } => {
            Fields::Named { ids: fields, has_private: *has_stripped_fields }
        }
    };
    let mut facts = field_facts(writer, name(item), item, &fields);
    facts.extend((!is_exhaustive(item)).then(|| format!("{} {{ .. }}", name(item))));
    facts.extend(variant.discriminant.iter().map(|it| format!("{} = {}", name(item), it.value)));
    facts
}

fn trait_facts(writer: &mut SignatureWriter<'_>, found: &Trait) -> Vec<String> {
    let safety = if found.is_unsafe { "unsafe " } else { "" };
    let (generics, bounds) = (writer.generics(&found.generics), writer.bounds(&found.bounds));
    let mut facts = vec![format!("{safety}trait{generics}{bounds}")];
    facts.extend(found.is_dyn_compatible.then(|| "dyn compatible".to_owned()));
    for item in writer.items(&found.items) {
        facts.extend(member_facts(writer, "", item));
        let has_default = match &item.inner {
            ItemEnum::Function(function) => function.has_body,
            ItemEnum::AssocConst { value, .. } => value.is_some(),
            _ => false,
        };
        facts.extend((!has_default).then(|| format!("{REQUIRES}{}", name(item))));
    }
    facts
}

/// Returns the facts about the members of an inherent `impl`. The facts of a trait `impl` are
/// stored in the writer instead.
fn impl_facts(writer: &mut SignatureWriter<'_>, block: &Item) -> Vec<String> {
    let ItemEnum::Impl(block) = &block.inner else { return Vec::new() };
    // A blanket implementation follows from the other facts.
    if block.blanket_impl.is_some() || block.is_negative {
        return Vec::new();
    }
    writer.begin_impl(&block.for_);
    let mentioned_before = writer.mentioned.len();
    let header = format!(" for{} {}", writer.generics(&block.generics), writer.type_(&block.for_));
    let header = if header == " for Self" { "" } else { &header };
    let items = writer.items(&block.items).into_iter();
    let Some(implemented) = block.trait_.as_ref().map(|path| writer.path(path)) else {
        let facts = items.flat_map(|item| member_facts(writer, "", item));
        return facts.map(|fact| fact + header).collect();
    };
    let needs = [vec![writer.self_type], writer.mentioned.split_off(mentioned_before)].concat();
    if !UNSTABLE_TRAITS.contains(&implemented.as_str()) {
        let types = items.filter(|item| matches!(item.inner, ItemEnum::AssocType { .. }));
        let types = types.flat_map(|item| member_facts(writer, "", item));
        let types = types.map(|fact| format!("{fact} in {implemented}{header}"));
        let facts = types.chain([format!("{IMPLEMENTS}{implemented}{header}")]).collect();
        writer.implementations.push((needs, facts));
    }
    Vec::new()
}

/// Returns the facts about an item that contains no other items.
fn member_facts(writer: &mut SignatureWriter<'_>, prefix: &str, item: &Item) -> Vec<String> {
    // Omit the name of a top-level item: the listing already has its path, and `item` may carry
    // another name if that path is an alias.
    let name = if item.id == writer.subject.item.id { "_" } else { name(item) };
    let fact = match &item.inner {
        ItemEnum::StructField(type_) => format!("{prefix}{name}: {}", writer.type_(type_)),
        ItemEnum::Function(function) => {
            let constant = function.header.is_const.then(|| format!("const fn {name}"));
            return constant.into_iter().chain([writer.function(name, function)]).collect();
        }
        ItemEnum::Constant { type_, .. } | ItemEnum::AssocConst { type_, .. } => {
            format!("const {name}: {}", writer.type_(type_))
        }
        ItemEnum::Static(found) => format!("static {name}: {}", writer.type_(&found.type_)),
        ItemEnum::TypeAlias(alias) => {
            let generics = writer.generics(&alias.generics);
            format!("type {name}{generics} = {}", writer.type_(&alias.type_))
        }
        ItemEnum::AssocType { generics, bounds, type_, .. } => {
            let value: String = type_.iter().map(|it| format!(" = {}", writer.type_(it))).collect();
            format!("type {name}{}{}{value}", writer.generics(generics), writer.bounds(bounds))
        }
        ItemEnum::Macro(_) => "macro".to_owned(),
        _ => "item".to_owned(),
    };
    vec![fact]
}

fn name(item: &Item) -> &str {
    item.name.as_deref().unwrap_or_default()
}

fn is_exhaustive(item: &Item) -> bool {
    !item.attrs.contains(&Attribute::NonExhaustive)
}
