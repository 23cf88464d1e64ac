//! Regular expressions and replacement texts with the syntax and behavior of Python's `re` module.

use std::{cell::RefCell, collections::HashMap, iter, ops::Range, rc::Rc};

use fancy_regex::{Captures, Regex, RegexBuilder, RegexInput};
use minijinja::Error;

use super::arguments::failed;

/// Stops a search that takes exponential time, but allows a linear one through the largest value.
const BACKTRACKS_MAX: usize = 20_000_000;
const CACHED_PATTERNS_MAX: usize = 256;

thread_local! {
    /// A loop over keys compiles its pattern once. Each rendering has a separate thread.
    static CACHE: RefCell<HashMap<(String, Flags), Rc<Compiled>>> = RefCell::default();
}

/// The options of a pattern.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Flags {
    pub is_case_insensitive: bool,
    pub is_multiline: bool,
}

struct Compiled {
    regex: Regex,
    /// The same expression without its empty matches; `None` if it has no others.
    nonempty: Option<Regex>,
}

/// A pattern, and the text in which it is searched.
pub struct Search<'t> {
    compiled: Rc<Compiled>,
    text: &'t str,
}

/// A part of a replacement text.
pub enum Part {
    Character(char),
    Group(usize),
}

impl<'t> Search<'t> {
    pub fn new(pattern: &str, flags: Flags, text: &'t str) -> Result<Search<'t>, Error> {
        reject_jinja_escapes(pattern)?;
        let key = (translate(pattern, text.ends_with('\n')), flags);
        if let Some(compiled) = CACHE.with_borrow(|cache| cache.get(&key).cloned()) {
            return Ok(Search { compiled, text });
        }
        let mut builder = RegexBuilder::new(&key.0);
        builder.case_insensitive(flags.is_case_insensitive).multi_line(flags.is_multiline);
        builder.backtrack_limit(BACKTRACKS_MAX);
        let regex = builder
            .build()
            .map_err(|error| failed(format!("invalid regular expression {pattern:?}: {error}")))?;
        let nonempty = builder.find_not_empty(true).build().ok();
        let compiled = Rc::new(Compiled { regex, nonempty });
        CACHE.with_borrow_mut(|cache| {
            if cache.len() == CACHED_PATTERNS_MAX {
                cache.clear();
            }
            cache.insert(key, Rc::clone(&compiled));
        });
        Ok(Search { compiled, text })
    }

    /// Returns the number of capture groups, not counting the whole match.
    pub fn groups(&self) -> usize {
        self.compiled.regex.captures_len() - 1
    }

    /// Returns the index of the group that has this number or name.
    pub fn group(&self, name: &str) -> Result<usize, Error> {
        let numbered = name.parse().ok().filter(|&index| index <= self.groups());
        let named = || self.compiled.regex.capture_names().position(|other| other == Some(name));
        let index = numbered.or_else(named);
        index.ok_or_else(|| failed(format!("the regular expression has no group {name}")))
    }

    /// Iterates over the matches. Unlike the crate's iterator, this finds an empty match directly
    /// after another match, and the reverse.
    pub fn matches(&self) -> impl Iterator<Item = Result<Captures<'t, str>, Error>> {
        let mut previous = None;
        iter::from_fn(move || {
            let found = match previous.clone() {
                None => self.compiled.regex.captures(self.text),
                Some(previous) => self.match_after(previous),
            };
            let found = found.map_err(|error| failed(format!("regular expression: {error}")));
            if let Ok(Some(captures)) = &found {
                previous = captures.get(0).map(|whole| whole.range());
            }
            found.transpose()
        })
    }

