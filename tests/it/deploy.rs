//! What operators put around the program: manifests, alerts, a dashboard, the list of metrics. Each is read, and what it names
//! is looked for in the program itself.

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
