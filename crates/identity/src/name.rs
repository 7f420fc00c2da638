//! The identity of a certificate's holder, encoded as a URI among its subject alternative names:
//!
//! ```text
//! leasehold://CLUSTER/node/NAME
//! leasehold://CLUSTER/edge/NAME?domain=api&domain=web     or ?domain=* for every domain
//! leasehold://CLUSTER/admin/NAME
//! leasehold://CLUSTER/observer/NAME
//! ```
//!
//! Invariant: only this exact syntax is valid. There is no escape and no second spelling, so equal names are equal
//! bytes. An edge without a domain may spend nothing.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

const SCHEME: &str = "leasehold://";
const EVERY_DOMAIN: &str = "*";

/// The maximum length of a cluster or holder name, the same as for node names.
pub const NAME_BYTES_MAX: usize = 64;

/// The maximum number of domains of an edge. More would make the certificate too large for peers; use `*` instead.
pub const DOMAINS_MAX: usize = 64;

/// The maximum length of a domain name, as in rule files.
const DOMAIN_BYTES_MAX: usize = 128;

/// What a certificate's holder may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A node of the cluster: keeps counters, talks to other nodes, serves all others.
    Node,
    /// Spends leases: a sidecar, or a service with the client library.
    Edge,
    /// An operator who may change everything.
    Admin,
    /// An operator or metrics scraper with read-only access.
    Observer,
}

/// The identity in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// The cluster that it belongs to.
    pub cluster: String,
    /// Its role.
    pub role: Role,
    /// Its display name.
    pub name: String,
    /// The domains whose limits it may use.
    pub domains: Domains,
}

/// The rule domains that a caller may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Domains {
    /// Every domain.
    All,
    /// Only these.
    These(BTreeSet<String>),
}

/// Why a URI is not a valid identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// It has another scheme.
    #[error("it does not begin with {SCHEME}")]
    Scheme,
    /// The URI has the wrong number of path segments.
    #[error("it is not {SCHEME}CLUSTER/ROLE/NAME")]
    Shape,
    /// The role is unknown.
    #[error("{0:?} is not a role; there are node, edge, admin and observer")]
    Role(String),
    /// The cluster or holder name is invalid.
    #[error(
        "{0:?} is not a name; use a letter or digit, then letters, digits, _ . or -, {NAME_BYTES_MAX} bytes at most"
    )]
    Name(String),
    /// Only an edge is bound to domains.
    #[error("only the role edge is bound to domains")]
    DomainsOfOther,
    /// A query is only `domain=NAME`.
    #[error("{0:?} is not a domain; write ?domain=NAME, or ?domain=* for every domain")]
    Domain(String),
    /// More than [`DOMAINS_MAX`].
    #[error("more than {DOMAINS_MAX} domains; use ?domain=* for every domain")]
    TooManyDomains,
}

impl Role {
    /// The role's name in certificates and on the command line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Edge => "edge",
            Self::Admin => "admin",
            Self::Observer => "observer",
        }
    }
}

impl FromStr for Role {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let all = [Self::Node, Self::Edge, Self::Admin, Self::Observer];
        all.into_iter().find(|role| role.as_str() == text).ok_or_else(|| NameError::Role(text.to_owned()))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Domains {
    /// Parses a list of domains, in which `*` means all.
    ///
    /// # Errors
    /// If a domain is invalid, or there are too many.
    pub fn of<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self, NameError> {
        let mut these = BTreeSet::new();
        let mut all = false;
        for name in names {
            match name {
                EVERY_DOMAIN => all = true,
                name if is_domain(name) => drop(these.insert(name.to_owned())),
                other => return Err(NameError::Domain(other.to_owned())),
            }
            if these.len() > DOMAINS_MAX {
                return Err(NameError::TooManyDomains);
            }
        }
        Ok(if all { Self::All } else { Self::These(these) })
    }

    /// Whether `domain` is allowed.
    #[must_use]
    pub fn has(&self, domain: &str) -> bool {
        match self {
            Self::All => true,
            Self::These(these) => these.contains(domain),
        }
    }

    /// The list that [`Self::of`] parses.
    pub fn words(&self) -> impl Iterator<Item = &str> {
        let (all, these) = match self {
            Self::All => (Some(EVERY_DOMAIN), None),
            Self::These(these) => (None, Some(these)),
        };
        all.into_iter().chain(these.into_iter().flatten().map(String::as_str))
    }
}

/// Formats the list for messages: `domains api, web`.
impl fmt::Display for Domains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("every domain"),
            Self::These(these) if these.is_empty() => f.write_str("no domain"),
            Self::These(these) => {
                let names: Vec<_> = these.iter().map(String::as_str).collect();
                write!(f, "{} {}", if names.len() == 1 { "domain" } else { "domains" }, names.join(", "))
            }
        }
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(uri: &str) -> Result<Self, NameError> {
        let rest = uri.strip_prefix(SCHEME).ok_or(NameError::Scheme)?;
        let (path, query) = rest.split_once('?').map_or((rest, None), |(path, query)| (path, Some(query)));
        let mut parts = path.split('/');
        let (Some(cluster), Some(role), Some(name), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(NameError::Shape);
        };
        let role: Role = role.parse()?;
        let wrong = [cluster, name].into_iter().find(|part| !is_name(part));
        if let Some(wrong) = wrong {
            return Err(NameError::Name(wrong.to_owned()));
        }
        let domains = match (role, query) {
            (Role::Edge, None) => Domains::These(BTreeSet::new()),
            (Role::Edge, Some(query)) => domains_in(query)?,
            (Role::Node | Role::Admin | Role::Observer, None) => Domains::All,
            (Role::Node | Role::Admin | Role::Observer, Some(_)) => return Err(NameError::DomainsOfOther),
        };
        Ok(Self { cluster: cluster.to_owned(), role, name: name.to_owned(), domains })
    }
}

