//! Tables with borders, as etcd's tools print them.

/// Draws a table with centered titles and right-aligned cells.
pub fn draw<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows: Vec<[String; N]> = rows.into_iter().collect();
    let width = |text: &str| text.chars().count();
    let widths: [usize; N] = std::array::from_fn(|column| {
        let cells = rows.iter().map(|row| width(&row[column]));
        cells.chain([width(titles[column])]).max().unwrap_or_default()
    });
    let border = |left: &str, middle: &str, right: &str| {
        let segments = widths.map(|width| "─".repeat(width + 2));
        format!("{left}{}{right}\n", segments.join(middle))
    };
    let line = |cells: [String; N]| format!("│ {} │\n", cells.join(" │ "));
    let mut text = border("┌", "┬", "┐");
    text.push_str(&line(std::array::from_fn(|column| {
        format!("{:^1$}", titles[column], widths[column])
    })));
    text.push_str(&border("├", "┼", "┤"));
    for row in &rows {
        text.push_str(&line(std::array::from_fn(|column| {
            format!("{:>1$}", row[column], widths[column])
        })));
    }
    text.push_str(&border("└", "┴", "┘"));
    text
}
