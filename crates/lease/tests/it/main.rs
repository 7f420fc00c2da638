//! Both ends of the lease protocol together, through the public API.

mod bounds;
mod broker_dies;
mod leasing;
