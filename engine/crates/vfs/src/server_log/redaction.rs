//! Removes values from the parts of a report of PostgreSQL, and keeps names. Pure. Texts are in the database's encoding.

/// Follows the SQLSTATE, in place of a report's detail and hint.
pub const NOTE: &[u8] = b". Values are left out; log_error_verbosity = verbose shows them.";
const MASK: &[u8] = b"...";
/// Longer statements and lines of context are cut off, and further lines are left out.
const TEXT_BYTES_MAX: usize = 16 << 10;
const CONTEXT_LINES_MAX: usize = 64;

/// Classes of SQLSTATE whose messages are about connections, rights, objects and resources. Of class 42, only syntax errors quote
/// the statement.
const WITHOUT_VALUES: [&str; 20] = [
    "08", "0B", "0L", "0P", "25", "26", "28", "2B", "34", "3B", "3D", "3F", "40", "42", "53", "54", "55", "57", "58",
    "F0",
];
/// In a message, what follows one of these words is a name.
const BEFORE_NAMES: [&str; 21] = [
    "column",
    "constraint",
    "database",
    "domain",
    "enum",
    "extension",
    "file",
    "function",
    "index",
    "library",
    "parameter",
    "partition",
    "publication",
    "relation",
    "role",
    "schema",
    "sequence",
    "slot",
    "subscription",
    "table",
    "type",
];
/// The beginnings of the lines of context that have only names and positions.
const PLACES: [&str; 17] = [
    "PL/pgSQL function ",
    "SQL function \"",
    "PL/Python function \"",
    "PL/Perl function \"",
    "compilation of PL/",
    "parallel worker",
    "automatic vacuum of ",
    "automatic analyze of ",
    "processing remote data for replication origin ",
    "slot \"",
    "WAL redo at ",
    "writing block ",
    "while scanning ",
    "while vacuuming ",
    "while locking ",
    "while updating tuple ",
    "while deleting tuple ",
];

/// Whether the message, detail or hint of a warning or an error may have values. `domain` names the module that reports it.
pub fn may_quote_values(state: &[u8; 5], domain: &[u8], format: &[u8]) -> bool {
    // A function chooses its SQLSTATE. The leader of a parallel query repeats a worker's report, without the format.
    if domain.starts_with(b"pl") || format.is_empty() {
        return true;
    }
    let is_about_server = WITHOUT_VALUES.iter().any(|class| state.starts_with(class.as_bytes()))
        || matches!(state, b"XX001" | b"XX002")
        || find(format, b"%m").is_some();
    !is_about_server || state == b"42601"
}

/// The message with a mask for each argument of its `format` that is no name. A translated message has masks for all.
pub fn message(format: &[u8], message: &[u8]) -> Vec<u8> {
    let mut literals = literals(format).into_iter().peekable();
    let mut masked = literals.next().unwrap_or_default();
    let mut rest = message.strip_prefix(&masked[..]);
    while let Some(literal) = literals.next() {
        let end = rest.and_then(|rest| match literals.peek() {
            Some(_) => find(rest, &literal),
            None => rest.strip_suffix(&literal[..]).map(<[u8]>::len),
        });
        let argument = rest.zip(end).map(|(rest, end)| &rest[..end]);
        // The parser passes its complaint as the first argument (`scanner_yyerror`, scan.l).
        let is_complaint = masked.is_empty() && (literal == b" at or near \"" || literal == b" at end of input");
        masked.extend(argument.filter(|_| is_complaint || announces_name(&masked)).unwrap_or(MASK));
        masked.extend(&literal);
        rest = rest.zip(end).map(|(rest, end)| &rest[end + literal.len()..]);
    }
    if masked.is_empty() { MASK.to_vec() } else { masked }
}

/// The texts before, between and behind the conversions of a format of `printf`.
fn literals(format: &[u8]) -> Vec<Vec<u8>> {
    let (mut found, mut literal, mut bytes) = (Vec::new(), Vec::new(), format.iter().copied());
    while let Some(byte) = bytes.next() {
        if byte != b'%' || bytes.find(|it| !b"0123456789.*$+-#' hlz".contains(it)) == Some(b'%') {
            literal.push(byte);
        } else {
            found.push(core::mem::take(&mut literal));
        }
    }
    found.push(literal);
    found
}

fn announces_name(before: &[u8]) -> bool {
    let Some(words) = before.strip_suffix(b"\"").unwrap_or(before).strip_suffix(b" ") else { return false };
    let last = words.rsplit(|byte| *byte == b' ').next();
    BEFORE_NAMES.iter().any(|word| last == Some(word.as_bytes()))
}