fn domains_in(query: &str) -> Result<Domains, NameError> {
    let names: Result<Vec<_>, _> = query
        .split('&')
        .map(|pair| pair.strip_prefix("domain=").ok_or_else(|| NameError::Domain(pair.to_owned())))
        .collect();
    Domains::of(names?)
}

/// The URI form.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}/{}", self.cluster, self.role, self.name)?;
        if self.role == Role::Edge {
            for (index, domain) in self.domains.words().enumerate() {
                write!(f, "{}domain={domain}", if index == 0 { '?' } else { '&' })?;
            }
        }
        Ok(())
    }
}

impl Name {
    /// The role and name for messages: `edge gateway-1`.
    #[must_use]
    pub fn display_name(&self) -> String {
        format!("{} {}", self.role, self.name)
    }
}

/// Whether `name` is a valid cluster or holder name.
#[must_use]
pub fn is_name(name: &str) -> bool {
    starts_alphanumeric(name)
        && name.len() <= NAME_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'))
}

fn is_domain(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-' | b':' | b'/');
    starts_alphanumeric(name) && name.len() <= DOMAIN_BYTES_MAX && name.bytes().all(plain)
}

fn starts_alphanumeric(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(uri: &str, expected: Result<(&str, Role, &str, &str), NameError>) {
        let read = uri.parse::<Name>();
        let info = read
            .as_ref()
            .map(|name| (name.cluster.clone(), name.role, name.name.clone(), name.domains.to_string()));
        let expected = expected
            .map(|(cluster, role, name, domains)| (cluster.into(), role, name.into(), domains.into()));
        assert_eq!(info.map_err(Clone::clone), expected, "{uri}");
    }

    #[test]
    fn a_name_is_a_cluster_a_role_and_a_holder() {
        check("leasehold://prod/node/n-1.a", Ok(("prod", Role::Node, "n-1.a", "every domain")));
        check("leasehold://prod/admin/ann", Ok(("prod", Role::Admin, "ann", "every domain")));
        check(
            "leasehold://prod/observer/prometheus",
            Ok(("prod", Role::Observer, "prometheus", "every domain")),
        );
    }

    #[test]
    fn an_edge_is_bound_to_the_domains_that_it_names_and_to_none_without() {
        check("leasehold://p/edge/e?domain=web&domain=api", Ok(("p", Role::Edge, "e", "domains api, web")));
        check("leasehold://p/edge/e?domain=a:b/c", Ok(("p", Role::Edge, "e", "domain a:b/c")));
        check("leasehold://p/edge/e?domain=*", Ok(("p", Role::Edge, "e", "every domain")));
        check("leasehold://p/edge/e", Ok(("p", Role::Edge, "e", "no domain")));
    }

    #[test]
    fn anything_else_is_no_name() {
        check("spiffe://prod/node/n", Err(NameError::Scheme));
        check("leasehold://prod/node", Err(NameError::Shape));
        check("leasehold://prod/node/n/x", Err(NameError::Shape));
        check("leasehold://prod/root/n", Err(NameError::Role("root".into())));
        check("leasehold://prod/Node/n", Err(NameError::Role("Node".into())));
        check("leasehold:///node/n", Err(NameError::Name(String::new())));
        check("leasehold://prod/node/n%31", Err(NameError::Name("n%31".into())));
        check("leasehold://prod/node/n?domain=api", Err(NameError::DomainsOfOther));
        check("leasehold://prod/edge/e?domains=api", Err(NameError::Domain("domains=api".into())));
        check("leasehold://prod/edge/e?domain=", Err(NameError::Domain(String::new())));
        check("leasehold://prod/edge/e?", Err(NameError::Domain(String::new())));
        check("leasehold://prod/edge/e?domain=a%2Fb", Err(NameError::Domain("a%2Fb".into())));
    }

    #[test]
    fn domains_are_bounded() {
        let many: Vec<_> = (0..=DOMAINS_MAX).map(|n| format!("d{n}")).collect();
        assert_eq!(Domains::of(many.iter().map(String::as_str)), Err(NameError::TooManyDomains));
        assert!(Domains::of(many.iter().skip(1).map(String::as_str)).is_ok());
    }

    proptest! {
        #[test]
        fn a_name_is_written_as_it_is_read(uri in "leasehold://[a-z]{1,4}/(node|edge|admin)/[a-z.]{1,4}(\\?domain=[*a-z]{1,3})?") {
            if let Ok(name) = uri.parse::<Name>() {
                prop_assert_eq!(name.to_string(), uri);
            }
        }

        #[test]
        fn no_text_can_panic(uri in ".{0,200}") {
            let _ = uri.parse::<Name>();
        }
    }
}
