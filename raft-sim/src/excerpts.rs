//! Texts of the user's values, shortened for reports.

/// The most characters of a text. Commands, replies and states can be large.
const CHARS_MAX: usize = 300;

/// Joins the lines of a text, because every violation is described on one line.
pub(crate) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Omits the middle of a long text. A line of a story has a command at its start, and the reply at its end.
pub(crate) fn shortened(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    if chars.len() <= CHARS_MAX {
        return text.to_string();
    }
    let head = &chars[..CHARS_MAX / 2];
    let tail = &chars[chars.len() - CHARS_MAX / 2..];
    head.iter().chain(&['…']).chain(tail).collect()
}

/// Shortens two long texts so that both begin just before their first difference.
pub(crate) fn contrasted(texts: [String; 2]) -> [String; 2] {
    let pairs = texts[0].chars().zip(texts[1].chars());
    let common = pairs.take_while(|(one, other)| one == other).count();
    texts.map(|text| {
        if common < CHARS_MAX / 2 || text.len() <= CHARS_MAX {
            return shortened(&text);
        }
        let rest: String = text.chars().skip(common - CHARS_MAX / 4).collect();
        format!("…{}", shortened(&rest))
    })
}

/// Joins lines, and omits those in the middle if there are too many.
pub(crate) fn joined(mut lines: Vec<String>, max: usize) -> String {
    if lines.len() > max {
        let omitted = max / 2..lines.len() - max / 2;
        lines.splice(omitted.clone(), [format!("({} more lines)", omitted.len())]);
    }
    lines.into_iter().map(|line| line + "\n").collect()
}
