//! Checks the tree of an expression, and finds the fields that it reads.

use cel::IdedExpr;
use cel::common::ast::{EntryExpr, Expr, LiteralValue, operators};

use crate::{DEPTH_MAX, ENV, ExpressionError, NODES_MAX, check_limit};

/// The names that `type(x)` is compared with.
const TYPES: [&str; 9] =
    ["bool", "bytes", "double", "int", "list", "map", "null_type", "string", "uint"];

#[derive(Debug, Default)]
pub(crate) struct Outline {
    pub(crate) reads: Vec<Read>,
    node_count: usize,
    loop_count: usize,
}

/// One mention of a variable.
#[derive(Debug)]
pub(crate) struct Read {
    /// The variable, and then the constant names of fields.
    pub(crate) path: Vec<String>,
    pub(crate) is_in_loop: bool,
}

impl Outline {
    pub(crate) fn of(tree: &IdedExpr) -> Result<Self, ExpressionError> {
        let mut outline = Self::default();
        outline.visit(tree, 1, &[], Vec::new())?;
        Ok(outline)
    }

    /// `locals` are the variables of the enclosing loop. `path` has the fields that are selected from
    /// the value of `node`.
    fn visit(
        &mut self,
        node: &IdedExpr,
        depth: usize,
        locals: &[&str],
        mut path: Vec<String>,
    ) -> Result<(), ExpressionError> {
        self.node_count += 1;
        check_limit(self.node_count, NODES_MAX, "terms and operators")?;
        check_limit(depth, DEPTH_MAX.into(), "levels of nesting")?;

        let invalid = |reason: &str| Err(ExpressionError::Invalid(reason.to_owned()));
        let mut children = Vec::new();
        match &node.expr {
            Expr::Literal(_) => {}
            Expr::Ident(name) if locals.iter().chain(&TYPES).any(|known| known == name) => {}
            Expr::Ident(name) => {
                path.insert(0, name.clone());
                self.reads.push(Read { path, is_in_loop: !locals.is_empty() });
            }
            Expr::Select(select) => {
                path.insert(0, select.field.clone());
                self.visit(&select.operand, depth + 1, locals, path)?;
            }
            Expr::Call(call) => {
                let name = call.func_name.as_str();
                if let (operators::INDEX, [operand, key]) = (name, &call.args[..])
                    && let Expr::Literal(LiteralValue::String(field)) = &key.expr
                {
                    path.insert(0, field.inner().to_owned());
                    return self.visit(operand, depth + 1, locals, path);
                }

                if name.starts_with(char::is_alphabetic) && ENV.function(name).is_none() {
                    return invalid(&format!(
                        "the function {name} is not available: use has, size, contains, startsWith, \
                         endsWith, all, exists, filter or a conversion"
                    ));
                }
                if let Some(target) = call.target.as_deref() {
                    children.push(target);
                }
                children.extend(&call.args);
            }
            Expr::List(list) => children.extend(&list.elements),
            Expr::Map(map) => {
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        children.extend([&entry.key, &entry.value]);
                    }
                }
            }
            Expr::Comprehension(comprehension) => {
                let loops_before = self.loop_count;
                self.visit(&comprehension.iter_range, depth + 1, locals, Vec::new())?;
                // Only the range and the step of a loop contain the user's expressions. CEL's
                // macros generate the other parts, which are small and read no data.
                let loop_locals =
                    [comprehension.iter_var.as_str(), comprehension.accu_var.as_str()];
                self.visit(&comprehension.loop_step, depth + 1, &loop_locals, Vec::new())?;
                if self.loop_count > loops_before {
                    return invalid(
                        "loops cannot be nested or chained: use one all, exists or filter",
                    );
                }
                self.loop_count += 1;
            }
            Expr::Struct(_) | Expr::Unspecified => {
                return invalid("use a map instead of a message");
            }
        }

        for child in children {
            self.visit(child, depth + 1, locals, Vec::new())?;
        }
        Ok(())
    }
}