/// The statement up to its first constant, and at most up to a syntax error, whose `position` counts characters from 1.
///
/// Nothing behind the first constant is kept, since one missing quote turns the values that follow into names.
pub fn statement(text: &[u8], state: &[u8; 5], position: i32) -> Vec<u8> {
    let parsed = if state == b"42601" { (position.max(1) - 1) as usize } else { usize::MAX };
    let limit = text.len().min(parsed).min(TEXT_BYTES_MAX);
    let is_in_word =
        |at: usize| at > 0 && matches!(text[at - 1], b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'_' | b'$' | 128..);
    let begins_constant = |at: &usize| match text[*at] {
        b'\'' => true,
        b'$' => !text.get(at + 1).is_some_and(u8::is_ascii_digit),
        b'0'..=b'9' => !is_in_word(*at),
        _ => false,
    };
    let end = (0..limit).find(begins_constant).unwrap_or(limit);
    if end == text.len() {
        return text.to_vec();
    }
    // The limit may lie within a character.
    let end = text[..end].iter().rposition(u8::is_ascii).map_or(0, |at| at + 1);
    [&text[..end], MASK].concat()
}

/// Cuts off the statement in a text that begins with `start`, and has the statement behind `separator`. `None` for other texts.
pub fn with_statement(text: &[u8], start: &[u8], separator: &[u8]) -> Option<Vec<u8>> {
    let (head, tail) = text.split_at(start.len() + find(text.strip_prefix(start)?, separator)? + separator.len());
    Some([head, &statement(tail, b"00000", 0)].concat())
}

/// The lines of a context that say where the error has happened. Those with statements, parameters or input are left out.
pub fn context(text: &[u8]) -> Vec<u8> {
    let places = text.split(|byte| *byte == b'\n').filter_map(|line| match line.starts_with(b"COPY ") {
        true => line.split(|byte| *byte == b':').next().filter(|place| find(place, b", line ").is_some()),
        false => PLACES.iter().any(|place| line.starts_with(place.as_bytes())).then_some(line),
    });
    places.filter(|line| line.len() <= TEXT_BYTES_MAX).take(CONTEXT_LINES_MAX).collect::<Vec<_>>().join(&b'\n')
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    (0..=text.len()).find(|at| text[*at..].starts_with(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_keeps_names_and_masks_other_arguments() {
        for (format, text, expected) in [
            ("division by zero", "division by zero", "division by zero"),
            (
                "bad input for type %s: \"%s\"",
                "bad input for type integer: \"a\": \"b\"",
                "bad input for type integer: \"...\"",
            ),
            (
                "value \"%s\" is out of range for type %s",
                "value \"9\" is out of range for type int2",
                "value \"...\" is out of range for type int2",
            ),
            ("%lld%% of %.*s", "7% of x", "...% of ..."),
            ("column \"%s\" has %d", "Spalte »a« hat 7", "column \"...\" has ..."),
            ("%s", "table secret", "..."),
            ("", "secret", "..."),
        ] {
            assert_eq!(expected.as_bytes(), message(format.as_bytes(), text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn statement_ends_before_its_first_constant_or_syntax_error() {
        for (text, state, position, expected) in [
            ("select a1 from t2 where b = $10", b"22012", 0, "select a1 from t2 where b = $10"),
            ("alter role a password E'x'", b"42704", 0, "alter role a password E..."),
            ("select $a$x$a$", b"22012", 0, "select ..."),
            ("select -4711", b"22012", 0, "select -..."),
            ("alter role a password x", b"42601", 23, "alter role a password ..."),
            ("select ää x y", b"42601", 11, "select ..."),
            ("", b"42601", 0, ""),
        ] {
            assert_eq!(expected.as_bytes(), statement(text.as_bytes(), state, position), "{text}");
        }
        let job = with_statement(b"cron job 7 starting: select 'x'", b"cron job ", b" starting: ");
        assert_eq!(Some(b"cron job 7 starting: select ...".to_vec()), job);
    }

    #[test]
    fn context_keeps_only_places() {
        let text = b"COPY t, line 1, column a: \"x\ny\"\nSQL statement \"select 'x'\"\nPL/pgSQL function f() line 3 at PERFORM";
        assert_eq!(&b"COPY t, line 1, column a\nPL/pgSQL function f() line 3 at PERFORM"[..], context(text));
    }
}
