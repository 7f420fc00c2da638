//! Algorithms, keys and rule files, through the public API.

mod golden;
mod keys;
mod mistakes;
mod properties;
mod rules;
mod rules_hostile;
