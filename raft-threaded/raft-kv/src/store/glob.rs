//! Patterns of `SCAN MATCH`: `*`, `?`, `[a-c]`, `[^a]`, `\x`.

/// Whether `text` matches `pattern` as a whole. Takes at most the product of both lengths in steps. Each step is
/// subtracted from `budget`; once that is used up, nothing matches.
pub(crate) fn matches(pattern: &[u8], text: &[u8], budget: &mut u64) -> bool {
    let mut in_pattern = 0;
    let mut in_text = 0;
    // The position to return to if the rest does not match: the last star then matches one more byte.
    let mut retry: Option<(usize, usize)> = None;
    while in_text < text.len() {
        let Some(left) = budget.checked_sub(1) else {
            return false;
        };
        *budget = left;
        if pattern.get(in_pattern) == Some(&b'*') {
            if in_pattern + 1 == pattern.len() {
                return true;
            }
            retry = Some((in_pattern + 1, in_text));
            in_pattern += 1;
            continue;
        }
        let (is_like, used) = one(&pattern[in_pattern..], text[in_text]);
        // Matching a class reads all of it, whether or not the byte is in it.
        *budget = budget.saturating_sub(used as u64);
        if is_like {
            in_pattern += used;
            in_text += 1;
            continue;
        }
        let Some((after, eaten)) = &mut retry else {
            return false;
        };
        *eaten += 1;
        in_pattern = *after;
        in_text = *eaten;
    }
    let rest = &pattern[in_pattern..];
    let stars = rest.iter().take_while(|byte| **byte == b'*').count();
    *budget = budget.saturating_sub(stars as u64);
    stars == rest.len()
}

/// Matches one byte with the start of a pattern; also returns the length of the part that was used.
fn one(pattern: &[u8], byte: u8) -> (bool, usize) {
    match pattern {
        [] => (false, 0),
        [b'?', ..] => (true, 1),
        [b'[', class @ ..] => {
            let (negated, class) = match class {
                [b'^', rest @ ..] => (true, rest),
                _ => (false, class),
            };
            let (found, used) = in_class(class, byte);
            (found != negated, 1 + usize::from(negated) + used)
        }
        [b'\\', escaped, ..] => (*escaped == byte, 2),
        [literal, ..] => (*literal == byte, 1),
    }
}

/// Whether a byte is in a class; also returns the length of the class. An unclosed class extends to the end of the
/// pattern.
fn in_class(class: &[u8], byte: u8) -> (bool, usize) {
    let mut found = false;
    let mut place = 0;
    while place < class.len() {
        match class[place..] {
            [b']', ..] => return (found, place + 1),
            [b'\\', escaped, ..] => {
                found |= escaped == byte;
                place += 2;
            }
            [low, b'-', high, ..] if high != b']' => {
                found |= (low.min(high)..=low.max(high)).contains(&byte);
                place += 3;
            }
            [literal, ..] => {
                found |= literal == byte;
                place += 1;
            }
            [] => break,
        }
    }
    (found, place)
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn patterns_match_as_in_redis() {
        // A pattern, the texts that match it, and those that do not.
        let cases: [(&str, &[&str], &[&str]); 11] = [
            ("h?llo", &["hello"], &["hllo"]),
            ("h*llo", &["heeeello"], &[]),
            ("h[ae]llo", &["hallo"], &["hillo"]),
            ("h[^e]llo", &["hbllo"], &["hello"]),
            ("h[a-b]llo", &["hbllo"], &[]),
            ("*", &[""], &[]),
            ("*a*b*", &["xxaxxbxx"], &[]),
            ("h\\*llo", &["h*llo"], &["hello"]),
            ("[a", &["a"], &[]),
            ("a*b", &[], &["abc"]),
            ("", &[], &["a"]),
        ];
        for (pattern, matching, others) in cases {
            for text in matching.iter().chain(others) {
                let found = matches(pattern.as_bytes(), text.as_bytes(), &mut 1_000);
                assert_eq!(found, matching.contains(text), "{pattern} and {text}");
            }
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let pattern = "a*".repeat(50) + "b";
        let mut budget = 1_000_000;
        assert!(!matches(pattern.as_bytes(), &[b'a'; 5_000], &mut budget));
        assert!(budget > 0, "the product of the lengths is enough");
        assert!(!matches(b"*a", &[b'b'; 5_000], &mut 100));
    }

    #[test]
    fn a_long_character_class_counts_against_the_budget() {
        let pattern = [b"*[", &[1; 5_000][..]].concat();
        let mut budget = 20_000;
        assert!(!matches(&pattern, &[b'a'; 100], &mut budget));
        assert_eq!(budget, 0);
    }
}
