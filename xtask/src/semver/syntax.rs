//! Renders types and signatures in a canonical form, so that equivalent declarations produce the
//! same text, and collects the items that they mention.

use std::collections::{BTreeMap, BTreeSet};

use rustdoc_types::{
    AssocItemConstraintKind, Function, FunctionSignature, GenericArg, GenericArgs, GenericBound,
    GenericParamDef, GenericParamDefKind, Generics, Id, Item, Path, Term, TraitBoundModifier, Type,
    WherePredicate,
};

use super::index::{Definition, ItemIndex};

pub(super) struct SignatureWriter<'a> {
    index: &'a ItemIndex<'a>,
    /// The item being described.
    pub(super) subject: Definition<'a>,
    /// The item that is written as `Self`.
    pub(super) self_type: Definition<'a>,
    pub(super) mentioned: Vec<Definition<'a>>,
    /// For each trait implementation, the items in its header, and its facts. The facts belong to
    /// the first of those items.
    pub(super) implementations: Vec<(Vec<Definition<'a>>, Vec<String>)>,
    /// The third-party libraries mentioned so far, as `(subject's crate, library)` pairs.
    pub(super) libraries: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> SignatureWriter<'a> {
    pub(super) fn new(index: &'a ItemIndex<'a>, subject: Definition<'a>) -> Self {
        let (mentioned, implementations, libraries) = Default::default();
        Self { index, subject, self_type: subject, mentioned, implementations, libraries }
    }

    /// Looks up `ids` in the subject's crate, skipping private items.
    pub(super) fn items<'i>(&self, ids: impl IntoIterator<Item = &'i Id>) -> Vec<&'a Item> {
        ids.into_iter().filter_map(|id| self.subject.owner.index.get(id)).collect()
    }

    /// Starts rendering an `impl` for `type_`. Rustdoc also lists an `impl` under the other types
    /// in its header, but only within the same crate. For consistency, it is always attributed to
    /// its self type.
    pub(super) fn begin_impl(&mut self, type_: &Type) {
        let found = match type_ {
            Type::ResolvedPath(path) => self.index.find(self.subject.owner, path.id),
            _ => None,
        };
        self.self_type = found.map_or(self.subject, |named| self.index.resolve_alias(named));
    }

    pub(super) fn name(&mut self, id: Id) -> String {
        if let Some(named) = self.index.find(self.subject.owner, id) {
            let definition = self.index.resolve_alias(named);
            if definition.key() == self.self_type.key() {
                return "Self".to_owned();
            }
            self.mentioned.push(definition);
            return self.index.paths(definition).swap_remove(0).path;
        }
        let Some(summary) = self.subject.owner.paths.get(&id) else { return "private".to_owned() };
        let path: Vec<&str> = summary.path.iter().map(String::as_str).collect();
        // Omit the standard library's private modules, which differ between Rust versions.
        match path[..] {
            ["alloc" | "core" | "std", "io", .., name] => format!("io::{name}"),
            ["alloc" | "core" | "std", .., name] => name.to_owned(),
            _ => {
                self.libraries.insert((self.subject.crate_name(), path[0]));
                path.join("::")
            }
        }
    }

    pub(super) fn path(&mut self, path: &Path) -> String {
        self.name(path.id) + &self.arguments(path.args.as_deref())
    }

    pub(super) fn type_(&mut self, type_: &Type) -> String {
        match type_ {
            Type::ResolvedPath(path) => self.path(path),
            Type::Generic(name) | Type::Primitive(name) => name.clone(),
            Type::DynTrait(found) => {
                let traits = found.traits.iter().map(|bound| self.path(&bound.trait_));
                format!("dyn {}", join_bounds(traits.chain(found.lifetime.clone())))
            }
            Type::ImplTrait(bounds) => format!("impl{}", self.bounds(bounds).replacen(':', "", 1)),
            Type::FunctionPointer(pointer) => format!("fn{}", self.signature(&pointer.sig)),
            Type::Tuple(types) => {
                format!("({})", join_commas(types.iter().map(|it| self.type_(it))))
            }
            Type::Slice(element) => format!("[{}]", self.type_(element)),
            Type::Array { type_, len } => format!("[{}; {len}]", self.type_(type_)),
            Type::RawPointer { is_mutable, type_ } => {
                format!("*{}{}", keyword(*is_mutable, "mut "), self.type_(type_))
            }
            Type::BorrowedRef { lifetime, is_mutable, type_ } => {
                let lifetime: String = lifetime.iter().map(|name| format!("{name} ")).collect();
                format!("&{lifetime}{}{}", keyword(*is_mutable, "mut "), self.type_(type_))
            }
            Type::QualifiedPath { name, args, self_type, .. } => {
                format!("{}::{name}{}", self.type_(self_type), self.arguments(args.as_deref()))
            }
            Type::Infer | Type::Pat { .. } => "_".to_owned(),
        }
    }

    pub(super) fn function(&mut self, name: &str, function: &Function) -> String {
        format!(
            "{}{}fn {name}{}{}",
            keyword(function.header.is_async, "async "),
            keyword(function.header.is_unsafe, "unsafe "),
            self.generics(&function.generics),
            self.signature(&function.sig)
        )
    }

    /// Renders bounds with a leading colon, or an empty string if there are none.
    pub(super) fn bounds(&mut self, bounds: &[GenericBound]) -> String {
        let bounds = join_bounds(bounds.iter().map(|bound| match bound {
            GenericBound::TraitBound { trait_, modifier, .. } => {
                keyword(*modifier == TraitBoundModifier::Maybe, "?").to_owned() + &self.path(trait_)
            }
            GenericBound::Outlives(lifetime) => lifetime.clone(),
            GenericBound::Use(captured) => format!("use<{captured:?}>"),
        }));
        enclose(": ", &bounds, "")
    }

    /// Renders generic parameters in angle brackets, merging `where` clauses into their bounds.
    pub(super) fn generics(&mut self, generics: &Generics) -> String {
        let mut clauses: BTreeMap<String, Vec<GenericBound>> = BTreeMap::new();
        let outliving =
            |names: &[String]| names.iter().cloned().map(GenericBound::Outlives).collect();
        for predicate in &generics.where_predicates {
            let (subject, bounds) = match predicate {
                WherePredicate::BoundPredicate { type_, bounds, .. } => {
                    (self.type_(type_), bounds.clone())
                }
                WherePredicate::LifetimePredicate { lifetime, outlives } => {
                    (lifetime.clone(), outliving(outlives))
                }
                WherePredicate::EqPredicate { .. } => continue,
            };
            clauses.entry(subject).or_default().extend(bounds);
        }
        let mut items = Vec::new();
        for GenericParamDef { name, kind } in &generics.params {
            let (bounds, end) = match kind {
                // An `impl Trait` argument, which the signature already shows.
                GenericParamDefKind::Type { is_synthetic: true, .. } => continue,
                GenericParamDefKind::Type { bounds, default, .. } => (
                    bounds.clone(),
                    join_commas(default.iter().map(|it| format!(" = {}", self.type_(it)))),
                ),
                GenericParamDefKind::Lifetime { outlives } => (outliving(outlives), String::new()),
                GenericParamDefKind::Const { type_, .. } => {
                    (Vec::new(), format!(": {}", self.type_(type_)))
                }
            };
            let bounds = self.bounds(&[bounds, clauses.remove(name).unwrap_or_default()].concat());
            items.push(format!("{name}{bounds}{end}"));
        }
        items.extend(clauses.into_iter().map(|(subject, bounds)| subject + &self.bounds(&bounds)));
        enclose("<", &items.join(", "), ">")
    }

    fn signature(&mut self, signature: &FunctionSignature) -> String {
        let inputs = signature.inputs.iter().map(|(name, type_)| match self.type_(type_) {
            type_ if name == "self" => type_.replace("Self", "self"),
            type_ => type_,
        });
        format!("({}){}", join_commas(inputs), self.output(signature.output.as_ref()))
    }

    fn output(&mut self, output: Option<&Type>) -> String {
        output.map(|type_| format!(" -> {}", self.type_(type_))).unwrap_or_default()
    }

    fn arguments(&mut self, arguments: Option<&GenericArgs>) -> String {
        match arguments {
            Some(GenericArgs::AngleBracketed { args, constraints }) => {
                let mut items: Vec<String> = args.iter().map(|it| self.argument(it)).collect();
                items.extend(constraints.iter().map(|constraint| {
                    let binding = match &constraint.binding {
                        AssocItemConstraintKind::Equality(Term::Type(type_)) => {
                            format!(" = {}", self.type_(type_))
                        }
                        AssocItemConstraintKind::Constraint(bounds) => self.bounds(bounds),
                        other => format!("{other:?}"),
                    };
                    format!("{}{binding}", constraint.name)
                }));
                enclose("<", &items.join(", "), ">")
            }
            Some(GenericArgs::Parenthesized { inputs, output }) => {
                let inputs = join_commas(inputs.iter().map(|input| self.type_(input)));
                format!("({inputs}){}", self.output(output.as_ref()))
            }
            Some(GenericArgs::ReturnTypeNotation) | None => String::new(),
        }
    }

    fn argument(&mut self, argument: &GenericArg) -> String {
        match argument {
            GenericArg::Lifetime(name) => name.clone(),
            GenericArg::Type(type_) => self.type_(type_),
            GenericArg::Const(constant) => constant.expr.clone(),
            GenericArg::Infer => "_".to_owned(),
        }
    }
}

fn keyword(is_present: bool, word: &str) -> &str {
    if is_present { word } else { "" }
}

/// Wraps `text` in `open` and `close`, or returns an empty string if `text` is empty.
fn enclose(open: &str, text: &str, close: &str) -> String {
    if text.is_empty() { String::new() } else { format!("{open}{text}{close}") }
}

fn join_commas(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

/// Joins bounds. They are sorted, because their order has no meaning.
fn join_bounds(bounds: impl Iterator<Item = String>) -> String {
    Vec::from_iter(bounds.collect::<BTreeSet<_>>()).join(" + ")
}
