//! Files that a running server watches.

use std::fs;
use std::path::Path;

/// Replaces or creates a file atomically, as editors and deployment tools do.
///
/// # Panics
/// Its folder cannot be written to.
pub fn rename_over(path: &Path, text: &str) {
    let hidden = path.with_file_name(".new");
    fs::write(&hidden, text).expect("the folder is writable");
    fs::rename(hidden, path).expect("the folder is writable");
}
