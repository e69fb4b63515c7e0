//! Evaluates Go templates within a budget.
//!
//! The `gotmpl` crate implements the language but does not limit how much work a template can cause, and one line is
//! enough to double a string sixty times. We therefore instrument the syntax tree with calls to two functions: one
//! charges for the steps of a block before it runs, and the other for the size of each value that passes through a
//! function. The budget does not depend on time, so the result is the same on every machine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use gotmpl::parse::{
    ActionNode, BranchNode, CommandNode, DefineNode, Expr, ListNode, Node, Number, Parser,
    PipeNode, Pos, SmolStr,
};
use gotmpl::{MissingKey, Result, Template, TemplateError, Value};

/// Evaluates templates with one context and one budget for all of them.
pub(super) struct Evaluator {
    context: Value,
    budget: Budget,
    /// An empty template with our functions and options, which is cloned for each evaluation.
    base: Template,
}

/// The remaining work, in bytes. A step of the evaluation counts as [`STEP_COST`] bytes.
#[derive(Clone)]
struct Budget(Arc<AtomicUsize>);

impl Evaluator {
    /// An evaluator with Go's functions and Docker's `join`.
    pub(super) fn new(context: Value, budget: usize) -> Self {
        let budget = Budget(Arc::new(AtomicUsize::new(budget)));
        let with_budget = |function: fn(&Budget, &[Value]) -> Result<Value>| {
            let budget = budget.clone();
            move |args: &[Value]| function(&budget, args)
        };

        let base = Template::new(NAME)
            .missing_key(MissingKey::Error)
            .func(PAY_FOR_BLOCK, with_budget(pay_for_block))
            .func(PAY_FOR_VALUE, with_budget(pay_for_value))
            .func("printf", with_budget(printf))
            .func("join", with_budget(join))
            .func("index", index);
        Self {
            context,
            budget,
            base,
        }
    }

    /// Adds a function that takes one string.
    pub(super) fn with_lookup(
        mut self,
        name: &'static str,
        lookup: impl Fn(&str) -> Result<Value> + Send + Sync + 'static,
    ) -> Self {
        self.base = self.base.func(name, move |args| match args {
            [Value::String(key)] => lookup(key),
            _ => Err(error(format!("{name} takes one string"))),
        });
        self
    }

    /// Adds or replaces a function that reads its strings, and charges for them.
    pub(super) fn with_function(
        mut self,
        name: &'static str,
        function: impl Fn(&[Value]) -> Result<Value> + Send + Sync + 'static,
    ) -> Self {
        let budget = self.budget.clone();
        self.base = self.base.func(name, move |args| {
            budget.pay(args.iter().filter_map(Value::as_str).map(str::len).sum())?;
            function(args)
        });
        self
    }

    /// The function `printf`, for a replacement that builds on it.
    pub(super) fn printf(&self) -> impl Fn(&[Value]) -> Result<Value> + Send + Sync + use<> {
        let budget = self.budget.clone();
        move |args| printf(&budget, args)
    }

    pub(super) fn evaluate(&self, text: &str) -> Result<String> {
        self.budget.pay(text.len())?;
        let (mut main, definitions) = parse(&with_separate_trims(text))?;

        let mut template = self.base.clone();
        for DefineNode { name, mut body, .. } in definitions {
            meter_block(&mut body, 0);
            template = template.add_parse_tree(&name, body);
        }
        meter_block(&mut main, 0);

        let template = template.add_parse_tree(NAME, main);
        let mut output = template.execute_template_to_string(NAME, &self.context)?;

        // Remove the dot that `parse` appended as part of `END_MARKER`.
        output.pop();
        Ok(output)
    }
}

impl Budget {
    fn pay(&self, cost: usize) -> Result<()> {
        let Some(left) = self.0.load(Ordering::Relaxed).checked_sub(cost) else {
            return Err(error(
                "the template needs too many steps or too much memory",
            ));
        };
        self.0.store(left, Ordering::Relaxed);
        Ok(())
    }
}

