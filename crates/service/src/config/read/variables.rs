//! Expands `${NAME}` and `${NAME:-default}` in a configuration's text. `$${` is a literal `${`.
//!
//! Invariant: a value adds no line, comment or field, and comments are not expanded. The YAML library's own interpolation
//! is not used because it skips quoted values and cannot parse `{ listen: ${ADDRESS} }`.

/// A reference that cannot be expanded.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Unexpanded {
    pub(super) line: u64,
    pub(super) column: u64,
    pub(super) message: String,
}

pub(super) fn expand(text: &str, lookup: impl Fn(&str) -> Option<String>) -> Result<String, Unexpanded> {
    let (mut expanded, mut quote) = (String::with_capacity(text.len()), None);
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let mut at = 0;
        while let Some(next) = line[at..].chars().next() {
            let (before, rest) = line.split_at(at);
            if rest.starts_with("$${") {
                expanded.push_str("${");
                at += "$${".len();
            } else if let Some(open) = rest.strip_prefix("${") {
                let located =
                    |message| Unexpanded { line: number, column: before.chars().count() as u64 + 1, message };
                let (reference, after) = open.split_once('}').ok_or_else(|| located(SYNTAX.to_owned()))?;
                expanded.push_str(&value(reference, quote, &lookup).map_err(located)?);
                at = line.len() - after.len();
            } else {
                let length = advance(&mut quote, before, next, rest);
                expanded.push_str(&rest[..length]);
                at += length;
            }
        }
    }
    Ok(expanded)
}

const SYNTAX: &str = "invalid variable reference; write ${NAME} or ${NAME:-default}, or $${ for a literal ${";

/// Tracks quotes over the token that begins with `next`, and returns its length. A comment is one token.
fn advance(quote: &mut Option<char>, before: &str, next: char, rest: &str) -> usize {
    let begins_value = || before.trim_end().chars().next_back().is_none_or(|last| ":-[{,".contains(last));
    match (*quote, next) {
        (None, '#') if before.is_empty() || before.ends_with([' ', '\t', '\u{feff}']) => return rest.len(),
        (Some('"'), '\\') => return rest.chars().take(2).map(char::len_utf8).sum(),
        (Some('\''), '\'') if rest.starts_with("''") => return 2,
        (None, '"' | '\'') if begins_value() => *quote = Some(next),
        (Some(open), _) if open == next => *quote = None,
        _ => {}
    }
    next.len_utf8()
}

fn value(
    reference: &str,
    quote: Option<char>,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let (name, default) =
        reference.split_once(":-").map_or((reference, None), |(name, default)| (name, Some(default)));
    if name.is_empty()
        || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        || reference.contains("${")
    {
        return Err(SYNTAX.to_owned());
    }
    // An empty value would become null, and silently switch off `data` or `api_keys`.
    let Some(value) = lookup(name).filter(|value| !value.is_empty()) else {
        return default.map(str::to_owned).ok_or_else(|| {
            format!("the environment variable {name} is not set or is empty; set it, or write ${{{name}:-default}}")
        });
    };
    if value.contains(char::is_control) {
        return Err(format!(
            "the environment variable {name} contains a line break or control character; remove it"
        ));
    }
    let is_syntax = value.contains(['#', '"', '\'', '{', '}', '[', ']'])
        || value.contains(": ")
        || value.starts_with(['&', '*', '!', '|', '>']);
    match quote {
        Some('"') => Ok(value.replace('\\', r"\\").replace('"', "\\\"")),
        Some(_) => Ok(value.replace('\'', "''")),
        None if is_syntax => Err(format!(
            "the environment variable {name} contains YAML syntax; put the field's value in quotes"
        )),
        None => Ok(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, Unexpanded> {
        let variables = [("PORT", "80"), ("EMPTY", ""), ("ODD", r#"a: "b" #'\"#), ("LINES", "a\nb")];
        expand(text, |name| variables.iter().find(|known| known.0 == name).map(|known| known.1.to_owned()))
    }

    #[test]
    fn references_are_expanded_everywhere_but_in_comments() {
        for (text, expected) in [
            ("a: { b: h:${PORT}, c: '${PORT}' }", "a: { b: h:80, c: '80' }"),
            ("a: [${NONE:-x}, ${EMPTY:-y}, ${PORT:-z}]", "a: [x, y, 80]"),
            ("# ${NONE}\na: it's # ${NONE}\nb: '# ${PORT}'", "# ${NONE}\na: it's # ${NONE}\nb: '# 80'"),
            ("a: $${PORT} $PORT", "a: ${PORT} $PORT"),
        ] {
            assert_eq!(expanded(text).unwrap(), expected);
        }
    }

    #[test]
    fn a_quoted_value_arrives_unchanged() {
        let values: Vec<String> =
            serde_saphyr::from_str(&expanded(r#"["${ODD}", '${ODD}']"#).unwrap()).unwrap();
        assert_eq!(values, [r#"a: "b" #'\"#; 2]);
    }

    #[test]
    fn an_error_names_the_variable_and_its_place() {
        for (reference, words) in [
            ("${NONE}", "NONE is not set"),
            ("${EMPTY}", "EMPTY is not set or is empty"),
            ("${ODD}", "in quotes"),
            ("${LINES}", "line break"),
            ("${PORT", "invalid"),
            ("${A B}", "invalid"),
        ] {
            let error = expanded(&format!("\na: {reference}")).unwrap_err();
            assert!((error.line, error.column) == (2, 4) && error.message.contains(words), "{error:?}");
        }
    }
}
