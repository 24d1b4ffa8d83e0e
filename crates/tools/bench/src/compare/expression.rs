//! The integer expressions of a script's `\set` command.

use super::error::Problem;
use sqlrep_env::Entropy;

/// Maximum number of tokens in an expression, which bounds the depth of recursion.
const TOKENS_MAX: usize = 256;

const END: &str = "the end of the line";

/// An operation that returns `None` if its result is undefined or overflows.
type Operation = fn(i64, i64) -> Option<i64>;

/// The binary operators, from the lowest precedence to the highest.
const OPERATORS: [&[(&str, Operation)]; 2] = [
    &[("+", i64::checked_add), ("-", i64::checked_sub)],
    &[
        ("*", i64::checked_mul),
        ("/", i64::checked_div),
        ("%", i64::checked_rem),
    ],
];

#[derive(Clone, Debug)]
pub(super) enum Expression {
    Number(i64),
    /// The value of the assignment with this index.
    Variable(usize),
    Unary(fn(i64) -> Option<i64>, Box<Self>),
    Binary(Operation, Box<[Self; 2]>),
    Random(Box<[Self; 2]>),
}

impl Expression {
    /// Computes the value, given the values of the earlier assignments.
    pub(super) fn evaluate(&self, values: &[i64], entropy: &dyn Entropy) -> Result<i64, Problem> {
        let value = |operand: &Self| operand.evaluate(values, entropy);
        let result = match self {
            Self::Number(number) => Some(*number),
            Self::Variable(index) => Some(values[*index]),
            Self::Unary(apply, operand) => apply(value(operand)?),
            Self::Binary(apply, operands) => apply(value(&operands[0])?, value(&operands[1])?),
            Self::Random(bounds) => {
                let (low, high) = (value(&bounds[0])?, value(&bounds[1])?);
                if low > high {
                    return Err(Problem::EmptyRange(low, high));
                }
                let (count, bits) = (high.abs_diff(low).checked_add(1), entropy.next());
                low.checked_add_unsigned(count.map_or(bits, |count| bits % count))
            }
        };
        result.ok_or(Problem::Arithmetic)
    }
}

/// Returns the index of the latest assignment to a variable.
pub(super) fn resolve(names: &[String], name: &str) -> Result<usize, Problem> {
    let index = names.iter().rposition(|known| known == name);
    index.ok_or_else(|| match name {
        // In pgbench, this is the size of the database.
        "scale" => Problem::UndefinedConstant(name.to_owned()),
        _ => Problem::Undefined(name.to_owned()),
    })
}

/// Parses the tokens after `\set`. `names` has the variable of each earlier assignment.
pub(super) fn parse_assignment(
    tokens: &[&str],
    names: &[String],
) -> Result<(String, Expression), Problem> {
    if tokens.len() > TOKENS_MAX {
        return Err(Problem::TooComplex);
    }
    let mut parser = Parser { tokens, names };
    let assignment = (parser.parse_name()?.to_owned(), parser.parse_binary(0)?);
    match parser.tokens {
        [] => Ok(assignment),
        _ => Err(parser.reject(END)),
    }
}

struct Parser<'a> {
    /// The remaining tokens.
    tokens: &'a [&'a str],
    names: &'a [String],
}

impl<'a> Parser<'a> {
    fn reject(&self, expected: &'static str) -> Problem {
        let found = self
            .tokens
            .first()
            .map_or(END.to_owned(), |token| format!("{token:?}"));
        Problem::Syntax { expected, found }
    }

    /// Consumes the next token if `convert` accepts it.
    fn take<T>(&mut self, convert: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let (first, rest) = self.tokens.split_first()?;
        convert(first).inspect(|_| self.tokens = rest)
    }

    fn skip(&mut self, wanted: &str) -> bool {
        self.take(|token| (token == wanted).then_some(())).is_some()
    }

    fn close<T>(&mut self, inside: T) -> Result<T, Problem> {
        self.skip(")")
            .then_some(inside)
            .ok_or_else(|| self.reject("\")\""))
    }