/// Works around the library also trimming whitespace after `{{- /* a comment */}}`, which would join two lines of a
/// file. The trim marker is moved to an empty action, unless the comment starts a string literal.
fn with_separate_trims(text: &str) -> String {
    const COMMENT: &str = "{{- /*";

    let mut parts = text.split(COMMENT);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_literal = result.ends_with(['"', '`']);
        result += if is_literal {
            COMMENT
        } else {
            r#"{{- ""}}{{/*"#
        };
        result += part;
    }
    result
}

/// Parses a template, and makes two checks that the library's parser lacks.
fn parse(text: &str) -> Result<(ListNode, Vec<DefineNode>)> {
    // The parser limits nesting, but recurses without a limit for each `else if`, which could overflow the stack.
    if text
        .split("{{")
        .filter(|action| is_chained_else(action))
        .count()
        > MAX_CHAINED_ELSES
    {
        return Err(error(format!(
            "the template has more than {MAX_CHAINED_ELSES} times `else if` or `else with`"
        )));
    }

    // Parse the text once as it is, so that syntax errors don't mention the marker that we append below.
    Parser::new(text, "{{", "}}")?.parse()?;

    // The parser accepts a missing `{{end}}`, and silently drops everything after a surplus one. In
    // both cases an action that we append does not become the last node of the outermost block.
    let marked = format!("{text}{END_MARKER}");
    let (mut main, definitions) = Parser::new(&marked, "{{", "}}")?.parse()?;
    match main.nodes.pop() {
        Some(Node::Action(last)) if last.pos.offset > text.len() => Ok((main, definitions)),
        _ => Err(error(
            "an {{end}} or {{else}} has no matching action, or an {{end}} is missing",
        )),
    }
}

fn is_chained_else(action: &str) -> bool {
    let action = action.trim_start_matches('-').trim_start();
    let rest = action.strip_prefix("else").map_or("", str::trim_start);
    rest.starts_with("if") || rest.starts_with("with")
}

/// Instruments a block so that each run is charged for its steps and its literal text.
fn meter_block(block: &mut ListNode, extra_cost: usize) {
    let mut cost = STEP_COST + extra_cost;
    for node in &mut block.nodes {
        cost += STEP_COST;
        cost += match node {
            Node::Text(text) => text.text.len(),
            Node::Action(action) => {
                print_platform_as_struct(&mut action.pipe);
                meter_pipeline(&mut action.pipe)
            }
            Node::If(branch) | Node::Range(branch) | Node::With(branch) => meter_branch(branch),
            Node::Template(call) => call.name.len() + call.pipe.as_mut().map_or(0, meter_pipeline),
            Node::List(inner) => {
                meter_block(inner, 0);
                0
            }
            Node::Define(_) | Node::Break(_) | Node::Continue(_) => 0,
        };
    }

    // Charge at the start of the block, before any of its work is done.
    let pos = block.pos;
    let cost = Number::Int(i64::try_from(cost).unwrap_or(i64::MAX));
    let pipe = call(pos, PAY_FOR_BLOCK, Expr::Number(pos, cost));
    block
        .nodes
        .insert(0, Node::Action(ActionNode { pos, pipe }));
}

/// Instruments the blocks of a branch, which are charged only if they run. Returns the cost of the condition.
fn meter_branch(branch: &mut BranchNode) -> usize {
    // `range` looks up its variables in each iteration.
    meter_block(&mut branch.body, names_len(&branch.pipe.decl));
    if let Some(block) = &mut branch.else_body {
        meter_block(block, 0);
    }

    meter_pipeline(&mut branch.pipe)
}

