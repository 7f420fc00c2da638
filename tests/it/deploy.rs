//! Checks the manifests, alerts, dashboard and metrics reference in `deploy/` against the real binary.

mod alerts;
mod compose;
mod dashboard;
mod guide;
mod kubernetes;
mod metrics;
mod program;
mod queries;
mod roles;
mod scrape;
mod systemd;