    fn parse_name(&mut self) -> Result<&'a str, Problem> {
        let is_letter = |first: char| first.is_alphabetic() || first == '_';
        let name = self.take(|token| token.starts_with(is_letter).then_some(token));
        name.ok_or_else(|| self.reject("a name"))
    }

    fn parse_binary(&mut self, level: usize) -> Result<Expression, Problem> {
        let Some(operators) = OPERATORS.get(level) else {
            return self.parse_operand();
        };
        let mut left = self.parse_binary(level + 1)?;
        while let Some((_, apply)) = operators.iter().find(|(symbol, _)| self.skip(symbol)) {
            left = Expression::Binary(*apply, Box::new([left, self.parse_binary(level + 1)?]));
        }
        Ok(left)
    }

    fn parse_operand(&mut self) -> Result<Expression, Problem> {
        if self.skip("-") {
            let operand = Box::new(self.parse_operand()?);
            Ok(Expression::Unary(i64::checked_neg, operand))
        } else if self.skip("+") {
            self.parse_operand()
        } else if self.skip(":") {
            // An undefined operand is usually a bound, which pgbench takes from its command line.
            let name = self.parse_name()?;
            let variable = resolve(self.names, name).map(Expression::Variable);
            variable.map_err(|_| Problem::UndefinedConstant(name.to_owned()))
        } else if self.skip("(") {
            let inside = self.parse_binary(0)?;
            self.close(inside)
        } else if let [name, "(", rest @ ..] = self.tokens {
            self.tokens = rest;
            self.parse_call(name.to_ascii_lowercase())
        } else {
            let number = self.take(|token| token.parse().ok().map(Expression::Number));
            number.ok_or_else(|| self.reject("a 64-bit integer, a :variable or a function"))
        }
    }

    fn parse_call(&mut self, name: String) -> Result<Expression, Problem> {
        let fold = |arguments: Vec<Expression>, apply: Operation| {
            let combine = |left, right| Expression::Binary(apply, Box::new([left, right]));
            arguments.into_iter().reduce(combine)
        };
        let call = match &*name {
            "random" => self
                .parse_arguments()?
                .try_into()
                .ok()
                .map(Expression::Random),
            "abs" => <[_; 1]>::try_from(self.parse_arguments()?)
                .ok()
                .map(|[operand]| Expression::Unary(i64::checked_abs, Box::new(operand))),
            "least" => fold(self.parse_arguments()?, |a, b| Some(a.min(b))),
            "greatest" => fold(self.parse_arguments()?, |a, b| Some(a.max(b))),
            _ => return Err(Problem::Function(name)),
        };
        call.ok_or(Problem::Arguments(name))
    }

    fn parse_arguments(&mut self) -> Result<Vec<Expression>, Problem> {
        let mut arguments = vec![self.parse_binary(0)?];
        while self.skip(",") {
            arguments.push(self.parse_binary(0)?);
        }
        self.close(arguments)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_env::SimulatedEntropy;
    use std::collections::BTreeSet;

    fn evaluate(text: &str, seed: u64) -> Result<i64, Problem> {
        let tokens: Vec<&str> = ["x"]
            .into_iter()
            .chain(sqlrep_lexer::tokens(text))
            .collect();
        let (_, expression) = parse_assignment(&tokens, &["ten".to_owned()])?;
        expression.evaluate(&[10], &SimulatedEntropy::new(seed))
    }

    #[test]
    fn operators_have_the_usual_precedence() {
        assert_eq!(evaluate("1 + 2 * :ten - 3 - 4", 0), Ok(14));
        assert_eq!(evaluate("-(1 + :ten) / 2 % +3", 0), Ok(-2));
        assert_eq!(evaluate("least(9, ABS(-4), greatest(1, 5))", 0), Ok(4));
    }

    #[test]
    fn random_includes_both_bounds() {
        let values = (0..100).map(|seed| evaluate("random(-1, 1)", seed).unwrap());
        assert_eq!(BTreeSet::from_iter(values), [-1, 0, 1].into());
        evaluate(&format!("random(-{0} - 1, {0})", i64::MAX), 0).unwrap();
    }

    #[test]
    fn invalid_expressions_are_explained() {
        for (text, message) in [
            ("", "found the end"),
            ("(1", "expected \")\""),
            ("1.5", "found \".\""),
            ("1 / 0", "division by zero"),
            ("9223372036854775807 + 1", "overflow"),
            ("random(2, 1)", "empty range"),
            ("random(2)", "number of arguments"),
            ("random_zipfian(1, 9, 1.5)", "unsupported function"),
            (&"(".repeat(100_000), "too long"),
        ] {
            let error = evaluate(text, 0).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
