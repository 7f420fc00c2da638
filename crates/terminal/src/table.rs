//! Lays out tables to fit the terminal width.
//!
//! Invariant: words are never split, so they can be copied. Columns that do not fit move to another table below.

use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Table, Width, presets};

use super::{COLUMNS, visible};

/// A column of a table: its title, and whether its cells are numbers.
pub type Column = (&'static str, CellAlignment);

/// Blanks between two columns.
const GAP: usize = 2;

/// A column of words.
pub const fn text(title: &'static str) -> Column {
    (title, CellAlignment::Left)
}

/// A column of numbers.
pub const fn number(title: &'static str) -> Column {
    (title, CellAlignment::Right)
}

/// Formats a table in at most [`COLUMNS`] characters per line, unless a word is longer.
///
/// Text cells wrap, except in the first column, which labels the row. If that is not enough, the last columns move to
/// another table that repeats the first column.
pub fn table(columns: &[Column], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: Vec<Vec<String>> =
        rows.into_iter().map(|row| row.iter().map(|cell| visible(cell)).collect()).collect();
    let narrowest: Vec<_> = (0..columns.len()).map(|column| narrowest(columns, &rows, column)).collect();
    let tables: Vec<_> =
        column_groups(&narrowest).iter().map(|group| lay_out(columns, &rows, &narrowest, group)).collect();
    tables.join("\n")
}

/// The smallest width that splits no word, number or row label.
fn narrowest(columns: &[Column], rows: &[Vec<String>], column: usize) -> usize {
    let cells = rows.iter().filter_map(|row| row.get(column)).map(String::as_str);
    let width = |text: &str| text.chars().count();
    let is_whole = column == 0 || columns[column].1 == CellAlignment::Right;
    let widest =
        |cell: &str| if is_whole { width(cell) } else { cell.split(' ').map(width).max().unwrap_or(0) };
    cells.map(widest).chain([width(columns[column].0)]).max().unwrap_or(0)
}

/// Splits the columns into groups that fit the terminal. Each group starts with the first column.
fn column_groups(narrowest: &[usize]) -> Vec<Vec<usize>> {
    let mut column_groups = vec![vec![0]];
    let mut used = narrowest.first().copied().unwrap_or(0);
    for (column, width) in narrowest.iter().enumerate().skip(1) {
        if used + GAP + width > COLUMNS && column_groups.last().is_some_and(|group| group.len() > 1) {
            column_groups.push(vec![0]);
            used = narrowest[0];
        }
        used += GAP + width;
        column_groups.last_mut().expect("there is one").push(column);
    }
    column_groups
}

fn lay_out(columns: &[Column], rows: &[Vec<String>], narrowest: &[usize], group: &[usize]) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(group.iter().map(|column| columns[*column].0.to_uppercase()));
    table.add_rows(
        rows.iter().map(|row| group.iter().filter_map(|column| row.get(*column)).collect::<Vec<_>>()),
    );
    let cells = |width: usize| u16::try_from(width + GAP).unwrap_or(u16::MAX);
    for (shown, column) in table.column_iter_mut().zip(group) {
        shown.set_padding((0, 2)).set_cell_alignment(columns[*column].1);
    }
    if table.lines().any(|line| line.trim_end().chars().count() > COLUMNS) {
        for (shown, column) in table.column_iter_mut().zip(group) {
            shown.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(cells(narrowest[*column]))));
        }
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(cells(COLUMNS));
    }
    table.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}
