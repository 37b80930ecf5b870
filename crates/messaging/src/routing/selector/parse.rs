//! Parses the Erlang term of a selector by recursive descent.

use super::like::Pattern;
use super::{
    Arithmetic, Comparison, Expression, MAX_SELECTOR_BYTES, MAX_SELECTOR_DEPTH, SelectorError,
};

type Parsed<T> = Result<T, SelectorError>;

pub(super) fn parse(text: &str) -> Parsed<Expression> {
    if text.len() > MAX_SELECTOR_BYTES {
        return Err(SelectorError::TooLarge(text.len()));
    }
    let mut parser = Parser { len: text.len(), rest: text };
    let expression = parser.expression(0)?;
    parser.expect(".")?;
    if !parser.rest.trim_start().is_empty() {
        return Err(parser.error("the end"));
    }
    Ok(expression)
}

/// A position in the text. A copy serves to look ahead.
#[derive(Clone, Copy)]
struct Parser<'a> {
    /// The length of the whole text.
    len: usize,
    rest: &'a str,
}

impl<'a> Parser<'a> {
    /// Parses an operand of `depth` enclosing operators.
    fn expression(&mut self, depth: usize) -> Parsed<Expression> {
        if !self.accept("{") {
            return self.literal();
        }
        if depth >= MAX_SELECTOR_DEPTH {
            return Err(SelectorError::TooDeep);
        }
        let start = *self;
        let operator = self.atom();
        self.expect(",")?;
        let depth = depth + 1;
        let expression = match operator {
            "ident" => self.text().map(Expression::Header),
            "and" => self.chain(operator, depth).map(Expression::And),
            "or" => self.chain(operator, depth).map(Expression::Or),
            "not" => self.expression(depth).map(not),
            "is_null" => self.null_test(depth),
            "not_null" => self.null_test(depth).map(not),
            "between" => self.between(depth),
            "not_between" => self.between(depth).map(not),
            "in" => self.list_test(depth),
            "not_in" => self.list_test(depth).map(not),
            "like" => self.like(depth),
            "not_like" => self.like(depth).map(not),
            "=" => self.comparison(Comparison::Equal, depth),
            "<>" => self.comparison(Comparison::NotEqual, depth),
            "<" => self.comparison(Comparison::Less, depth),
            "<=" => self.comparison(Comparison::LessOrEqual, depth),
            ">" => self.comparison(Comparison::Greater, depth),
            ">=" => self.comparison(Comparison::GreaterOrEqual, depth),
            "+" => self.arithmetic(Arithmetic::Add, depth),
            "-" => self.arithmetic(Arithmetic::Subtract, depth),
            "*" => self.arithmetic(Arithmetic::Multiply, depth),
            "/" => self.arithmetic(Arithmetic::Divide, depth),
            _ => Err(start.error("an operator")),
        }?;
        self.expect("}")?;
        Ok(expression)
    }

    /// Parses the operands of `AND` or `OR`. The client nests a chain to the right, which this flattens.
    fn chain(&mut self, operator: &str, depth: usize) -> Parsed<Vec<Expression>> {
        let mut operands = vec![self.leading_operand(depth)?];
        while self.accept_tuple(operator) {
            operands.push(self.leading_operand(depth)?);
        }
        let nested = operands.len() - 1;
        operands.push(self.expression(depth)?);
        for _ in 0..nested {
            self.expect("}")?;
        }
        Ok(operands)
    }

    fn comparison(&mut self, comparison: Comparison, depth: usize) -> Parsed<Expression> {
        let left = self.leading_operand(depth)?;
        let right = self.expression(depth)?;
        Ok(Expression::Compare(comparison, Box::new([left, right])))
    }

    fn arithmetic(&mut self, operator: Arithmetic, depth: usize) -> Parsed<Expression> {
        let first = self.expression(depth)?;
        let operands = if self.accept(",") {
            [first, self.expression(depth)?]
        } else if matches!(operator, Arithmetic::Add | Arithmetic::Subtract) {
            [Expression::Integer(0), first]
        } else {
            return Err(self.error("a second operand"));
        };
        Ok(Expression::Calculate(operator, Box::new(operands)))
    }

    fn null_test(&mut self, depth: usize) -> Parsed<Expression> {
        Ok(Expression::IsNull(Box::new(self.expression(depth)?)))
    }

    /// The bounds follow the value directly, or in a tuple `range`.
    fn between(&mut self, depth: usize) -> Parsed<Expression> {
        let value = self.leading_operand(depth)?;
        let is_range = self.accept_tuple("range");
        let low = self.leading_operand(depth)?;
        let high = self.expression(depth)?;
        if is_range {
            self.expect("}")?;
        }
        Ok(Expression::Between(Box::new([value, low, high])))
    }

