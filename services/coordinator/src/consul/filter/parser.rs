//! A recursive-descent parser for filters.
//!
//! ```text
//! any        = all { "or" all }
//! all        = term { "and" term }
//! term       = "not" term | "(" any ")" | comparison
//! comparison = selector ("==" | "!=" | ["not"] "contains" | ["not"] "matches") value
//!            | selector "is" ["not"] "empty"
//!            | value ["not"] "in" selector
//! ```

use super::comparison::{Comparison, Operator};
use super::lexer::Token;
use super::{Expression, Shape};

const MAX_DEPTH: usize = 32;
/// Each regular expression takes memory for as long as a blocking query waits.
const MAX_PATTERNS: usize = 8;

pub(super) fn parse(tokens: &[Token<'_>], shape: Shape) -> Result<Expression, String> {
    let mut parser = Parser { tokens, shape, patterns: 0 };
    let expression = parser.any(0)?;
    if parser.tokens.is_empty() { Ok(expression) } else { Err(parser.expected("`and` or `or`")) }
}

struct Parser<'a> {
    /// The tokens that are left.
    tokens: &'a [Token<'a>],
    shape: Shape,
    patterns: usize,
}

impl Parser<'_> {
    fn any(&mut self, depth: usize) -> Result<Expression, String> {
        let mut operands = vec![self.all(depth)?];
        while self.take("or") {
            operands.push(self.all(depth)?);
        }
        Ok(Expression::Any(operands))
    }

    fn all(&mut self, depth: usize) -> Result<Expression, String> {
        let mut operands = vec![self.term(depth)?];
        while self.take("and") {
            operands.push(self.term(depth)?);
        }
        Ok(Expression::All(operands))
    }

    fn term(&mut self, depth: usize) -> Result<Expression, String> {
        if depth > MAX_DEPTH {
            return Err(format!("the expression is nested deeper than {MAX_DEPTH} levels"));
        }
        if self.take("not") {
            return Ok(Expression::Not(Box::new(self.term(depth + 1)?)));
        }
        if self.take("(") {
            let inner = self.any(depth + 1)?;
            self.expect(")")?;
            return Ok(inner);
        }
        let (selector, operator, is_negated) = match self.tokens {
            [_, Token::Word("in"), ..] | [_, Token::Word("not"), Token::Word("in"), ..] => {
                let value = self.value()?;
                let is_negated = self.take("not");
                self.expect("in")?;
                (self.selector()?, Operator::Contains(value), is_negated)
            }
            _ => {
                let selector = self.selector()?;
                let (operator, is_negated) = self.operator()?;
                (selector, operator, is_negated)
            }
        };
        Comparison::new(self.shape, selector, operator, is_negated).map(Expression::Comparison)
    }

    /// Returns the operator that follows a selector, and true if it is negated.
    fn operator(&mut self) -> Result<(Operator, bool), String> {
        for (symbol, is_negated) in [("==", false), ("!=", true)] {
            if self.take(symbol) {
                return Ok((Operator::Equals(self.value()?), is_negated));
            }
        }
        if self.take("is") {
            let is_negated = self.take("not");
            self.expect("empty")?;
            return Ok((Operator::IsEmpty, is_negated));
        }
        let is_negated = self.take("not");
        if self.take("contains") {
            return Ok((Operator::Contains(self.value()?), is_negated));
        }
        if !self.take("matches") {
            return Err(self.expected("`==`, `!=`, `in`, `contains`, `matches` or `is empty`"));
        }
        self.patterns += 1;
        if self.patterns > MAX_PATTERNS {
            return Err(format!("the expression has more than {MAX_PATTERNS} regular expressions"));
        }
        Ok((Operator::Matches(self.value()?), is_negated))
    }

    /// Parses `A.B`, `A["b"].C`, or the JSON pointer `"/A/b"`.
    fn selector(&mut self) -> Result<Vec<String>, String> {
        let mut path: Vec<String> = match self.tokens.first() {
            Some(Token::Word(word)) => word.split('.').map(str::to_owned).collect(),
            Some(Token::Quoted(pointer)) if pointer.starts_with('/') => pointer[1..]
                .split('/')
                .map(|segment| segment.replace("~1", "/").replace("~0", "~"))
                .collect(),
            _ => return Err(self.expected("a selector")),
        };
        self.tokens = &self.tokens[1..];
        loop {
            self.tokens = match self.tokens {
                [Token::Symbol("["), Token::Quoted(key), Token::Symbol("]"), rest @ ..] => {
                    path.push(key.clone());
                    rest
                }
                [Token::Word(word), rest @ ..] if word.starts_with('.') => {
                    path.extend(word[1..].split('.').map(str::to_owned));
                    rest
                }
                _ => return Ok(path),
            };
        }
    }

    fn value(&mut self) -> Result<String, String> {
        let value = match self.tokens.first() {
            Some(Token::Word(word)) => (*word).to_owned(),
            Some(Token::Quoted(text)) => text.clone(),
            _ => return Err(self.expected("a value")),
        };
        self.tokens = &self.tokens[1..];
        Ok(value)
    }

    /// Consumes the next token if it is this keyword or symbol.
    fn take(&mut self, text: &str) -> bool {
        let is_next =
            matches!(self.tokens, [Token::Word(next) | Token::Symbol(next), ..] if *next == text);
        if is_next {
            self.tokens = &self.tokens[1..];
        }
        is_next
    }

    fn expect(&mut self, text: &str) -> Result<(), String> {
        if self.take(text) { Ok(()) } else { Err(self.expected(&format!("`{text}`"))) }
    }

    fn expected(&self, what: &str) -> String {
        match self.tokens.first() {
            Some(token) => format!("expected {what}, but found {token}"),
            None => format!("expected {what} at the end"),
        }
    }
}
