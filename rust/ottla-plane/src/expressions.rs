//! Runs the regular expressions of clients, which use Kafka's RE2/J syntax, on the `regex` crate.
//!
//! Both engines match in time linear in the text, for any expression. Their syntaxes differ in edge cases: `\d` matches
//! only ASCII digits in RE2/J but every Unicode digit in `regex`, and `[a&&b]` matches one of three characters in RE2/J
//! but nothing in `regex`. Each expression is therefore parsed and translated character by character. Only full matches
//! are needed, so group names and greediness do not matter.
//!
//! Source: RE2/J 1.8, `Parser`. The results of RE2/J are recorded in `tests/golden/expressions`.

use std::fmt::Write as _;
use std::iter::Peekable;
use std::str::Chars;

use regex::bytes::{RegexSet, RegexSetBuilder};

const REPEAT_MAX: u32 = 1000;
const COMPILED_BYTES_MAX: usize = 2 << 20;
/// The Unicode general categories that RE2/J supports.
const CATEGORIES: &str =
    " C Cc Cf Co Cs L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs ";
const POSIX_CLASSES: &str = " alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit ";

/// Why an expression cannot be used.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ExpressionError {
    /// A syntax error, which RE2/J also rejects.
    #[error("{what} at character {position}")]
    Unreadable {
        /// RE2/J's error text.
        what: &'static str,
        /// The zero-based position just after the error.
        position: usize,
    },
    /// The compiled expression exceeds the memory limit.
    #[error("the expression is too large")]
    TooLarge,
}

/// A set of expressions that are matched together, each against the whole text.
#[derive(Debug)]
pub struct Expressions(RegexSet);

impl Expressions {
    /// Parses and compiles the expressions.
    pub fn new<'a>(expressions: impl IntoIterator<Item = &'a str>) -> Result<Self, ExpressionError> {
        let written = expressions
            .into_iter()
            .map(|expression| Ok(format!(r"\A(?:{})\z", Translator::new(expression).run()?)))
            .collect::<Result<Vec<_>, ExpressionError>>()?;
        RegexSetBuilder::new(written)
            .size_limit(COMPILED_BYTES_MAX)
            .build()
            .map(Self)
            .map_err(|error| match error {
                regex::Error::CompiledTooBig(_) => ExpressionError::TooLarge,
                // An unknown script name, or groups that are nested too deeply.
                _ => ExpressionError::Unreadable {
                    what: "invalid character class range or too many groups",
                    position: 0,
                },
            })
    }

    /// Returns the indexes, as passed to `new`, of the expressions that match the whole text, in ascending order.
    pub fn matching(&self, text: &str) -> Vec<usize> {
        self.0.matches(text.as_bytes()).into_iter().collect()
    }
}

/// The preceding item, to which a repetition operator such as `*` would apply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Before {
    Nothing,
    Something,
    Repetition,
}

/// Translates one expression to the syntax of the `regex` crate.
struct Translator<'a> {
    rest: Peekable<Chars<'a>>,
    position: usize,
    written: String,
    before: Before,
    open_groups: usize,
    names: Vec<String>,
}

impl<'a> Translator<'a> {
    fn new(expression: &'a str) -> Self {
        Self {
            rest: expression.chars().peekable(),
            position: 0,
            written: String::with_capacity(expression.len() + 16),
            before: Before::Nothing,
            open_groups: 0,
            names: Vec::new(),
        }
    }

    fn run(mut self) -> Result<String, ExpressionError> {
        while let Some(c) = self.next() {
            let mut after = Before::Something;
            match c {
                '(' => after = self.group()?,
                '|' => {
                    self.written.push('|');
                    after = Before::Nothing;
                }
                ')' => {
                    self.open_groups = self.open_groups.checked_sub(1).ok_or(self.fault("unexpected )"))?;
                    self.written.push(')');
                }
                '^' | '$' | '.' => self.written.push(c),
                '[' => self.class()?,
                '*' | '+' | '?' => {
                    self.repeat(&c.to_string())?;
                    after = Before::Repetition;
                }
                '{' => match self.count()? {
                    Some(count) => {
                        self.repeat(&count)?;
                        after = Before::Repetition;
                    }
                    None => self.literal(c),
                },
                '\\' => {
                    if !self.escape()? {
                        continue;
                    }
                }
                _ => self.literal(c),
            }
            self.before = after;
        }
        if self.open_groups > 0 {
            return Err(self.fault("missing closing )"));
        }
        Ok(self.written)
    }

