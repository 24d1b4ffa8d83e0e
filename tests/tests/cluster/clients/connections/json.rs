//! Parses JSON without losing floating-point numbers. `serde_json` rejects the numbers that stand
//! for infinity, and by default it may round the last digit of the others.

use serde_json::Value;

/// Parses `text`, and represents each number that isn't an integer as `{"real": "DIGITS"}`.
pub(super) fn parse(text: &str) -> Value {
    let mut marked = String::new();
    let mut chars = text.chars().peekable();
    let mut in_string = false;
    while let Some(next) = chars.next() {
        match next {
            '\\' => marked.extend([next, chars.next().unwrap()]),
            '-' | '0'..='9' if !in_string => {
                let mut number = next.to_string();
                number.extend(std::iter::from_fn(|| {
                    chars.next_if(|c| "0123456789+-.eE".contains(*c))
                }));
                match number.contains(['.', 'e', 'E']) {
                    true => marked.extend(["{\"real\":\"", &number, "\"}"]),
                    false => marked.push_str(&number),
                }
            }
            _ => {
                in_string ^= next == '"';
                marked.push(next);
            }
        }
    }
    serde_json::from_str(&marked).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Returns the value of a floating-point number that [`parse`] has returned.
pub(super) fn real(value: &Value) -> f64 {
    let digits = value["real"].as_str();
    digits
        .unwrap_or_else(|| panic!("not a float: {value}"))
        .parse()
        .unwrap()
}
