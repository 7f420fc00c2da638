//! The kit for end-to-end tests: processes that stop with their test, nodes, clusters, clients, load, and a checker for
//! over-admission.
//!
//! Everything listens on loopback, mostly on an address unique to the test process. Every wait has a deadline, and a
//! failed test prints its processes' output. The kit contains no limiter logic.

pub mod binary;
pub mod browser;
pub mod certs;
pub mod cluster;
pub mod collector;
pub mod edge;
pub mod example;
pub mod files;
pub mod grpc;
pub mod links;
pub mod load;
pub mod machine;
pub mod metrics;
pub mod node;
pub mod regions;
pub mod require;
pub mod upstream;

pub use browser::Browser;
pub use clock::{Deadline, Timeline};
pub use cluster::TestCluster;
pub use disk::SmallDisk;
pub use edge::TestEdge;
pub use http::{Http, Reply};
pub use leasehold_chaos::kit::{bound, clock, disk, faketime, http, ports, process, process_setup};
pub use links::Links;
pub use load::Load;
pub use node::TestNode;
pub use ports::{localhost_port, own_port};
pub use process::Process;
pub use process_setup::ProcessSetup;
pub use require::{is_required, require};
pub use upstream::Upstream;
