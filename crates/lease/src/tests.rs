//! Tests that span modules: the table of cells, and a model check of the ledger and the wallet together.

mod cells;
mod model;
