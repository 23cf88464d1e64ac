//! Rejects conditions on strings such as `"false"`, which Jinja treats as true.
//!
//! The engine has no hook for truth tests. Each operand that it would test is therefore passed
//! through a filter, which is inserted into the source without changing its line numbers. Each
//! comparison likewise becomes a call of a function in [`comparisons`].

use std::{mem, ops::Range};

use minijinja::{
    Environment, Value,
    machinery::{self, Token},
    syntax::SyntaxConfig,
};

use super::{comparisons, filters::check_condition};

const FILTER: &str = "_condition";

/// Adds the filter that [`guard`] inserts.
pub fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter(FILTER, |value: Value| check_condition(&value).map(|()| value));
}

/// Returns the source with a check of each tested operand and comparison. An invalid source is returned
/// as it is, so that the engine's error quotes what the user has written.
pub fn guard(source: &str, syntax: &SyntaxConfig) -> String {
    if machinery::parse(source, "", syntax.clone()).is_err() {
        return source.to_owned();
    }
    let tokens = machinery::tokenize(source, false, syntax.clone()).filter_map(|token| {
        let (token, span) = token.ok()?;
        Some((token, span.start_offset as usize..span.end_offset as usize))
    });
    let mut insertions = Vec::new();
    for Operand { span, is_tested, operators } in operands(&tokens.collect::<Vec<_>>()) {
        if is_tested {
            insertions.push((span.start, " (".to_owned()));
            insertions.push((span.end, format!(")|{FILTER} ")));
        }
        // A chain such as `a < b < c` stays as it is.
        if let [operator] = &operators[..]
            && &source[operator.clone()] != "in"
        {
            insertions.push((span.start, format!(" {}(", comparisons::FUNCTION)));
            insertions.push((operator.start, ",'".to_owned()));
            insertions.push((operator.end, "',".to_owned()));
            insertions.push((span.end, ")".to_owned()));
        }
    }
    // At one offset, this order puts the call inside the parentheses of the filter.
    insertions.sort();
    let mut guarded = String::new();
    let mut copied = 0;
    for (offset, text) in insertions {
        guarded.extend([&source[copied..offset], &text]);
        copied = offset;
    }
    guarded + &source[copied..]
}

/// An expression between `and`, `or`, `not` and the like.
struct Operand {
    span: Range<usize>,
    /// Whether the engine tests its truth.
    is_tested: bool,
    /// Its comparison operators outside of brackets, including `in`.
    operators: Vec<Range<usize>>,
}

/// The state of the scan within one tag or pair of brackets.
#[derive(Default)]
struct Level {
    /// The part of the current operand of `and`, `or` or `not` that has been scanned.
    operand: Option<Range<usize>>,
    operators: Vec<Range<usize>>,
    /// Whether the operand is part of the expression after `if` or `elif`.
    is_condition: bool,
    is_negated: bool,
    /// Whether this is a `for` tag before its `in`.
    is_loop_target: bool,
}

impl Level {
    fn extend(&mut self, span: &Range<usize>) {
        self.operand.get_or_insert(span.clone()).end = span.end;
    }

    /// Ends the current operand, and returns it if there is one.
    fn end_operand(&mut self) -> Option<Operand> {
        let is_tested = mem::take(&mut self.is_negated) || self.is_condition;
        let operators = mem::take(&mut self.operators);
        self.operand.take().map(|span| Operand { span, is_tested, operators })
    }
}

/// Finds all operands. The tested ones are those of `if`, `elif` and `not`, and the left operands of
/// `and`. Outside of a condition, `or` selects a default, and `"0"` is as good a value as any.
fn operands(tokens: &[(Token<'_>, Range<usize>)]) -> Vec<Operand> {
    let mut found = Vec::new();
    let mut outer = Vec::new();
    let mut level = Level::default();
    for (index, (token, span)) in tokens.iter().enumerate() {
        let previous = index.checked_sub(1).map(|index| &tokens[index].0);
        let is_last = matches!(tokens.get(index + 1), Some((Token::BlockEnd, _)));
        match token {
            Token::TemplateData(_) => {}
            Token::Ident(_) if matches!(previous, Some(Token::Dot)) => level.extend(span),
            Token::Ident(keyword) if matches!(previous, Some(Token::BlockStart)) => {
                level.is_condition = matches!(*keyword, "if" | "elif");
                level.is_loop_target = *keyword == "for";
            }
            Token::Ident("in") if level.is_loop_target => level = Level::default(),
            Token::Ident("not") if level.operand.is_none() => level.is_negated = true,
            Token::Ident("and") => {
                let left = level.end_operand();
                found.extend(left.map(|operand| Operand { is_tested: true, ..operand }));
            }
            Token::Ident("or") => found.extend(level.end_operand()),
            Token::Ident("recursive") if is_last && level.operand.is_some() => {}
            Token::Ident("if" | "else") | Token::Comma | Token::Colon | Token::Assign => {
                found.extend(level.end_operand());
                level.is_condition = matches!(token, Token::Ident("if"));
            }
            Token::Eq
            | Token::Ne
            | Token::Lt
            | Token::Lte
            | Token::Gt
            | Token::Gte
            | Token::Ident("in") => {
                level.extend(span);
                level.operators.push(span.clone());
            }
            // Without a left operand, `*` and `**` unpack the arguments of a call.
            Token::Mul | Token::Pow if level.operand.is_none() => {}
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                level.extend(span);
                outer.push(mem::take(&mut level));
            }
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                found.extend(level.end_operand());
                level = outer.pop().unwrap_or_default();
                level.extend(span);
            }
            Token::VariableStart | Token::VariableEnd | Token::BlockStart | Token::BlockEnd => {
                found.extend(level.end_operand());
                level = Level::default();
            }
            _ => level.extend(span),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tested_operands_are_guarded() {
        for marked in [
            "{% if <a> %}é{% elif <b + c> or <d> -%}{% else %}{% endif %}",
            "{{ a or b }}{{ <a> and b }}{{ not <a> }}{{ not not <a> or b }}",
            "{{ a if <b is not none> else c }}{{ a not in b }}{{ a.if }}{{ a.not }}",
            "{% if not <(<a> and b)> and <f(c, d=e if <g>)[1:2]> %}{% endif %}",
            "{% for a, b in <c> and d if <a in b> recursive %}{% endfor %}",
            "{% set a = <b> and {'c': not <d>} %}{{ f(*<a> and b) }}",
            "if a {# if a #}{% raw %}{% if a %}{% endraw %}{{ 'if a' }}",
        ] {
            let source = marked.replace(['<', '>'], "");
            let expected = marked.replace('<', " (").replace('>', &format!(")|{FILTER} "));
            assert_eq!(guard(&source, &SyntaxConfig::default()), expected);
        }
    }
}