    fn next(&mut self) -> Option<char> {
        self.position += 1;
        self.rest.next()
    }

    fn next_if(&mut self, wanted: char) -> bool {
        let is_there = self.rest.next_if_eq(&wanted).is_some();
        self.position += usize::from(is_there);
        is_there
    }

    /// Consumes `text` if the remaining input starts with it, and returns whether it did.
    fn next_if_text(&mut self, text: &str) -> bool {
        let mut ahead = self.rest.clone();
        let is_there = text.chars().all(|c| ahead.next() == Some(c));
        if is_there {
            self.rest = ahead;
            self.position += text.chars().count();
        }
        is_there
    }

    fn fault(&self, what: &'static str) -> ExpressionError {
        ExpressionError::Unreadable {
            what,
            position: self.position,
        }
    }

    fn literal(&mut self, c: char) {
        if c.is_ascii() && !c.is_ascii_alphanumeric() {
            write!(self.written, r"\x{{{:X}}}", u32::from(c)).expect("text takes everything");
        } else {
            self.written.push(c);
        }
    }

    fn repeat(&mut self, how: &str) -> Result<(), ExpressionError> {
        self.next_if('?'); // lazy matching makes no difference to a full match
        match self.before {
            Before::Nothing => Err(self.fault("missing argument to repetition operator")),
            Before::Repetition => Err(self.fault("invalid nested repetition operator")),
            Before::Something => {
                self.written.push_str(how);
                Ok(())
            }
        }
    }

