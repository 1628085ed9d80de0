//! Expands the `macro_rules!` with which the libraries define enums, ids and constants.
//!
//! Repetitions are greedy, and a fragment such as an expression ends at the next `,` or `;`.

use proc_macro2::{Group, TokenStream, TokenTree};

/// What a variable matched, in one round of each repetition around it.
struct Binding {
    name: String,
    rounds: Vec<usize>,
    tokens: Vec<TokenTree>,
}

/// The expansion by the first rule that matches.
pub(super) fn expand(rules: &TokenStream, input: &TokenStream) -> Option<TokenStream> {
    let groups = rules.clone().into_iter().filter_map(|token| match token {
        TokenTree::Group(group) => Some(inside(&group)),
        _ => None,
    });
    let input: Vec<_> = input.clone().into_iter().collect();
    groups.collect::<Vec<_>>().as_chunks().0.iter().find_map(|[pattern, body]| {
        let mut bound = Vec::new();
        bind(pattern, &input, &[], &mut bound)?.is_empty().then(|| transcribe(body, &[], &bound))
    })
}

fn inside(group: &Group) -> Vec<TokenTree> {
    group.stream().into_iter().collect()
}

fn is_one_of(token: &TokenTree, marks: &str) -> bool {
    matches!(token, TokenTree::Punct(mark) if marks.contains(mark.as_char()))
}

/// Splits what follows `$(…)` into the separator, and what follows the operator.
fn separator(tokens: &[TokenTree]) -> (&[TokenTree], &[TokenTree]) {
    let operator = tokens.iter().position(|token| is_one_of(token, "*+?")).unwrap_or_default();
    (&tokens[..operator], tokens.get(operator + 1..).unwrap_or_default())
}

/// Matches the start of `input`, and returns the rest.
fn bind<'a>(
    mut pattern: &[TokenTree],
    mut input: &'a [TokenTree],
    rounds: &[usize],
    bound: &mut Vec<Binding>,
) -> Option<&'a [TokenTree]> {
    loop {
        (pattern, input) = match pattern {
            [] => return Some(input),
            [dollar, TokenTree::Group(repeated), rest @ ..] if is_one_of(dollar, "$") => {
                let (between, rest) = separator(rest);
                for round in 0.. {
                    let before = bound.len();
                    let start = if round == 0 { Some(input) } else { bind(between, input, rounds, bound) };
                    match start.and_then(|start| bind(&inside(repeated), start, &[rounds, &[round]].concat(), bound)) {
                        Some(left) if left.len() < input.len() => input = left,
                        _ => {
                            bound.truncate(before);
                            break;
                        }
                    }
                }
                (rest, input)
            }
            [dollar, name, _, kind, rest @ ..] if is_one_of(dollar, "$") => {
                let len = match (kind.to_string().as_str(), input.first()?) {
                    ("ident", TokenTree::Ident(_)) | ("literal", TokenTree::Literal(_)) | ("tt", _) => 1,
                    ("ident" | "literal" | "vis", _) => return None,
                    _ => input.iter().position(|token| is_one_of(token, ",;")).unwrap_or(input.len()),
                };
                bound.push(Binding { name: name.to_string(), rounds: rounds.to_vec(), tokens: input[..len].to_vec() });
                (rest, &input[len..])
            }
            [expected, rest @ ..] => {
                let is_equal = match (expected, input.first()?) {
                    (TokenTree::Group(expected), TokenTree::Group(found)) => {
                        expected.delimiter() == found.delimiter()
                            && bind(&inside(expected), &inside(found), rounds, bound)?.is_empty()
                    }
                    (_, found) => expected.to_string() == found.to_string(),
                };
                is_equal.then_some((rest, &input[1..]))?
            }
        };
    }
}

fn transcribe(mut body: &[TokenTree], rounds: &[usize], bound: &[Binding]) -> TokenStream {
    let mut out = TokenStream::new();
    loop {
        body = match body {
            [] => return out,
            [dollar, TokenTree::Group(repeated), rest @ ..] if is_one_of(dollar, "$") => {
                let ((between, rest), repeated) = (separator(rest), inside(repeated));
                let used = bound.iter().filter(|it| it.rounds.starts_with(rounds) && mentions(&repeated, &it.name));
                let count = used.filter_map(|it| Some(it.rounds.get(rounds.len())? + 1)).max().unwrap_or_default();
                for round in 0..count {
                    out.extend(between.iter().filter(|_| round > 0).cloned());
                    out.extend(transcribe(&repeated, &[rounds, &[round]].concat(), bound));
                }
                rest
            }
            [dollar, name @ TokenTree::Ident(word), rest @ ..] if is_one_of(dollar, "$") => {
                // `$crate` has no binding.
                let binding = bound.iter().find(|it| *word == it.name && rounds.starts_with(&it.rounds));
                out.extend(binding.map_or_else(|| vec![name.clone()], |it| it.tokens.clone()));
                rest
            }
            [TokenTree::Group(group), rest @ ..] => {
                let group = Group::new(group.delimiter(), transcribe(&inside(group), rounds, bound));
                out.extend([TokenTree::from(group)]);
                rest
            }
            [token, rest @ ..] => {
                out.extend([token.clone()]);
                rest
            }
        };
    }
}

fn mentions(body: &[TokenTree], variable: &str) -> bool {
    body.windows(2).any(|pair| match &pair[1] {
        TokenTree::Ident(word) => word == variable && is_one_of(&pair[0], "$"),
        _ => false,
    }) || body.iter().any(|token| matches!(token, TokenTree::Group(group) if mentions(&inside(group), variable)))
}