/// Instruments a pipeline to charge for the arguments and the result of each command. Returns the fixed cost of its
/// steps.
fn meter_pipeline(pipe: &mut PipeNode) -> usize {
    let mut cost = names_len(&pipe.decl);

    for mut command in std::mem::take(&mut pipe.commands) {
        let pos = command.pos;
        cost += command.args.iter_mut().map(meter_expression).sum::<usize>();

        // `index` and `len` do not read their whole argument, which may be a large map of labels, so they are not
        // charged for its size.
        let is_cheap = matches!(
            command.args.first(),
            Some(Expr::Identifier(_, name)) if name == "index" || name == "len"
        );
        if !is_cheap {
            for argument in command.args.iter_mut().skip(1) {
                let value = std::mem::replace(argument, Expr::Nil(pos));
                *argument = Expr::Pipe(pos, call(pos, PAY_FOR_VALUE, value));
            }
        }

        let args = vec![Expr::Identifier(pos, PAY_FOR_VALUE.into())];
        pipe.commands.extend([command, CommandNode { pos, args }]);
    }
    cost
}

fn meter_expression(expression: &mut Expr) -> usize {
    let cost = match expression {
        Expr::Field(_, path) => names_len(path),
        Expr::Variable(_, name, path) => name.len() + names_len(path),
        Expr::Pipe(_, pipe) => meter_pipeline(pipe),
        Expr::Chain(_, inner, path) => meter_expression(inner) + names_len(path),
        Expr::String(_, text) => text.len(),
        Expr::Dot(_) | Expr::Identifier(..) | Expr::Number(..) | Expr::Bool(..) | Expr::Nil(_) => 0,
    };
    STEP_COST + cost
}

fn names_len(names: &[SmolStr]) -> usize {
    names.iter().map(|name| name.len() + 1).sum()
}

/// The library has maps instead of structs, but Go prints `{{.Node.Platform}}` as `{x86_64 linux}`.
fn print_platform_as_struct(pipe: &mut PipeNode) {
    if pipe.decl.is_empty()
        && let [command] = pipe.commands.as_mut_slice()
        && let [Expr::Field(pos, path)] = command.args.as_slice()
        && *path == ["Node", "Platform"]
    {
        let pos = *pos;
        let field = |name| Expr::Field(pos, ["Node", "Platform", name].map(Into::into).into());
        command.args = vec![
            Expr::Identifier(pos, "printf".into()),
            Expr::String(pos, "{%s %s}".into()),
            field("Architecture"),
            field("OS"),
        ];
    }
}

fn call(pos: Pos, function: &str, argument: Expr) -> PipeNode {
    let args = vec![Expr::Identifier(pos, function.into()), argument];
    PipeNode {
        pos,
        decl: Vec::new(),
        commands: vec![CommandNode { pos, args }],
        is_assign: false,
    }
}

fn pay_for_block(budget: &Budget, args: &[Value]) -> Result<Value> {
    let cost = args.first().and_then(Value::as_int);
    budget.pay(
        cost.and_then(|cost| cost.try_into().ok())
            .unwrap_or(usize::MAX),
    )?;
    Ok("".into())
}

fn pay_for_value(budget: &Budget, args: &[Value]) -> Result<Value> {
    let value = args.first().cloned().unwrap_or(Value::Nil);
    budget.pay(size(&value))?;
    Ok(value)
}

/// Roughly the length of a value when it is printed. Templates cannot create lists or maps.
fn size(value: &Value) -> usize {
    if let Value::Map(entries) = value {
        let sizes = entries
            .iter()
            .map(|(key, value)| 2 + key.len() + size(value));
        return sizes.sum();
    }
    value.as_str().map_or(SCALAR_SIZE, str::len)
}

