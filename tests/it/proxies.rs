//! Limits measured at the application, behind real Envoy, nginx, Caddy, HAProxy and Traefik running the files in `deploy/`.
//!
//! A request is admitted if it reaches the application, so a proxy that fails open counts against the limit. Tests
//! change the files' addresses, and lengthen timeouts and periods so that results do not depend on the machine's speed.
//! The measuring mode in [`replay`] keeps the shipped timeouts.

mod backend;
mod client;
mod examples;
mod ext_authz;
mod hostile;
mod oracle;
mod outage;
mod proxy;
mod recipes;
mod regions;
mod replay;
mod sites;
mod tls;