    /// Parses `2}`, `2,}` or `2,3}` after `{`. Returns `None` for anything else, which makes the brace a literal.
    fn count(&mut self) -> Result<Option<String>, ExpressionError> {
        let mut ahead = self.rest.clone();
        let inside: String = ahead.by_ref().take_while(|&c| c != '}').take(32).collect();
        let (low, high) = inside.split_once(',').unwrap_or((&inside, &inside));
        let is_number = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) && (text == "0" || !text.starts_with('0'))
        };
        if !is_number(low) || !(high.is_empty() || is_number(high)) || !self.closes_after(inside.len()) {
            return Ok(None);
        }
        self.position += inside.len() + 1;
        self.rest = ahead;
        let number = |text: &str| text.parse().unwrap_or(u32::MAX);
        let most = if high.is_empty() { number(low) } else { number(high) };
        if most > REPEAT_MAX || number(low) > most {
            return Err(self.fault("invalid repeat count"));
        }
        Ok(Some(format!("{{{inside}}}")))
    }

    fn closes_after(&self, characters: usize) -> bool {
        self.rest.clone().nth(characters) == Some('}')
    }

    /// Parses the start of a group, after `(`.
    fn group(&mut self) -> Result<Before, ExpressionError> {
        if !self.next_if('?') {
            self.written.push_str("(?:");
            self.open_groups += 1;
            return Ok(Before::Nothing);
        }
        if self.next_if_text("P<") || self.next_if('<') {
            let mut name = String::new();
            while let Some(c) = self.next().filter(|&c| c != '>') {
                name.push(c);
            }
            if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
                return Err(self.fault("invalid named capture"));
            }
            if self.names.contains(&name) {
                return Err(self.fault("duplicate capture group name"));
            }
            self.names.push(name);
            self.written.push_str("(?:");
            self.open_groups += 1;
            return Ok(Before::Nothing);
        }
        self.flags()
    }

    /// Parses the flags after `(?`, which apply to a new group or to the rest of the enclosing one.
    fn flags(&mut self) -> Result<Before, ExpressionError> {
        let (mut on, mut off) = (String::new(), String::new());
        let mut is_on = true;
        let mut is_flag_due = false;
        loop {
            match self.next() {
                Some(flag @ ('i' | 'm' | 's' | 'U')) => {
                    on.retain(|c| c != flag);
                    off.retain(|c| c != flag);
                    if flag != 'U' {
                        if is_on { &mut on } else { &mut off }.push(flag);
                    }
                    is_flag_due = false;
                }
                Some('-') if is_on => {
                    is_on = false;
                    is_flag_due = true;
                }
                Some(end @ (':' | ')')) if !is_flag_due => {
                    let minus = if off.is_empty() { "" } else { "-" };
                    if end == ':' {
                        self.open_groups += 1;
                        write!(self.written, "(?{on}{minus}{off}:").expect("text takes everything");
                    } else if !(on.is_empty() && off.is_empty()) {
                        write!(self.written, "(?{on}{minus}{off})").expect("text takes everything");
                    }
                    return Ok(Before::Nothing);
                }
                _ => return Err(self.fault("invalid or unsupported Perl syntax")),
            }
        }
    }

    /// Parses an escape after `\` outside a class. Returns `false` if it produced no output.
    fn escape(&mut self) -> Result<bool, ExpressionError> {
        match self.rest.peek() {
            Some(&c @ ('A' | 'z')) => {
                self.next();
                write!(self.written, "\\{c}").expect("text takes everything");
            }
            Some(&c @ ('b' | 'B')) => {
                self.next();
                write!(self.written, r"(?-u:\{c})").expect("text takes everything");
            }
            Some('Q') => {
                self.next();
                let mut is_anything = false;
                while !self.next_if_text(r"\E") {
                    let Some(c) = self.next() else { break };
                    self.literal(c);
                    is_anything = true;
                }
                return Ok(is_anything);
            }
            _ => {
                if !self.named_class()? {
                    let c = self.escaped()?;
                    self.literal(c);
                }
            }
        }
        Ok(true)
    }

    /// Parses a class such as `\d` or `\pL` after `\`, and writes it in a form that can be nested in another class.
    /// Returns `false` if the escape is not a class.
    fn named_class(&mut self) -> Result<bool, ExpressionError> {
        let perl = match self.rest.peek() {
            Some('d') => "[0-9]",
            Some('D') => "[^0-9]",
            Some('s') => r"[\t\n\f\r\x20]",
            Some('S') => r"[^\t\n\f\r\x20]",
            Some('w') => "[0-9A-Za-z_]",
            Some('W') => "[^0-9A-Za-z_]",
            Some('p' | 'P') => return self.unicode_class().map(|()| true),
            _ => return Ok(false),
        };
        self.next();
        self.written.push_str(perl);
        Ok(true)
    }

    fn unicode_class(&mut self) -> Result<(), ExpressionError> {
        const FAULT: &str = "invalid character class range";
        let mut is_negated = self.next() == Some('P');
        let mut name = String::new();
        match self.next() {
            Some('{') => {
                is_negated ^= self.next_if('^');
                loop {
                    match self.next() {
                        Some('}') => break,
                        Some(c) => name.push(c),
                        None => return Err(self.fault(FAULT)),
                    }
                }
            }
            Some(c) => name.push(c),
            None => return Err(self.fault(FAULT)),
        }
        let kind = match name.as_str() {
            "Any" => "",
            name if is_listed(name, CATEGORIES) => "gc=",
            // Script names must be capitalised, although the `regex` crate accepts any case.
            name if name.len() > 1
                && name.starts_with(|c: char| c.is_ascii_uppercase())
                && name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'_') =>
            {
                "sc="
            }
            _ => return Err(self.fault(FAULT)),
        };
        let letter = if is_negated { 'P' } else { 'p' };
        write!(self.written, r"\{letter}{{{kind}{name}}}").expect("text takes everything");
        Ok(())
    }

    /// Parses a single escaped character, after `\`.
    fn escaped(&mut self) -> Result<char, ExpressionError> {
        const FAULT: &str = "invalid escape sequence";
        let Some(c) = self.next() else {
            return Err(self.fault("trailing backslash at end of expression"));
        };
        let octal = |c: &char| ('0'..='7').contains(c);
        let code = match c {
            // A single digit would be a backreference.
            '1'..='7' if !self.rest.peek().is_some_and(octal) => None,
            '0'..='7' => {
                let mut code = c.to_digit(8);
                for _ in 0..2 {
                    let Some(digit) = self.rest.next_if(octal) else { break };
                    self.position += 1;
                    code = code.zip(digit.to_digit(8)).map(|(code, digit)| code * 8 + digit);
                }
                code
            }
            'x' if self.next_if('{') => {
                let mut code = None;
                loop {
                    match self.next() {
                        Some('}') => break code,
                        Some(c) => {
                            let digit = c.to_digit(16).ok_or(self.fault(FAULT))?;
                            code = Some(code.unwrap_or(0) * 16 + digit).filter(|&code| code <= u32::from(char::MAX));
                            if code.is_none() {
                                break None;
                            }
                        }
                        None => break None,
                    }
                }
            }
            'x' => {
                let mut digit = || self.next().and_then(|c| c.to_digit(16));
                digit().zip(digit()).map(|(high, low)| high * 16 + low)
            }
            'a' => Some(7),
            'f' => Some(12),
            'n' => Some(10),
            'r' => Some(13),
            't' => Some(9),
            'v' => Some(11),
            c if !c.is_ascii_alphanumeric() => Some(u32::from(c)),
            _ => None,
        };
        code.and_then(char::from_u32).ok_or(self.fault(FAULT))
    }

    /// Parses a character class, after `[`.
    fn class(&mut self) -> Result<(), ExpressionError> {
        const MISSING: &str = "missing closing ]";
        self.written.push('[');
        if self.next_if('^') {
            self.written.push('^');
        }
        let mut is_first = true;
        while is_first || !self.next_if(']') {
            is_first = false;
            if self.posix_class()? {
                continue;
            }
            let low = match self.next() {
                None => return Err(self.fault(MISSING)),
                Some('\\') if self.named_class()? => continue,
                Some('\\') => self.escaped()?,
                Some(c) => c,
            };
            self.literal(low);
            let mut ahead = self.rest.clone();
            if ahead.next() != Some('-') || ahead.next() == Some(']') {
                continue;
            }
            self.next();
            let high = match self.next() {
                None => return Err(self.fault(MISSING)),
                Some('\\') => self.escaped()?,
                Some(c) => c,
            };
            if high < low {
                return Err(self.fault("invalid character class range"));
            }
            self.written.push('-');
            self.literal(high);
        }
        self.written.push(']');
        Ok(())
    }

    /// Parses a POSIX class such as `[:alpha:]` inside a character class.
    fn posix_class(&mut self) -> Result<bool, ExpressionError> {
        let mut ahead = self.rest.clone();
        if (ahead.next(), ahead.next()) != (Some('['), Some(':')) {
            return Ok(false);
        }
        let after: String = ahead.collect();
        let Some((name, _)) = after.split_once(":]") else {
            return Ok(false);
        };
        if !is_listed(name.strip_prefix('^').unwrap_or(name), POSIX_CLASSES) {
            return Err(self.fault("invalid character class range"));
        }
        let text = format!("[:{name}:]");
        self.next_if_text(&text);
        self.written.push_str(&text);
        Ok(true)
    }
}