/// Wraps the library's `printf` and charges for it in advance, because each verb can repeat or pad an argument.
fn printf(budget: &Budget, args: &[Value]) -> Result<Value> {
    let Some((Value::String(format), operands)) = args.split_first() else {
        return Err(error("the first argument of printf must be a string"));
    };

    // Assume the worst case for every verb: the largest operand, padded to the largest width. With `*`, the width comes
    // from an argument and could be anything.
    let numbers = format.split(|c: char| !c.is_ascii_digit());
    let width = if format.contains('*') {
        u16::MAX
    } else {
        let numbers = numbers.filter(|digits| !digits.is_empty());
        let widths = numbers.map(|digits| digits.parse().unwrap_or(u16::MAX));
        widths.max().unwrap_or(0)
    };
    let largest = operands.iter().map(size).max().unwrap_or(0);

    // For each `%[`, the library searches the rest of the format for the closing bracket.
    let search = if format.contains('[') {
        format.len()
    } else {
        0
    };

    let verbs = format.matches('%').count();
    budget.pay(verbs.saturating_mul(largest + usize::from(width) + search))?;

    let mut args = args.to_vec();
    if let Some(operands) = args.get_mut(1..) {
        pad_strings_with_zeros(format, operands);
    }

    call_builtin("printf", &args)
}

/// The library does not export its functions, so a second template has to call them. The result is a string.
pub(super) fn call_builtin(function: &str, args: &[Value]) -> Result<Value> {
    let names: Vec<String> = (0..args.len()).map(|n| format!("A{n}")).collect();
    let text = format!("{{{{{function} .{}}}}}", names.join(" ."));
    let context: BTreeMap<String, Value> = names.into_iter().zip(args.to_vec()).collect();
    gotmpl::execute(&text, &context.into()).map(Value::from)
}

/// Go pads strings with zeros for `%02s`, which is the usual way to format `.Task.Slot`. The library
/// does that only for numbers. Formats that select operands with `[N]` or `*` are left to it.
fn pad_strings_with_zeros(format: &str, operands: &mut [Value]) {
    let mut operands = operands.iter_mut();
    let mut rest = format;

    while let Some((_, directive)) = rest.split_once('%') {
        let after_options = directive.trim_start_matches(|c| "+-# .0123456789".contains(c));
        let options = directive.strip_suffix(after_options).unwrap_or_default();
        let mut chars = after_options.chars();
        let verb = chars.next();
        rest = chars.as_str();

        let operand = match verb {
            Some('%') => continue,
            Some('[' | '*') | None => return,
            Some(_) => operands.next(),
        };
        if matches!(verb, Some('s' | 'v'))
            && options.starts_with('0')
            && let Ok(width) = options.parse::<u16>()
            && let Some(Value::String(text)) = operand
        {
            *text = format!("{text:0>0$}", usize::from(width)).into();
        }
    }
}

/// Docker's `join SEPARATOR STRING…`.
fn join(budget: &Budget, args: &[Value]) -> Result<Value> {
    let texts: Option<Vec<&str>> = args.iter().map(Value::as_str).collect();
    let Some((separator, parts)) = texts.as_deref().and_then(<[_]>::split_first) else {
        return Err(error("join takes a separator and strings"));
    };

    budget.pay(separator.len().saturating_mul(parts.len()))?;
    Ok(parts.join(separator).into())
}

/// Unlike the library's `index`, Go's needs no key, and gives an empty string for a missing label.
pub(super) fn index(args: &[Value]) -> Result<Value> {
    let Some((first, keys)) = args.split_first() else {
        return Err(error("index needs an argument"));
    };

    let mut value = first.clone();
    for key in keys {
        value = value.index(key)?;
        if matches!(value, Value::Nil) {
            value = "".into();
        }
    }
    Ok(value)
}

pub(super) fn error(message: impl Into<String>) -> TemplateError {
    TemplateError::Exec(message.into())
}

/// The name of the outermost template, as in Docker.
const NAME: &str = "expansion";
// These names are not valid identifiers, so templates cannot call the functions themselves.
const PAY_FOR_BLOCK: &str = "pay for block";
const PAY_FOR_VALUE: &str = "pay for value";
/// Appended to a template to detect unbalanced blocks. The dot keeps a `{` at the end of the text from merging with the
/// action's braces.
const END_MARKER: &str = ".{{0}}";
const STEP_COST: usize = 64;
/// The length of the largest 64-bit integer.
const SCALAR_SIZE: usize = 20;
const MAX_CHAINED_ELSES: usize = 100;
