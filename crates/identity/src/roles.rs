//! Roles for certificates that have no `leasehold://` URI, by their DNS names or other URIs, such as SPIFFE ids.
//!
//! Invariant: the first entry that matches gives the role, and a certificate that matches none has no role. A `*` never
//! matches across a `.` of a DNS name or a `/` of a URI.

use x509_parser::extensions::GeneralName;

use crate::{Domains, NAME_BYTES_MAX, Name, NameError, Role, is_name};

/// Maps name patterns to roles. The default is empty.
#[derive(Clone, Debug, Default)]
pub struct RoleMap {
    cluster: String,
    entries: Vec<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    pattern: String,
    role: Role,
    domains: Domains,
}

/// An entry that cannot be used. Correct it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RoleMapError {
    /// The pattern is malformed.
    #[error(
        "{0:?} is not a pattern; write a DNS name or a URI, with at most one * in each label or path segment"
    )]
    Pattern(String),
    /// The role `edge` was given no domains.
    #[error("the role edge needs domains; list them, or write domains: ['*']")]
    NoDomains,
    /// A domain is invalid, or the role takes none.
    #[error(transparent)]
    Name(#[from] NameError),
}

impl RoleMap {
    /// An empty map for this cluster.
    ///
    /// # Errors
    /// The cluster's name is invalid.
    pub fn new(cluster: &str) -> Result<Self, NameError> {
        if !is_name(cluster) {
            return Err(NameError::Name(cluster.to_owned()));
        }
        Ok(Self { cluster: cluster.to_owned(), entries: Vec::new() })
    }

    /// Gives a role to certificates with a matching subject alternative name. A pattern with `://` is for URIs.
    ///
    /// # Errors
    /// [`RoleMapError`].
    pub fn push(&mut self, pattern: &str, role: Role, domains: &[String]) -> Result<(), RoleMapError> {
        let mut segments = pattern.split(if is_uri(pattern) { '/' } else { '.' });
        if pattern.is_empty()
            || !pattern.bytes().all(|byte| byte.is_ascii_graphic())
            || segments.any(|segment| segment.matches('*').count() > 1)
        {
            return Err(RoleMapError::Pattern(pattern.to_owned()));
        }
        let domains = match (role == Role::Edge, domains.is_empty()) {
            (true, true) => return Err(RoleMapError::NoDomains),
            (true, false) => Domains::of(domains.iter().map(String::as_str))?,
            (false, true) => Domains::All,
            // Only an edge can be restricted to domains.
            (false, false) => return Err(NameError::DomainsOfOther.into()),
        };
        self.entries.push(Entry { pattern: pattern.to_owned(), role, domains });
        Ok(())
    }

    pub(crate) fn find(&self, names: &[GeneralName<'_>]) -> Option<Name> {
        self.entries.iter().find_map(|Entry { pattern, role, domains }| {
            let name = display_name_of(names.iter().find_map(|name| matching(pattern, name))?);
            Some(Name { cluster: self.cluster.clone(), role: *role, name, domains: domains.clone() })
        })
    }
}

fn is_uri(pattern: &str) -> bool {
    pattern.contains("://")
}

fn matching<'a>(pattern: &str, name: &GeneralName<'a>) -> Option<&'a str> {
    match (is_uri(pattern), name) {
        (true, GeneralName::URI(uri)) => matches(pattern, uri, '/').then_some(uri),
        (false, GeneralName::DNSName(host)) => {
            matches(&pattern.to_ascii_lowercase(), &host.to_ascii_lowercase(), '.').then_some(host)
        }
        _ => None,
    }
}

fn matches(pattern: &str, name: &str, separator: char) -> bool {
    let (pattern, name) = (pattern.split(separator), name.split(separator));
    pattern.clone().count() == name.clone().count()
        && pattern.zip(name).all(|(pattern, segment)| match pattern.split_once('*') {
            Some((head, tail)) => {
                segment.len() >= pattern.len() && segment.starts_with(head) && segment.ends_with(tail)
            }
            None => pattern == segment,
        })
}

/// The name for logs and the audit log: a DNS name, or the path of a URI.
fn display_name_of(san: &str) -> String {
    let path = san.splitn(4, '/').last().unwrap_or(san).trim_start_matches(['*', '.']);
    let plain = |c: char| if c.is_ascii_alphanumeric() || "_-".contains(c) { c } else { '.' };
    path.chars().take(NAME_BYTES_MAX).map(plain).collect()
}

#[cfg(test)]
mod tests {
    use GeneralName::{DNSName, URI};

    use super::*;

    #[test]
    fn the_first_matching_entry_gives_the_role_and_a_star_stays_in_its_segment() {
        let mut map = RoleMap::new("prod").unwrap();
        map.push("node-*.example", Role::Node, &[]).unwrap();
        map.push("*.example", Role::Observer, &[]).unwrap();
        map.push("spiffe://corp/ns/*/sa/web", Role::Edge, &["api".to_owned()]).unwrap();
        for (name, expected) in [
            (DNSName("Node-1.example"), Some("node Node-1.example")),
            (DNSName("*.example"), Some("observer example")),
            (DNSName("node-1.other.example"), None),
            (DNSName("node-1.example.org"), None),
            (URI("node-1.example"), None),
            (URI("spiffe://corp/ns/shop/sa/web"), Some("edge ns.shop.sa.web")),
            (URI("spiffe://corp/ns/a/b/sa/web"), None),
            (URI("spiffe://corp/ns//sa/web"), None),
            (DNSName("spiffe://corp/ns/shop/sa/web"), None),
        ] {
            assert_eq!(map.find(&[name]).as_ref().map(Name::display_name).as_deref(), expected);
        }
        assert_eq!(map.push("a", Role::Edge, &[]), Err(RoleMapError::NoDomains));
        assert!(map.push("**.example", Role::Node, &[]).is_err());
    }
}
