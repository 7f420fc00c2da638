//! Whole-product tests: one module a subject, real servers on free ports of the loopback.

mod arrows;
mod bounds;
mod certs;
mod clients;
mod cluster;
mod compat;
mod deploy;
mod edge;
mod edge_startup;
mod exact;
mod floods;
mod harness;
mod inputs;
mod leases;
mod life;
mod lifecycle;
mod llm_budget;
mod operators;
mod page;
mod proxies;
mod random;
mod ratelimit;
mod regions;
mod reload;
mod style;
mod traces;
