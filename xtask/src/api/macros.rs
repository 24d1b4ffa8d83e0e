//! Expands the project's own `macro_rules!` macros, because some of them define public items.

use proc_macro2::{Delimiter, Group, Ident, Span, TokenStream, TokenTree};
use quote::ToTokens;
use std::collections::BTreeMap;
use syn::parse::discouraged::Speculative;
use syn::parse::{Parse, ParseStream, Parser};

/// A part of a rule's matcher or body.
enum Part {
    Token(TokenTree),
    Group(Delimiter, Vec<Part>),
    /// A variable's name and, in a matcher, its fragment specifier.
    Variable(String, String),
    /// The repeated parts and their separator.
    Repetition(Vec<Part>, Option<TokenTree>),
}

/// The matched fragments, by variable and by the iteration of each enclosing repetition.
type Bindings = BTreeMap<(String, Vec<usize>), TokenStream>;

/// Returns the matcher and the body of each rule of a definition.
pub(super) fn rules(definition: &TokenStream) -> Vec<(TokenStream, TokenStream)> {
    let mut groups = definition
        .clone()
        .into_iter()
        .filter_map(|token| match token {
            TokenTree::Group(group) => Some(group.stream()),
            _ => None,
        });
    std::iter::from_fn(|| groups.next().zip(groups.next())).collect()
}

/// Expands a macro of the crate `home`. Returns `None` if no rule matches.
pub(super) fn expand(
    definition: &TokenStream,
    home: &str,
    input: &TokenStream,
) -> Option<TokenStream> {
    rules(definition).into_iter().find_map(|(matcher, body)| {
        let home = Ident::new(home, Span::call_site()).into_token_stream();
        let mut bindings = Bindings::from([(("crate".to_owned(), Vec::new()), home)]);
        let matcher = parts(matcher, true)?;
        let parser = |input: ParseStream<'_>| bind(&matcher, input, &[], &mut bindings);
        parser.parse2(input.clone()).ok()?;
        substitute(&parts(body, false)?, &[], &bindings)
    })
}

fn parts(tokens: TokenStream, is_matcher: bool) -> Option<Vec<Part>> {
    let mut tokens = tokens.into_iter().peekable();
    let mut all = Vec::new();
    while let Some(token) = tokens.next() {
        all.push(match token {
            TokenTree::Group(group) => {
                Part::Group(group.delimiter(), parts(group.stream(), is_matcher)?)
            }
            TokenTree::Punct(sign) if sign.as_char() == '$' => match tokens.next()? {
                TokenTree::Group(group) => {
                    let separator = tokens.next_if(|next| !"*+?".contains(&next.to_string()));
                    tokens.next()?;
                    Part::Repetition(parts(group.stream(), is_matcher)?, separator)
                }
                name if is_matcher => Part::Variable(name.to_string(), tokens.nth(1)?.to_string()),
                name => Part::Variable(name.to_string(), String::new()),
            },
            token => Part::Token(token),
        });
    }
    Some(all)
}

fn bind(
    parts: &[Part],
    input: ParseStream<'_>,
    at: &[usize],
    bindings: &mut Bindings,
) -> syn::Result<()> {
    for part in parts {
        match part {
            Part::Token(token) => expect(token, input)?,
            Part::Group(delimiter, inner) => match input.parse()? {
                TokenTree::Group(group) if group.delimiter() == *delimiter => {
                    let parser = |input: ParseStream<'_>| bind(inner, input, at, bindings);
                    parser.parse2(group.stream())?;
                }
                _ => return Err(input.error("expected a group")),
            },
            Part::Variable(name, kind) => {
                bindings.insert((name.clone(), at.to_vec()), fragment(kind, input)?);
            }
            Part::Repetition(inner, separator) => {
                for iteration in 0.. {
                    let (ahead, mut found) = (input.fork(), Bindings::new());
                    let separator = separator.as_ref().filter(|_| iteration > 0);
                    if separator.is_some_and(|token| expect(token, &ahead).is_err())
                        || bind(inner, &ahead, &[at, &[iteration]].concat(), &mut found).is_err()
                        || ahead.cursor() == input.cursor()
                    {
                        break;
                    }
                    input.advance_to(&ahead);
                    bindings.extend(found);
                }
            }
        }
    }
    Ok(())
}

fn expect(token: &TokenTree, input: ParseStream<'_>) -> syn::Result<()> {
    match input.parse::<TokenTree>()?.to_string() == token.to_string() {
        true => Ok(()),
        false => Err(input.error("unexpected token")),
    }
}

fn fragment(kind: &str, input: ParseStream<'_>) -> syn::Result<TokenStream> {
    fn take<T: Parse + ToTokens>(input: ParseStream<'_>) -> syn::Result<TokenStream> {
        input.parse().map(T::into_token_stream)
    }
    match kind {
        "expr" => Ok(Group::new(Delimiter::None, take::<syn::Expr>(input)?).into_token_stream()),
        "ident" => take::<Ident>(input),
        "item" => take::<syn::Item>(input),
        "lifetime" => take::<syn::Lifetime>(input),
        "literal" => take::<syn::Lit>(input),
        "meta" => take::<syn::Meta>(input),
        "pat" => syn::Pat::parse_multi(input).map(ToTokens::into_token_stream),
        "path" | "ty" => take::<syn::Type>(input),
        "vis" => take::<syn::Visibility>(input),
        _ => take::<TokenTree>(input),
    }
}

fn substitute(parts: &[Part], at: &[usize], bindings: &Bindings) -> Option<TokenStream> {
    let mut output = TokenStream::new();
    for part in parts {
        match part {
            Part::Token(token) => token.to_tokens(&mut output),
            Part::Group(delimiter, inner) => {
                Group::new(*delimiter, substitute(inner, at, bindings)?).to_tokens(&mut output);
            }
            Part::Variable(name, _) => {
                let bound = |depth| bindings.get(&(name.clone(), at[..depth].to_vec()));
                (0..=at.len()).find_map(bound)?.to_tokens(&mut output);
            }
            Part::Repetition(inner, separator) => {
                for iteration in 0.. {
                    let at = [at, &[iteration]].concat();
                    if !is_bound(inner, &at, bindings) {
                        break;
                    }
                    output.extend(separator.clone().filter(|_| iteration > 0));
                    output.extend(substitute(inner, &at, bindings)?);
                }
            }
        }
    }
    Some(output)
}

/// Returns whether a variable in `parts` has a value in the iteration `at`.
fn is_bound(parts: &[Part], at: &[usize], bindings: &Bindings) -> bool {
    parts.iter().any(|part| match part {
        Part::Token(_) => false,
        Part::Group(_, inner) | Part::Repetition(inner, _) => is_bound(inner, at, bindings),
        Part::Variable(name, _) => bindings
            .keys()
            .any(|(bound, place)| bound == name && place.starts_with(at)),
    })
}
