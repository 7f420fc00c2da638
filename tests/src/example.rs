//! The configuration files of `deploy/`, as users get them, with this test's addresses in place of the documented ones.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// Text of one of the examples' files, such as `envoy/rules.yaml`.
///
/// # Panics
/// When there is no such file.
#[must_use]
pub fn example(file: &str) -> String {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy")).join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Replaces `from` with `to`.
///
/// # Panics
/// If `from` is absent, so that a changed example cannot silently alter a test.
#[must_use]
pub fn replaced(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "the example has no {from:?}");
    text.replace(from, to)
}

/// Replaces each documented address, such as `127.0.0.1:7600`. `separator` is the text between host and port in the
/// file.
///
/// # Panics
/// If the text lacks one of the documented addresses.
#[must_use]
pub fn with_addresses(text: &str, separator: &str, addresses: &[(&str, SocketAddr)]) -> String {
    addresses.iter().fold(text.to_owned(), |text, (documented, address)| {
        let (host, port) = documented.rsplit_once(':').expect("a documented address has a port");
        replaced(
            &text,
            &format!("{host}{separator}{port}"),
            &format!("{}{separator}{}", address.ip(), address.port()),
        )
    })
}
