//! Lua's patterns, matched with a limit on the number of steps.
//!
//! Read first: Lua 5.1 manual, §5.4.1. The matcher of Lua itself can run for hours, which no limit on instructions
//! notices.

/// The maximum number of captures, as in Lua.
const CAPTURES_MAX: usize = 32;
/// The maximum depth of recursion.
const DEPTH_MAX: usize = 200;

/// A part of the text that a pattern captured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    /// The part from a position up to another one.
    Part(usize, usize),
    /// A position (`()`).
    Position(usize),
}

/// A successful match: its range, and its captures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Match {
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) captures: Vec<Capture>,
}

/// Whether `string.find` takes a pattern as plain text. A closing parenthesis alone is then no error.
pub(super) fn is_plain(pattern: &[u8]) -> bool {
    !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte))
}

/// Finds the first match at or after a position. Each step is subtracted from `budget`.
pub(super) fn find(
    text: &[u8],
    pattern: &[u8],
    init: usize,
    budget: &mut u64,
) -> Result<Option<Match>, &'static str> {
    let (is_anchored, pattern) = match pattern {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, pattern),
    };
    let last = if is_anchored { init } else { text.len() };
    for start in init..=last {
        let mut matcher = Matcher {
            text,
            pattern,
            captures: Vec::new(),
            budget,
        };
        if let Some(end) = matcher.run(start, 0, DEPTH_MAX)? {
            let captures = matcher.captures.into_iter();
            let captures = captures.map(|(from, state)| match state {
                State::Closed(to) => Ok(Capture::Part(from, to)),
                State::Position => Ok(Capture::Position(from)),
                State::Open => Err("unfinished capture"),
            });
            let captures = captures.collect::<Result<_, _>>()?;
            return Ok(Some(Match {
                start,
                end,
                captures,
            }));
        }
    }
    Ok(None)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Closed(usize),
    Position,
}

struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    /// The start of each capture, and its state.
    captures: Vec<(usize, State)>,
    budget: &'a mut u64,
}

type Found = Result<Option<usize>, &'static str>;