/// Returns whether `word` is in `list`, where every word has a space on both sides.
fn is_listed(word: &str, list: &str) -> bool {
    !word.is_empty() && !word.contains(' ') && list.contains(&format!(" {word} "))
}

#[cfg(test)]
mod tests {
    use super::{ExpressionError, Expressions};

    fn matches(expression: &str, text: &str) -> bool {
        !Expressions::new([expression])
            .expect(expression)
            .matching(text)
            .is_empty()
    }

    #[test]
    fn several_expressions_are_matched_at_once_against_the_whole_text() {
        let expressions = Expressions::new(["topic.*", "a|top", ".*-1"]).unwrap();
        assert_eq!(expressions.matching("topic-1"), [0, 2]);
        assert_eq!(expressions.matching("top"), [1]);
        assert!(expressions.matching("a-topic").is_empty());
    }

    #[test]
    fn syntax_that_differs_in_the_regex_crate_follows_kafka() {
        for (expression, yes, no) in [
            (r"\d+", "12", "١"),
            ("[a&&b]+", "a&b", "c"),
            ("[[a]+", "[a", "b"),
            ("a{,2}", "a{,2}", "aa"),
            (r"\Q.*\E+", ".**", "a"),
            (r"\141\x62", "ab", "b"),
            (r"[\w.-]+", "a_b-c.d", "é"),
            ("(?i)TOPIC", "topic", "topics"),
            (r"a\b.*", "a-b", "ab"),
        ] {
            assert!(matches(expression, yes), "{expression} and {yes}");
            assert!(!matches(expression, no), "{expression} and {no}");
        }
    }

    #[test]
    fn the_memory_of_an_expression_is_bounded() {
        assert_eq!(
            Expressions::new([r"((\pL{1000}){1000}){1000}"]).unwrap_err(),
            ExpressionError::TooLarge
        );
    }
}
