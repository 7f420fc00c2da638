//! The file that maps the names in existing certificates to roles.
//!
//! An environment variable names it, because nodes, sidecars and the command line all need the same map to
//! verify each other.

use std::path::PathBuf;

use leasehold_identity::RoleMap;
use serde::Deserialize;

use super::{FileError, read_file};
use crate::config::read::parse;
use crate::files::CONFIG_BYTES_MAX;

const VARIABLE: &str = "LEASEHOLD_ROLES";

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    cluster: String,
    roles: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    san: String,
    role: String,
    #[serde(default)]
    domains: Vec<String>,
}

/// Reads the file that `LEASEHOLD_ROLES` names. Without the variable the map is empty. Blocks on the disk.
///
/// # Errors
/// The file is unreadable or invalid.
pub fn role_map() -> Result<RoleMap, FileError> {
    let Some(path) = std::env::var_os(VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from) else {
        return Ok(RoleMap::default());
    };
    from_yaml(&read_file(VARIABLE, &path, CONFIG_BYTES_MAX, "it is empty")?).map_err(|message| FileError {
        field: VARIABLE,
        path,
        message,
    })
}

fn from_yaml(text: &str) -> Result<RoleMap, String> {
    let file: File = parse("line", text, "cluster: production").map_err(|error| error.to_string())?;
    let mut map = RoleMap::new(&file.cluster).map_err(|error| format!("cluster: {error}"))?;
    for (index, Entry { san, role, domains }) in file.roles.iter().enumerate() {
        let role = role.parse().map_err(|error| format!("roles[{index}].role: {error}"))?;
        map.push(san, role, domains).map_err(|error| format!("roles[{index}]: {error}"))?;
    }
    Ok(map)
}
