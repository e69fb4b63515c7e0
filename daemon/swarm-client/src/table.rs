//! Tables in the format of the docker command: columns as wide as their widest cell, three spaces
//! between them.

use crate::escape;

/// A table with a header row.
#[derive(Clone, Debug)]
pub struct Table<const COLUMNS: usize> {
    rows: Vec<[String; COLUMNS]>,
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    /// Creates a table that has only the header row.
    pub fn new(header: [&str; COLUMNS]) -> Self {
        Self {
            rows: vec![header.map(str::to_owned)],
        }
    }

    /// Adds a row. Control characters are escaped, so that a cell cannot forge further rows.
    pub fn row(&mut self, cells: [String; COLUMNS]) {
        self.rows.push(cells.map(|cell| escape::single_line(&cell)));
    }

    /// Returns the header row.
    pub fn header(&self) -> impl Iterator<Item = &str> {
        self.rows.first().into_iter().flatten().map(String::as_str)
    }

    /// Returns the rows below the header.
    pub fn rows(&self) -> impl Iterator<Item = &[String; COLUMNS]> {
        self.rows.iter().skip(1)
    }

    /// Returns the text, without a newline at the end.
    pub fn render(&self) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        table.add_rows(&self.rows);
        for column in table.column_iter_mut() {
            column.set_padding((0, 3));
        }
        table.trim_fmt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_cannot_start_a_row() {
        let mut table = Table::new(["NAME", "ID"]);
        table.row(["a\nb".into(), "1".into()]);
        assert_eq!(table.render(), "NAME   ID\na\\nb   1");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = Table::new(["NETWORK ID", "NAME", "DRIVER"]);
        table.row([
            "1b5b8be20cab".into(),
            "docker_gwbridge".into(),
            "bridge".into(),
        ]);
        table.row(["ay93svswep4z".into(), "ingress".into(), String::new()]);
        let expected = "\
NETWORK ID     NAME              DRIVER
1b5b8be20cab   docker_gwbridge   bridge
ay93svswep4z   ingress";
        assert_eq!(table.render(), expected);
    }
}
