//! Tables that are readable both as plain text and as Markdown.

/// Formats rows below a header. The first column is text, the others are numbers.
pub(super) fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let head: Vec<String> = head.iter().map(ToString::to_string).collect();
    let mut rows: Vec<Vec<String>> = [head].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..rows[0].len()).filter_map(width).collect();
    let rule = widths.iter().zip(0..).map(|(width, column)| match column {
        0 => format!("{:-<width$}", ""),
        _ => format!("{:->width$}", ":"),
    });
    rows.insert(1, rule.collect());
    let mut text = String::new();
    for row in rows {
        for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
            text += &match column {
                0 => format!("| {cell:<width$} "),
                _ => format!("| {cell:>width$} "),
            };
        }
        text += "|\n";
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["a", "100"], ["–", "2"]].map(|row| row.map(String::from).into());
        let text = "\
| what |   n |
| ---- | --: |
| a    | 100 |
| –    |   2 |
";
        assert_eq!(super::table(&["what", "n"], rows), text);
    }
}
