//! Checks the tree of a condition, and finds the fields that it reads.

use cel::IdedExpr;
use cel::common::ast::{EntryExpr, Expr, LiteralValue, operators};

use crate::{ConditionError, DEPTH_MAX, ENV, NODES_MAX, within};

/// The names that `type(x)` is compared with.
const TYPES: [&str; 9] =
    ["bool", "bytes", "double", "int", "list", "map", "null_type", "string", "uint"];

#[derive(Debug, Default)]
pub(crate) struct Outline {
    pub(crate) reads: Vec<Read>,
    nodes: usize,
    loops: usize,
}

/// One mention of a variable.
#[derive(Debug)]
pub(crate) struct Read {
    /// The variable, and then the constant names of fields.
    pub(crate) path: Vec<String>,
    pub(crate) is_in_loop: bool,
}

impl Outline {
    pub(crate) fn of(tree: &IdedExpr) -> Result<Self, ConditionError> {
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
    ) -> Result<(), ConditionError> {
        self.nodes += 1;
        within(self.nodes, NODES_MAX, "terms and operators")?;
        within(depth, DEPTH_MAX.into(), "levels of nesting")?;

        let invalid = |reason: &str| Err(ConditionError::Invalid(reason.to_owned()));
        let mut children = Vec::new();
        match &node.expr {
            Expr::Literal(_) => {}
            Expr::Ident(name) if locals.iter().chain(&TYPES).any(|it| it == name) => {}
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
                children.extend(call.target.as_deref().into_iter().chain(&call.args));
            }
            Expr::List(list) => children.extend(&list.elements),
            Expr::Map(map) => {
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        children.extend([&entry.key, &entry.value]);
                    }
                }
            }
            Expr::Comprehension(it) => {
                let loops_before = self.loops;
                self.visit(&it.iter_range, depth + 1, locals, Vec::new())?;
                // The macros generate the other parts, which are small and read no data.
                self.visit(&it.loop_step, depth + 1, &[&it.iter_var, &it.accu_var], Vec::new())?;
                if self.loops > loops_before {
                    return invalid(
                        "loops cannot be nested or chained: use one all, exists or filter",
                    );
                }
                self.loops += 1;
            }
            Expr::Struct(_) | Expr::Unspecified => {
                return invalid("use a map instead of a message");
            }
        }

        children.into_iter().try_for_each(|it| self.visit(it, depth + 1, locals, Vec::new()))
    }
}
