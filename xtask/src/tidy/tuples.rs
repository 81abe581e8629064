//! Checks that no statement builds a tuple only to take it apart, as in `let (a, b) = (1, 2)`.

use syn::visit::{self, Visit};
use syn::{Expr, ExprAssign, Local, Pat};

use super::{Violation, source::Source, workspace::Workspace};

pub(super) fn check(workspace: &Workspace) -> Vec<Violation> {
    workspace.sources.iter().flat_map(check_file).collect()
}

fn check_file(source: &Source) -> Vec<Violation> {
    let mut lines = TupleLines(Vec::new());
    lines.visit_file(&source.file);
    let advice = "write one `let` or assignment for each value";
    lines.0.into_iter().map(|line| Violation::at(source, line, advice)).collect()
}

struct TupleLines(Vec<usize>);

impl Visit<'_> for TupleLines {
    fn visit_local(&mut self, local: &Local) {
        let pattern = if let Pat::Type(typed) = &local.pat { &typed.pat } else { &local.pat };
        // With `else`, the statement tests several values at once, like a `match`.
        if let (Pat::Tuple(_), Some(init)) = (pattern, &local.init)
            && init.diverge.is_none()
            && matches!(*init.expr, Expr::Tuple(_))
        {
            self.0.push(local.let_token.span.start().line);
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assign: &ExprAssign) {
        if let (Expr::Tuple(_), Expr::Tuple(_)) = (&*assign.left, &*assign.right) {
            self.0.push(assign.eq_token.span.start().line);
        }
        visit::visit_expr_assign(self, assign);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tuple_that_is_built_on_the_spot_is_reported() {
        let text = "fn f() {\n\
                    let (a, b) = (1, 2);\n\
                    let (c, d): (u8, u8) = (1, 2);\n\
                    (a, b) = (c, d);\n\
                    let (e, f) = pair();\n\
                    let (Some(g), Some(h)) = (e, f) else { return };\n\
                    }";
        let source = Source::parse("a.rs", text).expect("the sample is Rust");
        let places = check_file(&source).into_iter().map(|violation| violation.location);
        assert_eq!(Vec::from_iter(places), ["a.rs:2", "a.rs:3", "a.rs:4"]);
    }
}
