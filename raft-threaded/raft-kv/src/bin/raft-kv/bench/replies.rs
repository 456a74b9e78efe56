//! A minimal RESP parser that finds the end of each reply and its errors, and keeps nothing else.
//!
//! Invariant: memory is bounded regardless of the input; a claimed length is only counted down.

/// The number of bytes kept of a line; longer lines are truncated.
const LINE_BYTES_MAX: usize = 256;

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// A reply with a value.
    Done,
    /// A reply without a value (null).
    Nothing,
    /// An error reply, truncated to [`LINE_BYTES_MAX`] bytes.
    Error(String),
}

/// The error for input that is not RESP.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unexpected reply {0:?}; does a server that speaks RESP listen there?")]
pub(super) struct Nonsense(String);

/// The parser's state within a reply.
#[derive(Debug, Default)]
pub(super) struct Replies {
    /// The received part of a line.
    line: Vec<u8>,
    /// The outcome, known after the first line of the reply.
    outcome: Option<Outcome>,
    /// The number of nested values that have not started.
    values: u64,
    /// The remaining bytes of a string, with its terminator.
    skip: u64,
}

impl Replies {
    /// Consumes the next complete reply from the front of the input; returns `None` if the input ends before it.
    pub(super) fn next(&mut self, input: &mut &[u8]) -> Result<Option<Outcome>, Nonsense> {
        loop {
            let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX);
            let skipped = skipped.min(input.len());
            *input = &input[skipped..];
            self.skip -= skipped as u64;
            if self.skip > 0 {
                return Ok(None);
            }
            if self.values == 0
                && let Some(outcome) = self.outcome.take()
            {
                return Ok(Some(outcome));
            }
            let Some(end) = input.iter().position(|byte| *byte == b'\n') else {
                self.keep(input);
                *input = &[];
                return Ok(None);
            };
            let (line, rest) = input.split_at(end);
            *input = &rest[1..];
            if self.line.is_empty() {
                self.begin(line)?;
            } else {
                self.keep(line);
                let line = core::mem::take(&mut self.line);
                self.begin(&line)?;
            }
        }
    }

    fn keep(&mut self, part: &[u8]) {
        let room = LINE_BYTES_MAX - self.line.len();
        self.line.extend_from_slice(&part[..part.len().min(room)]);
    }

    /// Starts a value: the reply itself, or a nested one.
    fn begin(&mut self, line: &[u8]) -> Result<(), Nonsense> {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let text = || {
            let line = &line[..line.len().min(LINE_BYTES_MAX)];
            String::from_utf8_lossy(line).into_owned()
        };
        let length = || match &line[1..] {
            b"-1" => Some(None),
            digits => Some(Some(std::str::from_utf8(digits).ok()?.parse::<u64>().ok()?)),
        };
        let nonsense = || Nonsense(text());
        let mut values = 0;
        let mut outcome = Outcome::Done;
        match line.first() {
            Some(b'+' | b':') => {}
            Some(b'-') => outcome = Outcome::Error(text().split_off(1)),
            Some(b'$') => match length().ok_or_else(nonsense)? {
                None => outcome = Outcome::Nothing,
                Some(bytes) => self.skip = bytes.saturating_add(2),
            },
            Some(b'*') => match length().ok_or_else(nonsense)? {
                None => outcome = Outcome::Nothing,
                Some(count) => values = count,
            },
            Some(_) | None => return Err(nonsense()),
        }
        if self.outcome.is_none() {
            self.outcome = Some(outcome);
        } else {
            self.values -= 1;
        }
        self.values = self.values.saturating_add(values);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses input that arrives in pieces, and checks that the memory stays bounded.
    fn in_pieces<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Outcome>, Nonsense> {
        let mut replies = Replies::default();
        let mut found = Vec::new();
        for mut piece in pieces {
            while let Some(outcome) = replies.next(&mut piece)? {
                found.push(outcome);
            }
            assert!(replies.line.capacity() <= 2 * LINE_BYTES_MAX);
        }
        Ok(found)
    }

    fn all(input: &[u8]) -> Result<Vec<Outcome>, Nonsense> {
        in_pieces([input])
    }

    fn error(text: &str) -> Outcome {
        Outcome::Error(text.to_string())
    }

    const EVERY_KIND: &[u8] =
        b"+OK\r\n-NOTLEADER ask node 2\r\n:17\r\n$5\r\na\r\nb-\r\n$-1\r\n$0\r\n\r\n\
        *3\r\n$1\r\nx\r\n*2\r\n-ERR within\r\n*0\r\n:1\r\n*-1\r\n*0\r\n+PONG\r\n";

    #[test]
    fn replies_are_delimited_and_only_top_level_errors_count() {
        use Outcome::{Done, Nothing};
        let refused = error("NOTLEADER ask node 2");
        let expected = [
            Done, refused, Done, Done, Nothing, Done, Done, Nothing, Done, Done,
        ];
        assert_eq!(all(EVERY_KIND).unwrap(), expected);
    }

    #[test]
    fn an_incomplete_reply_has_no_outcome_yet() {
        for begun in ["+OK", "$5\r\nabcde\r", "*2\r\n:1\r\n", "*1\r\n$3\r\nab"] {
            assert_eq!(all(begun.as_bytes()), Ok(Vec::new()), "{begun:?}");
        }
    }

    #[test]
    fn malformed_replies_are_refused_and_quoted() {
        let said = all(b"HTTP/1.1 400 Bad Request\r\n").unwrap_err();
        let quoted = "unexpected reply \"HTTP/1.1 400 Bad Request\"";
        assert!(said.to_string().contains(quoted), "{said}");
        for wrong in ["\r\n", "$x\r\n", "*-2\r\n", "$99999999999999999999\r\n"] {
            assert!(all(wrong.as_bytes()).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn long_error_replies_are_truncated() {
        let long = format!("-ERR {}\r\n+OK\r\n", "x".repeat(1_000_000));
        let kept = error(&format!("ERR {}", "x".repeat(LINE_BYTES_MAX - 5)));
        let expected = vec![kept, Outcome::Done];
        assert_eq!(all(long.as_bytes()).unwrap(), expected);
        assert_eq!(in_pieces(long.as_bytes().chunks(1_000)), Ok(expected));
    }

    properties! {
        fn outcomes_do_not_depend_on_how_replies_are_split(cuts: Vec<u8>) -> bool {
            let mut rest = EVERY_KIND;
            let cuts = cuts.iter().map(|cut| usize::from(*cut % 16)).chain([usize::MAX]);
            let pieces = cuts.map(|cut| rest.split_off(..cut.min(rest.len())).unwrap());
            in_pieces(pieces).unwrap() == all(EVERY_KIND).unwrap()
        }

        fn arbitrary_bytes_cause_no_panic_or_hang(input: Vec<u8>) -> bool {
            let _ = all(&input);
            true
        }
    }
}
