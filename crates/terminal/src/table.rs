//! Rows under their titles, in as many columns as a terminal has.
//!
//! Invariant: no word is broken, so that whatever is shown can be copied. What doesn't fit beside the rest stands below it.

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

/// Lays rows out under their titles, in lines of at most [`COLUMNS`] as long as words are shorter.
///
/// Cells of several words go on in the next line where there is too little room, but for those of the first column, which say whose
/// row it is. Where that isn't enough either, the last columns follow in a table of their own, after the first column once more.
pub fn table(columns: &[Column], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: Vec<Vec<String>> =
        rows.into_iter().map(|row| row.iter().map(|cell| visible(cell)).collect()).collect();
    let narrowest: Vec<_> = (0..columns.len()).map(|column| narrowest(columns, &rows, column)).collect();
    let tables: Vec<_> =
        shares(&narrowest).iter().map(|share| lay_out(columns, &rows, &narrowest, share)).collect();
    tables.join("\n")
}

/// The width of a column that breaks no word, no number, and nothing of what rows are called.
fn narrowest(columns: &[Column], rows: &[Vec<String>], column: usize) -> usize {
    let cells = rows.iter().filter_map(|row| row.get(column)).map(String::as_str);
    let width = |text: &str| text.chars().count();
    let is_whole = column == 0 || columns[column].1 == CellAlignment::Right;
    let widest =
        |cell: &str| if is_whole { width(cell) } else { cell.split(' ').map(width).max().unwrap_or(0) };
    cells.map(widest).chain([width(columns[column].0)]).max().unwrap_or(0)
}

/// Which columns stand in which table: as many as have room, the first one in each.
fn shares(narrowest: &[usize]) -> Vec<Vec<usize>> {
    let mut shares = vec![vec![0]];
    let mut used = narrowest.first().copied().unwrap_or(0);
    for (column, width) in narrowest.iter().enumerate().skip(1) {
        if used + GAP + width > COLUMNS && shares.last().is_some_and(|share| share.len() > 1) {
            shares.push(vec![0]);
            used = narrowest[0];
        }
        used += GAP + width;
        shares.last_mut().expect("there is one").push(column);
    }
    shares
}

fn lay_out(columns: &[Column], rows: &[Vec<String>], narrowest: &[usize], share: &[usize]) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(share.iter().map(|column| columns[*column].0.to_uppercase()));
    table.add_rows(
        rows.iter().map(|row| share.iter().filter_map(|column| row.get(*column)).collect::<Vec<_>>()),
    );
    let cells = |width: usize| u16::try_from(width + GAP).unwrap_or(u16::MAX);
    for (shown, column) in table.column_iter_mut().zip(share) {
        shown.set_padding((0, 2)).set_cell_alignment(columns[*column].1);
    }
    if table.lines().any(|line| line.trim_end().chars().count() > COLUMNS) {
        for (shown, column) in table.column_iter_mut().zip(share) {
            shown.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(cells(narrowest[*column]))));
        }
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(cells(COLUMNS));
    }
    table.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}
