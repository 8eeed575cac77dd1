//! Splits JSON and Protobuf into tokens, for changes to a text that must keep its order and its numbers.

/// The strings, words with their dots, comments and single other characters of any text. Joined, they are the text.
pub(crate) fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    let is_in_word = |it: char| it.is_ascii_alphanumeric() || matches!(it, '_' | '.');
    std::iter::from_fn(move || {
        let end = match rest.chars().next()? {
            '/' if rest.starts_with("//") => rest.find('\n'),
            '/' if rest.starts_with("/*") => rest[2..].find("*/").map(|at| at + 4),
            quote @ ('"' | '\'') => {
                let mut is_escaped = false;
                let is_end = |it: char| {
                    let is_end = it == quote && !is_escaped;
                    is_escaped = it == '\\' && !is_escaped;
                    is_end
                };
                rest[1..].find(is_end).map(|at| at + 2)
            }
            first if is_in_word(first) => rest.find(|it| !is_in_word(it)),
            other => Some(other.len_utf8()),
        };
        let token;
        (token, rest) = rest.split_at(end.unwrap_or(rest.len()));
        Some(token)
    })
}

pub(crate) fn is_comment(token: &str) -> bool {
    token.starts_with("//") || token.starts_with("/*")
}

/// The tokens without white space and comments.
pub(crate) fn significant(text: &str) -> impl Iterator<Item = &str> {
    tokens(text).filter(|it| !it.trim_ascii().is_empty() && !is_comment(it))
}