    fn match_after(
        &self,
        previous: Range<usize>,
    ) -> fancy_regex::Result<Option<Captures<'t, str>>> {
        let Compiled { regex, nonempty } = &*self.compiled;
        if !previous.is_empty() {
            return regex.captures_from_pos(self.text, previous.end);
        }
        let Some(next) = self.text[previous.end..].chars().next() else { return Ok(None) };
        let here = RegexInput::new(self.text).from_pos(previous.end).anchored(true);
        if let Some(nonempty) = nonempty
            && let Some(captures) = nonempty.captures_input(here)?
        {
            return Ok(Some(captures));
        }
        regex.captures_from_pos(self.text, previous.end + next.len_utf8())
    }

    /// Parses a replacement text, which can contain `\1`, `\g<name>` and escapes such as `\n`.
    pub fn parse_replacement(&self, replacement: &str) -> Result<Vec<Part>, Error> {
        reject_jinja_escapes(replacement)?;
        let invalid = || failed(format!("invalid escape in the replacement {replacement:?}"));
        let mut parts = Vec::new();
        let mut rest = replacement;
        while let Some((text, escape)) = rest.split_once('\\') {
            parts.extend(text.chars().map(Part::Character));
            let digits = |radix| escape.chars().take(3).take_while(|c| c.is_digit(radix)).count();
            let (part, len) = match escape.chars().next().ok_or_else(invalid)? {
                first if first == '0' || digits(8) == 3 => {
                    let code = u8::from_str_radix(&escape[..digits(8)], 8);
                    (Part::Character(code.map_err(|_| invalid())?.into()), digits(8))
                }
                '1'..='9' => {
                    let number = &escape[..digits(10).min(2)];
                    (Part::Group(self.group(number)?), number.len())
                }
                'g' => {
                    let name = escape.strip_prefix("g<").and_then(|name| name.split_once('>'));
                    let (name, _) = name.ok_or_else(invalid)?;
                    (Part::Group(self.group(name)?), "g<>".len() + name.len())
                }
                'a' => (Part::Character('\x07'), 1),
                'b' => (Part::Character('\x08'), 1),
                'f' => (Part::Character('\x0c'), 1),
                'n' => (Part::Character('\n'), 1),
                'r' => (Part::Character('\r'), 1),
                't' => (Part::Character('\t'), 1),
                'v' => (Part::Character('\x0b'), 1),
                '\\' => (Part::Character('\\'), 1),
                letter if letter.is_ascii_alphabetic() => return Err(invalid()),
                _ => (Part::Character('\\'), 0),
            };
            parts.push(part);
            rest = &escape[len..];
        }
        parts.extend(rest.chars().map(Part::Character));
        Ok(parts)
    }
}

/// Fails if Jinja has turned `\1` or `\b` in a string literal into a control character.
pub fn reject_jinja_escapes(text: &str) -> Result<(), Error> {
    if text.contains(|c| ('\x01'..='\x08').contains(&c)) {
        return Err(failed(format!(
            r"{text:?} contains a control character; in a template, write \\1 for \1 and \\b for \b"
        )));
    }
    Ok(())
}

/// Rewrites the constructs that mean something else to the crate than to Python.
fn translate(pattern: &str, has_final_newline: bool) -> String {
    let mut translated = String::new();
    let mut chars = pattern.chars().peekable();
    let mut is_in_class = false;
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('Z') => translated.push_str(r"\z"),
                Some(bracket @ ('<' | '>')) => translated.push(bracket),
                escaped => translated.extend(iter::once(c).chain(escaped)),
            },
            // Python has neither nested classes nor operators on classes.
            '[' | '&' | '~' if is_in_class => translated.extend(['\\', c]),
            '[' => {
                is_in_class = true;
                translated.push(c);
                translated.extend(chars.next_if_eq(&'^'));
                translated.extend(chars.next_if_eq(&']').map(|_| r"\]"));
            }
            ']' => {
                is_in_class = false;
                translated.push(c);
            }
            // The lookahead needs the backtracking engine, so it is added only where it matters.
            '$' if has_final_newline && !is_in_class => translated.push_str(r"(?:$|(?=\n\z))"),
            _ => translated.push(c),
        }
    }
    translated
}
