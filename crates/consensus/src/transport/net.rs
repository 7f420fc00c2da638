//! Selects real or simulated TCP under the same names, so that the simulation runs the production transport.

#[cfg(not(feature = "simulated"))]
pub(super) use tokio::net::{TcpListener, TcpStream};
#[cfg(feature = "simulated")]
pub(super) use turmoil::net::{TcpListener, TcpStream};
