//! Parses and validates a configuration. An error has the line, the field and a fix.

use leasehold_service::config::ConfigError;
use leasehold_service::config::read::{
    FieldError, ListenerLocation, Location, addresses_conflict, check_listener, expand, locations, parse,
};
use serde::Deserialize;

use super::{Config, parse_upstream};

/// Inline, so that the deserializers are compiled in the calling crate, which is not optimised. They are a megabyte of code.
#[inline]
pub(super) fn config(file: &str, text: &str) -> Result<Config, ConfigError> {
    let text = &expand(file, text)?;
    let mut config: Config = parse(file, text, "upstreams: [http://127.0.0.1:7600]")?;
    let locations: Locations = locations(text);
    for (address, written) in config.upstreams.iter_mut().zip(&locations.upstreams) {
        if let Ok(with_scheme) = parse_upstream(written, config.tls.is_some()) {
            *address = with_scheme;
        }
    }
    let (clients, admin) = (listen(locations.clients), listen(locations.admin));
    check(&config, clients, admin).map_err(|error| error.in_file(file))?;
    Ok(config)
}

fn check(config: &Config, clients: Option<Location>, admin: Option<Location>) -> Result<(), FieldError> {
    let listens = &config.clients;
    let tls = config.tls.is_some();
    check_listener("admin.listen", admin, config.admin.listen, config.admin.plaintext, tls)?;
    if let Some(node) = config.tls_upstream_without_certificates() {
        return Err(FieldError {
            field: "upstreams",
            place: None,
            message: format!("{node} needs certificates, and there are none"),
            fix: "name them in a section tls: ca, certificate and key".to_owned(),
        });
    }
    let Some(addr) = listens.listen else {
        return if listens.unix.is_some() {
            Ok(())
        } else {
            Err(FieldError {
                field: "clients",
                place: clients,
                message: "no client listener".to_owned(),
                fix: "write listen: 127.0.0.1:7680, or unix: with the path of a socket".to_owned(),
            })
        };
    };
    check_listener("clients.listen", clients, addr, listens.plaintext, tls)?;
    if addresses_conflict(addr, config.admin.listen) {
        return Err(FieldError {
            field: "admin.listen",
            place: admin,
            message: format!("{addr} is the clients' address already"),
            fix: "give operators a port of their own, for example 127.0.0.1:7682".to_owned(),
        });
    }
    Ok(())
}

/// The fields that are validated against each other, as they appear in the file.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Locations {
    upstreams: Vec<String>,
    clients: Option<ListenerLocation>,
    admin: Option<ListenerLocation>,
}

fn listen(listener: Option<ListenerLocation>) -> Option<Location> {
    listener.and_then(ListenerLocation::listen)
}
