//! Combines all mutants of a file in one source: each is a branch that runs when its ID is selected.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{LineColumn, Span, TokenStream};
use syn::spanned::Spanned;
use syn::visit::Visit;
use syn::visit_mut::{self, VisitMut};
use syn::{
    Arm, BinOp, Block, Expr, ImplItemFn, ItemFn, Pat, PatGuard, ReturnType, Signature, TraitItemFn,
    parse_quote, parse_str,
};

use crate::list::{Genre, Mutant};

/// Returns the source of the module that selects the mutant; it is added to the mutated crate.
pub fn runtime(id_max: usize) -> String {
    let source = include_str!("runtime.rs");
    format!("{source}\nconst ID_MAX: usize = {id_max};\n")
}

/// Returns the source with its mutants, and their IDs. Mutants that cannot coexist with the others are left out.
///
/// A constant cannot read the selected mutant. So a `const fn` with a name in `constant` stays as it is, and the others lose `const`.
pub fn weave(
    source: &str,
    mutants: &[&Mutant],
    constant: &BTreeSet<String>,
) -> (String, BTreeSet<u32>) {
    let mut file = syn::parse_file(source).expect("cargo-mutants read it too");
    let mut weaver = Weaver {
        at: BTreeMap::new(),
        constant,
        woven: BTreeSet::new(),
    };
    for &mutant in mutants {
        let place = (mutant.span.start.line, mutant.span.start.column - 1);
        weaver.at.entry(place).or_default().push(mutant);
    }
    weaver.visit_file_mut(&mut file);
    (print(file), weaver.woven)
}

/// Returns the source of a file. The arguments of attributes bypass `prettyplease`, which prints their `==` as `= =`.
fn print(mut file: syn::File) -> String {
    const PLACEHOLDER: &str = "ARGUMENTS_OF_ATTRIBUTE_";
    struct Arguments(Vec<TokenStream>);
    impl VisitMut for Arguments {
        fn visit_meta_list_mut(&mut self, list: &mut syn::MetaList) {
            let name = format!("{PLACEHOLDER}{}_", self.0.len());
            let name = name.parse().expect("an identifier");
            self.0.push(std::mem::replace(&mut list.tokens, name));
        }
    }
    let mut arguments = Arguments(Vec::new());
    arguments.visit_file_mut(&mut file);
    let mut text = prettyplease::unparse(&file);
    for (number, tokens) in arguments.0.iter().enumerate() {
        text = text.replace(&format!("{PLACEHOLDER}{number}_"), &tokens.to_string());
    }
    text
}

struct Weaver<'a> {
    at: BTreeMap<(usize, usize), Vec<&'a Mutant>>,
    constant: &'a BTreeSet<String>,
    woven: BTreeSet<u32>,
}