    fn list_test(&mut self, depth: usize) -> Parsed<Expression> {
        let value = self.leading_operand(depth)?;
        self.expect("[")?;
        let mut list = Vec::new();
        while !self.accept("]") {
            if !list.is_empty() {
                self.expect(",")?;
            }
            list.push(self.text()?);
        }
        list.sort_unstable();
        Ok(Expression::In(Box::new(value), list))
    }

    fn like(&mut self, depth: usize) -> Parsed<Expression> {
        let value = self.leading_operand(depth)?;
        let pattern = self.text()?;
        self.expect(",")?;
        let pattern = Pattern::new(&pattern, self.escape()?).ok_or(SelectorError::LongPattern)?;
        Ok(Expression::Like(Box::new(value), Box::new(pattern)))
    }

    fn escape(&mut self) -> Parsed<Option<char>> {
        let start = *self;
        if self.atom() == "no_escape" {
            return Ok(None);
        }
        *self = start;
        let character = self.text().ok().and_then(|text| text.parse().ok());
        character.map(Some).ok_or_else(|| start.error("one escape character or no_escape"))
    }

    /// Parses an operand and the comma after it.
    fn leading_operand(&mut self, depth: usize) -> Parsed<Expression> {
        let operand = self.expression(depth)?;
        self.expect(",")?;
        Ok(operand)
    }

    fn literal(&mut self) -> Parsed<Expression> {
        self.rest = self.rest.trim_start();
        let start = *self;
        match self.rest.chars().next() {
            Some('<') => self.text().map(Expression::Text),
            Some('0'..='9' | '-' | '+') => self.number(),
            _ => match self.atom() {
                "true" => Ok(Expression::Bool(true)),
                "false" => Ok(Expression::Bool(false)),
                _ => Err(start.error("a tuple, a string, a number or a boolean")),
            },
        }
    }

    fn number(&mut self) -> Parsed<Expression> {
        let start = *self;
        let token = self.take_while(|next| next.is_ascii_digit() || "+-.eE".contains(next));
        // The period that ends the term can follow a number directly.
        let token = token.strip_suffix('.').unwrap_or(token);
        self.rest = &start.rest[token.len()..];
        let number = if token.contains('.') && !token.ends_with('.') {
            token.parse().ok().filter(|number: &f64| number.is_finite()).map(Expression::Float)
        } else {
            token.parse().ok().map(Expression::Integer)
        };
        number.ok_or_else(|| start.error("a 64-bit number"))
    }

    /// Parses a binary, such as `<<"text">>`.
    fn text(&mut self) -> Parsed<String> {
        self.expect("<<")?;
        let mut text = String::new();
        if self.accept("\"") {
            loop {
                text.push_str(self.take_while(|next| next != '"' && next != '\\'));
                if self.accept("\"") {
                    break;
                }
                text.push(self.escaped_character()?);
            }
        }
        self.expect(">>")?;
        Ok(text)
    }

    fn escaped_character(&mut self) -> Parsed<char> {
        let character = match self.rest.get(..2) {
            Some(r"\\") => '\\',
            Some("\\\"") => '"',
            Some(r"\'") => '\'',
            Some(r"\n") => '\n',
            Some(r"\r") => '\r',
            Some(r"\t") => '\t',
            _ => return Err(self.error("an escape sequence or the end of the string")),
        };
        self.rest = &self.rest[2..];
        Ok(character)
    }

    /// Returns the name of a plain or quoted atom, which is empty if there is none.
    fn atom(&mut self) -> &'a str {
        if !self.accept("'") {
            return self.take_while(|next| next.is_ascii_alphanumeric() || next == '_');
        }
        let name = self.take_while(|next| next != '\'');
        if self.accept("'") { name } else { "" }
    }

    /// Consumes the start of a tuple, up to its second element, if the first is the atom `name`.
    fn accept_tuple(&mut self, name: &str) -> bool {
        let mut ahead = *self;
        let is_found = ahead.accept("{") && ahead.atom() == name && ahead.accept(",");
        if is_found {
            *self = ahead;
        }
        is_found
    }

    /// Skips white space, and consumes `token` if it follows.
    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn expect(&mut self, token: &'static str) -> Parsed<()> {
        if self.accept(token) {
            return Ok(());
        }
        Err(SelectorError::Missing { token, position: self.position() })
    }

    fn take_while(&mut self, belongs: fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|next| !belongs(next)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(end);
        self.rest = rest;
        taken
    }

    const fn error(&self, expected: &'static str) -> SelectorError {
        SelectorError::Syntax { expected, position: self.position() }
    }

    const fn position(&self) -> usize {
        self.len - self.rest.len()
    }
}

fn not(expression: Expression) -> Expression {
    Expression::Not(Box::new(expression))
}