impl Matcher<'_> {
    /// Matches the pattern from `p` with the text from `t`; returns the end of the match.
    fn run(&mut self, mut t: usize, mut p: usize, depth: usize) -> Found {
        let deeper = depth.checked_sub(1).ok_or("pattern too complex")?;
        loop {
            self.step()?;
            match self.pattern[p..] {
                [] => return Ok(Some(t)),
                [b'(', b')', ..] => return self.open(t, p + 2, State::Position, deeper),
                [b'(', ..] => return self.open(t, p + 1, State::Open, deeper),
                [b')', ..] => return self.close(t, p + 1, deeper),
                [b'$'] => return Ok((t == self.text.len()).then_some(t)),
                [b'%', b'b', ..] => match self.balanced(t, p + 2)? {
                    Some(end) => (t, p) = (end, p + 4),
                    None => return Ok(None),
                },
                [b'%', b'f', ..] => match self.frontier(t, p + 2)? {
                    Some(next) => p = next,
                    None => return Ok(None),
                },
                [b'%', digit @ b'0'..=b'9', ..] => match self.repeated(t, digit)? {
                    Some(end) => (t, p) = (end, p + 2),
                    None => return Ok(None),
                },
                _ => {
                    let next = self.item_end(p)?;
                    let is_like = self.is_like(t, p, next);
                    match self.pattern.get(next) {
                        Some(b'?') => {
                            if is_like && let Some(end) = self.run(t + 1, next + 1, deeper)? {
                                return Ok(Some(end));
                            }
                            p = next + 1;
                        }
                        Some(b'*') => return self.most(t, p, next, 0, deeper),
                        Some(b'+') => return self.most(t, p, next, 1, deeper),
                        Some(b'-') => return self.fewest(t, p, next, deeper),
                        _ if is_like => (t, p) = (t + 1, next),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    fn step(&mut self) -> Result<(), &'static str> {
        *self.budget = self
            .budget
            .checked_sub(1)
            .ok_or("pattern takes too many steps")?;
        Ok(())
    }

    fn open(&mut self, t: usize, p: usize, state: State, depth: usize) -> Found {
        if self.captures.len() >= CAPTURES_MAX {
            return Err("too many captures");
        }
        self.captures.push((t, state));
        let end = self.run(t, p, depth)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, t: usize, p: usize, depth: usize) -> Found {
        let open = self
            .captures
            .iter()
            .rposition(|(_, state)| *state == State::Open);
        let open = open.ok_or("invalid pattern capture")?;
        self.captures[open].1 = State::Closed(t);
        let end = self.run(t, p, depth)?;
        if end.is_none() {
            self.captures[open].1 = State::Open;
        }
        Ok(end)
    }

    /// Matches `%bxy`.
    fn balanced(&mut self, t: usize, p: usize) -> Found {
        let Some([open, close]) = self.pattern[p..].first_chunk().copied() else {
            return Err("unbalanced pattern");
        };
        if self.text.get(t) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1;
        for (place, byte) in self.text.iter().enumerate().skip(t + 1) {
            self.step()?;
            if *byte == close {
                level -= 1;
                if level == 0 {
                    return Ok(Some(place + 1));
                }
            } else if *byte == open {
                level += 1;
            }
        }
        Ok(None)
    }

    /// Matches `%f[set]`; returns the rest of the pattern.
    fn frontier(&self, t: usize, p: usize) -> Found {
        if self.pattern.get(p) != Some(&b'[') {
            return Err("missing '[' after '%f' in pattern");
        }
        let next = self.item_end(p)?;
        let class = &self.pattern[p..next];
        let before = t.checked_sub(1).map_or(0, |before| self.text[before]);
        let after = self.text.get(t).copied().unwrap_or(0);
        Ok((!is_in_set(class, before) && is_in_set(class, after)).then_some(next))
    }

    /// Matches `%1`: the text of an earlier capture.
    fn repeated(&self, t: usize, digit: u8) -> Found {
        let capture = usize::from(digit).checked_sub(usize::from(b'1'));
        let capture = capture.and_then(|capture| self.captures.get(capture));
        match capture.copied() {
            Some((from, State::Closed(to))) => {
                let part = &self.text[from..to];
                Ok(self.text[t..].starts_with(part).then_some(t + part.len()))
            }
            // Lua takes a position for a text that is too long to match.
            Some((_, State::Position)) => Ok(None),
            Some((_, State::Open)) | None => Err("invalid capture index"),
        }
    }

    /// Matches as many repetitions of an item as possible, and at least `least`.
    fn most(&mut self, t: usize, p: usize, next: usize, least: usize, depth: usize) -> Found {
        let mut count = 0;
        while self.is_like(t + count, p, next) {
            self.step()?;
            count += 1;
        }
        while count >= least {
            if let Some(end) = self.run(t + count, next + 1, depth)? {
                return Ok(Some(end));
            }
            let Some(fewer) = count.checked_sub(1) else {
                break;
            };
            count = fewer;
        }
        Ok(None)
    }

    /// Matches as few repetitions of an item as possible.
    fn fewest(&mut self, mut t: usize, p: usize, next: usize, depth: usize) -> Found {
        loop {
            if let Some(end) = self.run(t, next + 1, depth)? {
                return Ok(Some(end));
            }
            if !self.is_like(t, p, next) {
                return Ok(None);
            }
            t += 1;
        }
    }

    /// Returns the end of the item that begins at `p`: a byte, a class or a set.
    fn item_end(&self, p: usize) -> Result<usize, &'static str> {
        match self.pattern[p..] {
            [b'%'] => Err("malformed pattern (ends with '%')"),
            [b'%', _, ..] => Ok(p + 2),
            [b'[', ..] => {
                let mut place = p + 1 + usize::from(self.pattern.get(p + 1) == Some(&b'^'));
                // A bracket at the start belongs to the set.
                loop {
                    match self.pattern.get(place) {
                        None => return Err("malformed pattern (missing ']')"),
                        Some(b'%') => place += 2,
                        Some(_) => place += 1,
                    }
                    if self.pattern.get(place) == Some(&b']') {
                        return Ok(place + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    /// Whether the item from `p` to `next` matches the byte at `t`.
    fn is_like(&self, t: usize, p: usize, next: usize) -> bool {
        let Some(byte) = self.text.get(t) else {
            return false;
        };
        match self.pattern[p..next] {
            [b'.'] => true,
            [b'%', class] => is_in_class(class, *byte),
            [b'[', ..] => is_in_set(&self.pattern[p..next], *byte),
            [literal, ..] => literal == *byte,
            [] => false,
        }
    }
}

/// Whether a byte is in `[set]`.
fn is_in_set(set: &[u8], byte: u8) -> bool {
    let set = &set[1..set.len() - 1];
    let (is_negated, mut rest) = match set {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, set),
    };
    let mut found = false;
    while let [first, more @ ..] = rest {
        rest = match (*first, more) {
            (b'%', [class, more @ ..]) => {
                found |= is_in_class(*class, byte);
                more
            }
            (low, [b'-', high, more @ ..]) => {
                found |= (low..=*high).contains(&byte);
                more
            }
            (literal, more) => {
                found |= literal == byte;
                more
            }
        };
    }
    found != is_negated
}

/// Whether a byte is in a class such as `%d`; any other letter stands for itself.
fn is_in_class(class: u8, byte: u8) -> bool {
    let found = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        // The vertical tab is a space in C, and not in Rust.
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    found != class.is_ascii_uppercase()
}

#[cfg(test)]
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test handles only the cases that it checks"
)]
mod tests {
    use mlua::{Function, Lua, MultiValue, Value};

    use super::*;

    /// Returns the positions and captures as text, or the kind of failure.
    fn found(text: &[u8], pattern: &[u8]) -> String {
        let found = match find(text, pattern, 0, &mut 1_000_000) {
            Ok(Some(found)) => found,
            Ok(None) => return "none".to_string(),
            Err(_) => return "error".to_string(),
        };
        let mut shown = format!("{} {}", found.start + 1, found.end);
        for capture in found.captures {
            shown += &match capture {
                Capture::Part(from, to) => format!(" {:?}", &text[from..to]),
                Capture::Position(place) => format!(" {}", place + 1),
            };
        }
        shown
    }

    /// Asks the function of Lua itself.
    fn expected(find: &Function, text: &[u8], pattern: &[u8]) -> String {
        let lua = find.call((mlua::BString::from(text), mlua::BString::from(pattern)));
        let Ok(values): mlua::Result<MultiValue> = lua else {
            return "error".to_string();
        };
        let values = values.iter().map(|value| match value {
            Value::String(text) => format!("{:?}", &text.as_bytes()[..]),
            Value::Nil => "none".to_string(),
            number => number.to_string().unwrap(),
        });
        values.collect::<Vec<_>>().join(" ")
    }

    quickcheck::quickcheck! {
        fn patterns_match_as_in_lua(text: Vec<u8>, pattern: Vec<u8>) -> bool {
            let lua = Lua::new();
            let find: Function = lua.load("return string.find").eval().unwrap();
            // Few bytes, so that most patterns are valid and many match.
            let pick = |bytes: Vec<u8>, from: &[u8]| -> Vec<u8> {
                bytes.iter().map(|byte| from[usize::from(*byte) % from.len()]).collect()
            };
            let (text, pattern) = (pick(text, b"ab1 -"), pick(pattern, b"aab.%%[]^$()*+-?dwsSf1b"));
            if is_plain(&pattern) {
                return true;
            }
            // Lua reads beyond the end of a set that a class ends; see `%f[` and `[%`.
            let (found, expected) = (found(&text, &pattern), expected(&find, &text, &pattern));
            assert_eq!(found, expected, "{:?} in {:?}", String::from_utf8(pattern), String::from_utf8(text));
            true
        }
    }

    /// Lua's own matcher would take years, and block the node.
    #[test]
    fn a_pattern_that_takes_too_many_steps_fails() {
        let text = vec![b'a'; 10_000];
        let found = find(&text, b".-.-.-.-.-b", 0, &mut 1_000_000);
        assert_eq!(found, Err("pattern takes too many steps"));
    }
}
