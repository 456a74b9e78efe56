//! The words of an inline command, with quotes and escapes as in Redis and `redis-cli`.

use core::iter::Peekable;

use bytes::Bytes;

/// Splits a line at white space.
///
/// Words in double quotes may contain `\n`, `\r`, `\t`, `\b`, `\a` and `\x41`; another escaped character stands for
/// itself. Words in single quotes may contain `\'` only. Returns `None` if a quote is not closed, or if it is closed
/// within a word.
pub(super) fn words(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut rest = line.iter().copied().peekable();
    let mut words = Vec::new();
    loop {
        while rest.next_if(is_space).is_some() {}
        if rest.peek().is_none() {
            return Some(words);
        }
        words.push(word(&mut rest)?.into());
    }
}

/// Takes a word, and the space after it.
fn word(rest: &mut Peekable<impl Iterator<Item = u8> + Clone>) -> Option<Vec<u8>> {
    let mut word = Vec::new();
    loop {
        match rest.next() {
            None => return Some(word),
            Some(quote @ (b'"' | b'\'')) => {
                quoted(rest, quote, &mut word)?;
                return rest.next().as_ref().is_none_or(is_space).then_some(word);
            }
            Some(byte) if is_space(&byte) => return Some(word),
            Some(byte) => word.push(byte),
        }
    }
}

/// Appends everything up to the closing quote.
fn quoted(
    rest: &mut Peekable<impl Iterator<Item = u8> + Clone>,
    quote: u8,
    word: &mut Vec<u8>,
) -> Option<()> {
    loop {
        match rest.next()? {
            byte if byte == quote => return Some(()),
            b'\\' if quote == b'"' => word.push(escaped(rest)?),
            b'\\' if rest.next_if_eq(&quote).is_some() => word.push(quote),
            byte => word.push(byte),
        }
    }
}

/// Takes the rest of an escape sequence.
fn escaped(rest: &mut Peekable<impl Iterator<Item = u8> + Clone>) -> Option<u8> {
    Some(match rest.next()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        b'x' => {
            let mut ahead = rest.clone();
            let mut digit = || char::from(ahead.next()?).to_digit(16);
            let Some((high, low)) = digit().zip(digit()) else {
                return Some(b'x');
            };
            *rest = ahead;
            u8::try_from(high * 16 + low).ok()?
        }
        byte => byte,
    })
}

/// Whether a byte is white space in C.
const fn is_space(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

#[cfg(test)]
mod tests {

    use super::*;

    fn check(line: &str, expected: &[&[u8]]) {
        assert_eq!(words(line.as_bytes()).expect(line), expected, "{line}");
    }

    #[test]
    fn inline_commands_are_split_as_in_redis() {
        check("", &[]);
        check(" set\ta  1 ", &[b"set", b"a", b"1"]);
        check(r#"set a "x y""#, &[b"set", b"a", b"x y"]);
        check("set a 'x y' EX 5", &[b"set", b"a", b"x y", b"EX", b"5"]);
        check(r#""" ''"#, &[b"", b""]);
        check(r#"a"b c""#, &[b"ab c"]);
        let escapes = r#""\x41\xff\n\r\t\b\a\"\\\q""#;
        check(escapes, &[b"A\xff\n\r\t\x08\x07\"\\q"]);
        check(r#""\xzz \x4""#, &[b"xzz x4"]);
        check(r"'it\'s \n'", &[br"it's \n"]);
        check(r"a\ b", &[br"a\", b"b"]);
    }

    #[test]
    fn unbalanced_quotes_are_refused() {
        for line in [
            r#""a"#, "'a", r#""a"b"#, "'a'b", r#"""""#, r#""a\""#, r#"a ""x"#,
        ] {
            assert_eq!(words(line.as_bytes()), None, "{line}");
        }
    }

    properties! {
        fn escaped_bytes_are_decoded_unchanged(bytes: Vec<u8>) -> bool {
            let escaped: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            words(format!("\"{escaped}\"").as_bytes()) == Some(vec![bytes.into()])
        }
    }
}
