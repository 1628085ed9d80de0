//! The plain text tables of the CLI and the kubectl plugin.

use comfy_table::{CellAlignment, presets};
#[doc(hidden)]
pub use headwater_protocol::text::is_invisible;

/// A table without borders. Each row is one line, because invisible characters are escaped.
#[derive(Debug)]
pub struct Table {
    cells: comfy_table::Table,
    /// Replaces an empty cell.
    placeholder: &'static str,
    /// Remarks with their line numbers. comfy-table has no cells that span columns.
    remarks: Vec<(usize, String)>,
    gap: u16,
}

impl Table {
    /// A table in the CLI's style. `columns` gives each title and whether the column is right-aligned.
    pub fn new(columns: &[(&str, bool)]) -> Self {
        Self::with_style(columns, 2, "")
    }

    /// A table in kubectl's style: left-aligned, with `-` in empty cells.
    pub fn kubectl(titles: &[&str]) -> Self {
        Self::with_style(&titles.iter().map(|title| (*title, false)).collect::<Vec<_>>(), 3, "-")
    }

    fn with_style(columns: &[(&str, bool)], gap: u16, placeholder: &'static str) -> Self {
        let mut cells = comfy_table::Table::new();
        cells.load_style(presets::NOTHING).set_header(columns.iter().map(|(title, _)| title));
        for (column, (_, is_right)) in cells.column_iter_mut().zip(columns) {
            let alignment = if *is_right { CellAlignment::Right } else { CellAlignment::Left };
            column.set_padding((0, gap)).set_cell_alignment(alignment);
        }
        Self { cells, placeholder, remarks: Vec::new(), gap }
    }

    /// Adds a row with one cell per column.
    pub fn row(&mut self, cells: Vec<String>) {
        self.cells.add_row(cells.iter().map(|cell| escape(if cell.is_empty() { self.placeholder } else { cell })));
    }

    /// Adds a row in which `text` spans all columns but the first, without widening them.
    pub fn remark(&mut self, first: String, text: String) {
        self.row(vec![first]);
        self.remarks.push((self.cells.row_count(), escape(&text)));
    }

    /// Whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// The titles and rows, without trailing spaces.
    pub fn render(&self) -> String {
        let mut lines: Vec<String> = self.cells.lines().collect();
        let widths = self.cells.column_max_content_widths();
        let spanned: usize = widths.iter().skip(1).map(|width| usize::from(*width) + usize::from(self.gap)).sum();
        for (number, text) in &self.remarks {
            let line = &mut lines[*number];
            line.replace_range(line.len().saturating_sub(spanned).max(line.trim_end().len()).., text);
        }
        lines.iter().flat_map(|line| [line.trim_end(), "\n"]).collect()
    }
}

/// Escapes invisible characters as the console does, so that a name can neither control the terminal nor pose as
/// another name.
pub fn escape(text: &str) -> String {
    text.chars().map(|c| if is_invisible(c) { c.escape_default().to_string() } else { c.to_string() }).collect()
}

/// Like [`escape`] for a command's whole output: line feeds and tabs stay, and the escapes are those of JSON, so that
/// JSON output keeps its meaning.
pub fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_invisible(c) && !matches!(c, '\n' | '\t') {
            for unit in c.encode_utf16(&mut [0; 2]) {
                safe += &format!("\\u{unit:04x}");
            }
        } else {
            safe.push(c);
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_align_right_and_words_left() {
        let mut table = Table::new(&[("NODE", false), ("APPLIED", true)]);
        table.row(vec!["n1".into(), "12".into()]);
        table.row(vec!["node-2".into(), "123456789".into()]);
        assert_eq!(table.render(), "NODE      APPLIED\nn1             12\nnode-2  123456789\n");
    }

    #[test]
    fn a_remark_starts_in_the_second_column_and_widens_nothing() {
        let mut table = Table::new(&[("NODE", false), ("PHASE", false), ("APPLIED", true)]);
        table.row(vec!["node-1".into(), "Recovered".into(), "7".into()]);
        table.remark("n2".into(), "unreachable: connection refused by everybody".into());
        let expected = "NODE    PHASE      APPLIED\nnode-1  Recovered        7\nn2      unreachable: connection refused by everybody\n";
        assert_eq!(table.render(), expected);
    }

    #[test]
    fn wide_and_control_characters_keep_the_columns_aligned() {
        let mut table = Table::kubectl(&["STREAM", "LEADER"]);
        assert!(table.is_empty());
        table.row(vec!["注文".into(), String::new()]);
        table.row(vec!["a\nb".into(), "\x1b[J".into()]);
        assert_eq!(table.render(), "STREAM   LEADER\n注文     -\na\\nb     \\u{1b}[J\n");
    }

    #[test]
    fn format_characters_are_escaped_and_letters_are_not() {
        assert_eq!(escape("a\u{202e}b\u{200b}\u{2028}\u{e0041}"), r"a\u{202e}b\u{200b}\u{2028}\u{e0041}");
        assert_eq!(printable("a\u{202e}b\n"), "a\\u202eb\n");
        let letters = "Bücher 注文 שלום हिन्दी 📚";
        assert_eq!([escape(letters), printable(letters)], [letters; 2]);
    }

    #[test]
    fn printable_json_keeps_its_meaning() {
        let name = "a\u{9b}\u{202e}\u{e0041}";
        let json = printable(&serde_json::to_string(name).unwrap());
        assert!(json.is_ascii(), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), name);
    }
}
