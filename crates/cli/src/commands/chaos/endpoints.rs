//! Connects to the user's own servers for `chaos --endpoint`, which measures them without injecting
//! faults.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use leasehold_chaos::{Endpoint, Response, Transport};

use crate::certificates::{ApiKey, Certificates};
use crate::failure::Failure;
use crate::remote::{ConnectOptions, Remote, server_url};

const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// The arguments of measure-only mode.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Measure only")]
#[group(skip)]
pub(super) struct Args {
    /// Start no cluster and inject no fault: send the traffic to this node or sidecar, which must have --rules in force.
    /// Repeatable.
    #[arg(long, value_name = "[REGION=]URL", requires = "rules")]
    endpoint: Vec<String>,
    /// Allow endpoints that are not on this machine. The requests are charged to their real counters.
    #[arg(long, requires = "endpoint")]
    allow_remote: bool,
    #[command(flatten)]
    certificates: Certificates,
    #[command(flatten)]
    api_key: ApiKey,
}

impl Args {
    pub(super) const fn are_given(&self) -> bool {
        !self.endpoint.is_empty()
    }

    /// The regions named in `--endpoint` flags.
    pub(super) fn regions(&self) -> Vec<String> {
        let named = self.endpoint.iter().filter_map(|given| Some(given.split_once('=')?.0.to_owned()));
        named.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Connects to every endpoint. A connection that breaks later is opened again for the next
    /// request.
    pub(super) async fn connect(&self) -> Result<Vec<Endpoint>, Failure> {
        let mut endpoints = Vec::new();
        for given in &self.endpoint {
            let (region, url) =
                given.split_once('=').map_or((None, &**given), |(region, url)| (Some(region), url));
            let full =
                server_url(url, "--endpoint", self.certificates.are_given()).map_err(Failure::usage)?;
            if !self.allow_remote && !is_local(&full) {
                let error = anyhow!("--endpoint: {full} is not a loopback address");
                return Err(
                    Failure::usage(error).with_next_step("add --allow-remote if you mean to put load on it")
                );
            }
            let options = ConnectOptions {
                url,
                flag: "--endpoint",
                certificates: &self.certificates,
                timeout: CONNECT_WITHIN,
            };
            let remote = Remote::connect(options).await?.with_key(&self.api_key)?;
            endpoints.push(Endpoint::new(full, region.map(str::to_owned), Box::new(remote)));
        }
        Ok(endpoints)
    }
}

fn is_local(url: &str) -> bool {
    let uri = url.parse::<http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

impl Transport for Remote {
    fn check<'a>(&'a self, headers: &'a [(&'a str, &'a str)], body: Bytes) -> Response<'a> {
        Box::pin(async move {
            let (status, body) = self.post("/v1/check", headers, body).await.map_err(io::Error::other)?;
            Ok((status.as_u16(), body))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::is_local;

    #[test]
    fn only_loopback_is_local() {
        assert!(["http://127.0.0.2:1", "https://[::1]:1", "http://localhost:1"].into_iter().all(is_local));
        assert!(!["http://192.0.2.1:1", "http://localhost.example:1", "http://"].into_iter().any(is_local));
    }
}