impl Weaver<'_> {
    fn take(&mut self, span: Span, genre: Genre) -> Vec<(u32, String)> {
        let LineColumn { line, column } = span.start();
        let here = self.at.get(&(line, column)).into_iter().flatten();
        let found: Vec<_> = here
            .filter(|mutant| mutant.genre == genre)
            .map(|mutant| (mutant.id, mutant.replacement.clone()))
            .collect();
        self.woven.extend(found.iter().map(|(id, _)| *id));
        found
    }

    fn function(&mut self, signature: &mut Signature, block: &mut Block) {
        if signature.constness.is_some() && self.constant.contains(&signature.ident.to_string()) {
            return;
        }
        signature.constness = None;
        // A function that returns `impl Trait` cannot return two different types.
        let values = match block.stmts.first() {
            Some(first) if !hides(&signature.output) => self.take(first.span(), Genre::FnValue),
            Some(_) | None => Vec::new(),
        };
        visit_mut::visit_block_mut(self, block);
        for (id, value) in values.into_iter().rev() {
            let value: Expr = parse_str(&value).expect("a value");
            block.stmts.insert(
                0,
                parse_quote!(if crate::mutants::on(#id) { return #value; }),
            );
        }
    }
}

impl VisitMut for Weaver<'_> {
    fn visit_item_fn_mut(&mut self, item: &mut ItemFn) {
        self.function(&mut item.sig, &mut item.block);
    }

    fn visit_impl_item_fn_mut(&mut self, item: &mut ImplItemFn) {
        self.function(&mut item.sig, &mut item.block);
    }

    fn visit_trait_item_fn_mut(&mut self, item: &mut TraitItemFn) {
        if let Some(block) = &mut item.default {
            self.function(&mut item.sig, block);
        }
    }

    // Constants are evaluated at compile time, when no mutant is selected.
    fn visit_item_const_mut(&mut self, _: &mut syn::ItemConst) {}
    fn visit_impl_item_const_mut(&mut self, _: &mut syn::ImplItemConst) {}
    fn visit_item_static_mut(&mut self, _: &mut syn::ItemStatic) {}
    fn visit_type_mut(&mut self, _: &mut syn::Type) {}

    fn visit_expr_mut(&mut self, expr: &mut Expr) {
        let mut others = Vec::new();
        match &*expr {
            Expr::Binary(binary) if !binds(&binary.left) && !binds(&binary.right) => {
                for (id, op) in self.take(binary.op.span(), Genre::BinaryOperator) {
                    let (left, right) = (&binary.left, &binary.right);
                    let op: BinOp = parse_str(&op).expect("an operator");
                    others.push((id, parse_quote!((#left) #op (#right))));
                }
            }
            Expr::Unary(unary) => {
                for (id, _) in self.take(unary.op.span(), Genre::UnaryOperator) {
                    others.push((id, Expr::clone(&unary.expr)));
                }
            }
            Expr::Struct(whole) => {
                for (place, field) in whole.fields.iter().enumerate() {
                    for (id, _) in self.take(field.span(), Genre::StructField) {
                        let mut without = whole.clone();
                        let kept = whole
                            .fields
                            .pairs()
                            .enumerate()
                            .filter(|(other, _)| *other != place);
                        without.fields = kept.map(|(_, field)| field.cloned()).collect();
                        others.push((id, Expr::Struct(without)));
                    }
                }
            }
            _ => {}
        }
        visit_mut::visit_expr_mut(self, expr);
        for (id, other) in others {
            *expr = parse_quote!((if crate::mutants::on(#id) { #other } else { #expr }));
        }
    }

    fn visit_pat_guard_mut(&mut self, pat: &mut PatGuard) {
        let values = self.take(pat.guard.span(), Genre::MatchArmGuard);
        visit_mut::visit_pat_guard_mut(self, pat);
        for (id, value) in values {
            let value: Expr = parse_str(&value).expect("true or false");
            let guard = &pat.guard;
            *pat.guard = parse_quote!((if crate::mutants::on(#id) { #value } else { #guard }));
        }
    }

    fn visit_arm_mut(&mut self, arm: &mut Arm) {
        let gone = self.take(arm.span(), Genre::MatchArm);
        visit_mut::visit_arm_mut(self, arm);
        for (id, _) in gone {
            let here: Expr = parse_quote!(!crate::mutants::on(#id));
            match &mut arm.pat {
                Pat::Guard(PatGuard { guard, .. }) => **guard = parse_quote!(#here && (#guard)),
                pat => {
                    *pat = Pat::Guard(PatGuard {
                        attrs: Vec::new(),
                        pat: Box::new(pat.clone()),
                        if_token: Default::default(),
                        guard: Box::new(here),
                    });
                }
            }
        }
    }
}

/// Returns whether the return type contains `impl Trait`.
fn hides(output: &ReturnType) -> bool {
    struct Finder(bool);
    impl Visit<'_> for Finder {
        fn visit_type_impl_trait(&mut self, _: &syn::TypeImplTrait) {
            self.0 = true;
        }
    }
    let mut finder = Finder(false);
    finder.visit_return_type(output);
    finder.0
}

/// Returns whether an operand belongs to a `let` chain, which cannot be wrapped in another expression.
fn binds(operand: &Expr) -> bool {
    match operand {
        Expr::Let(_) => true,
        Expr::Binary(binary) => binds(&binary.left) || binds(&binary.right),
        _ => false,
    }
}

/// The places of the mutants in a combined source, to find those that the compiler rejects.
#[derive(Default)]
pub struct Places {
    branches: Vec<(Span, u32)>,
    /// The calls that ask whether a mutant is selected.
    calls: Vec<(LineColumn, u32)>,
    functions: Vec<Span>,
}

impl Places {
    pub fn of(woven: &str) -> Self {
        let mut places = Self::default();
        if let Ok(file) = syn::parse_file(woven) {
            places.visit_file(&file);
        }
        places
    }

    /// Returns the mutant of the innermost branch around a place.
    pub fn mutant_at(&self, place: LineColumn) -> Option<u32> {
        let around = self
            .branches
            .iter()
            .filter(|(span, _)| contains(*span, place));
        let innermost = around.max_by_key(|(span, _)| span.start());
        innermost.map(|(_, id)| *id)
    }

    /// Returns all mutants of the function around a place.
    pub fn mutants_near(&self, place: LineColumn) -> Vec<u32> {
        let Some(function) = self.functions.iter().find(|span| contains(**span, place)) else {
            return Vec::new();
        };
        let inside = self
            .calls
            .iter()
            .filter(|(call, _)| contains(*function, *call));
        inside.map(|(_, id)| *id).collect()
    }
}

fn contains(span: Span, place: LineColumn) -> bool {
    (span.start()..=span.end()).contains(&place)
}

/// Returns the ID in a call of `crate::mutants::on`.
fn selected_by(call: &syn::ExprCall) -> Option<u32> {
    if let Expr::Path(path) = &*call.func
        && path
            .path
            .segments
            .iter()
            .any(|part| part.ident == "mutants")
        && let Some(Expr::Lit(syn::ExprLit {
            lit: syn::Lit::Int(id),
            ..
        })) = call.args.first()
    {
        return id.base10_parse().ok();
    }
    None
}

impl<'ast> Visit<'ast> for Places {
    fn visit_item_fn(&mut self, item: &'ast ItemFn) {
        self.functions.push(item.span());
        syn::visit::visit_item_fn(self, item);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast ImplItemFn) {
        self.functions.push(item.span());
        syn::visit::visit_impl_item_fn(self, item);
    }

    fn visit_expr_call(&mut self, call: &'ast syn::ExprCall) {
        if let Some(id) = selected_by(call) {
            self.calls.push((call.span().start(), id));
        }
        syn::visit::visit_expr_call(self, call);
    }

    fn visit_expr_if(&mut self, branch: &'ast syn::ExprIf) {
        if let Expr::Call(call) = &*branch.cond
            && let Some(id) = selected_by(call)
        {
            self.branches.push((branch.span(), id));
        }
        syn::visit::visit_expr_if(self, branch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An error message with a comparison made the combined source invalid, so no mutant could be tested.
    #[test]
    fn operators_in_attributes_stay_whole() {
        let source = r#"#[derive(Debug)] #[error("{}", *found == 32)] struct Wrong;"#;
        let (woven, _) = weave(source, &[], &BTreeSet::new());
        assert!(woven.contains("#[derive(Debug)]"), "{woven}");
        assert!(woven.contains("found == 32"), "{woven}");
    }
}
