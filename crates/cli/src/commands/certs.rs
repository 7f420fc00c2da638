//! `leasehold certs`: creates a CA, certificates and API keys, for users without their own PKI.

mod files;
mod key;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::{Subcommand, ValueEnum};
use leasehold_identity::issue::{self, Issued, Validity};
use leasehold_identity::{Domains, Name, Role, is_name};
use leasehold_service::files::read_text;
use serde_json::json;

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use files::{Mode, write_new};

/// A larger PEM file is refused.
const PEM_BYTES_MAX: usize = 256 << 10;

const CA_CERTIFICATE: &str = "ca.pem";
const CA_KEY: &str = "ca.key";

/// What can be made.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a CA for a cluster. Distribute ca.pem and keep ca.key secret.
    Init(InitArgs),
    /// Issue a certificate for a node, a sidecar (edge), an admin or an observer.
    Issue(IssueArgs),
    /// Create an API key and add it to the file that `access.api_keys` names.
    Key(key::Args),
}

/// Arguments of `leasehold certs init`.
#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// The cluster's name, as `cluster.name` in the nodes' configuration.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    cluster: String,
    /// Where the files are written.
    #[arg(long, default_value = "certs", value_name = "DIR")]
    dir: PathBuf,
    /// How many days it is valid.
    #[arg(long, default_value_t = 3_650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Overwrite an existing CA. The new one does not trust the old one's certificates.
    #[arg(long)]
    force: bool,
}

/// Arguments of `leasehold certs issue`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "For example: leasehold certs issue node n1 --address n1.example --address 10.0.0.1\n             \
                  leasehold certs issue edge gateway-1 --domain api --domain web"
)]
pub(crate) struct IssueArgs {
    /// The holder's role.
    role: IssuedRole,
    /// The holder's name.
    #[arg(value_parser = parse_name)]
    name: String,
    /// A DNS name or IP address (SAN) for clients that verify host names, such as curl and Envoy. Repeatable.
    #[arg(long = "address", value_name = "NAME|IP")]
    addresses: Vec<String>,
    /// A domain that the holder may use, or `*` for all. Repeatable.
    #[arg(long = "domain", value_name = "DOMAIN")]
    domains: Vec<String>,
    /// Where the CA is, and where the files are written.
    #[arg(long, default_value = "certs", value_name = "DIR")]
    dir: PathBuf,
    /// The cluster, for a CA that `leasehold certs init` didn't make.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    cluster: Option<String>,
    /// How many days it is valid.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Overwrite existing files, to renew a certificate. Without --address, it keeps its addresses.
    #[arg(long)]
    force: bool,
}

/// Roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum IssuedRole {
    /// A node of the cluster.
    Node,
    /// A sidecar, or a service with the client library.
    Edge,
    /// An operator with full access.
    Admin,
    /// Read-only access, for people and Prometheus.
    Observer,
}

/// Runs the command.
pub(super) fn run(command: &Command, format: Format) -> Result<Outcome, Failure> {
    match command {
        Command::Init(args) => init(args, format),
        Command::Issue(args) => issue(args, format),
        Command::Key(args) => key::run(args, format),
    }
}

fn init(args: &InitArgs, format: Format) -> Result<Outcome, Failure> {
    let issued = issue::ca(&args.cluster, validity(args.days)).map_err(Failure::error)?;
    let (certificate, key) = (args.dir.join(CA_CERTIFICATE), args.dir.join(CA_KEY));
    write(&args.dir, [(&certificate, &issued.certificate), (&key, &issued.key)], args.force)?;
    let next_step = format!(
        "keep {} to yourself: anyone who has it can issue certificates\n\
         next: leasehold certs issue node NAME --dir {}",
        key.display(),
        args.dir.display()
    );
    let what = format!("a CA for cluster {}, for {} days", args.cluster, args.days);
    report(format, &what, &[certificate, key], &next_step);
    Ok(Outcome::Done)
}

fn issue(args: &IssueArgs, format: Format) -> Result<Outcome, Failure> {
    let ca =
        Issued { certificate: read(&args.dir.join(CA_CERTIFICATE))?, key: read(&args.dir.join(CA_KEY))? };
    let name = name(args, issue::cluster_of(&ca.certificate))?;
    let file = |extension: &str| args.dir.join(format!("{}-{}.{extension}", name.role, name.name));
    let (certificate, key) = (file("pem"), file("key"));
    let mut addresses = args.addresses.clone();
    if args.force && addresses.is_empty() {
        // A process loads the renewed certificate at once, and its clients would refuse one without their names.
        addresses = issue::addresses_of(&read_text(&certificate, PEM_BYTES_MAX).unwrap_or_default());
    }
    let validity = validity(args.days);
    let issued = issue::issue(&ca, &name, &addresses, validity).map_err(Failure::usage)?;
    write(&args.dir, [(&certificate, &issued.certificate), (&key, &issued.key)], args.force)?;
    if let Some(warning) = ca_expiry_warning(&ca, validity) {
        output::note(format!("warning: {warning}"));
    }
    let what = match name.role {
        Role::Edge => format!("{}, which may spend {}", name.display_name(), name.domains),
        Role::Node | Role::Admin | Role::Observer => name.display_name(),
    };
    let what = format!("a certificate for {what}, of cluster {}, for {} days", name.cluster, args.days);
    let what =
        if addresses.is_empty() { what } else { format!("{what}, valid for {}", addresses.join(", ")) };
    report(
        format,
        &what,
        &[certificate.clone(), key.clone()],
        &next_step(&name, &args.dir, &certificate, &key),
    );
    Ok(Outcome::Done)
}

/// Some if the CA expires a day or more before a certificate with this validity.
fn ca_expiry_warning(ca: &Issued, Validity { now, days }: Validity) -> Option<String> {
    let days_left = issue::ca_not_after(ca)?.saturating_sub(now).div_ceil(86_400);
    let when = match usize::try_from(days_left).ok()? {
        0 => "has expired".to_owned(),
        left => format!("expires within {}", output::plural(left, "day")),
    };
    (days_left < u64::from(days)).then(|| {
        format!(
            "the CA {when}, and clients such as Envoy and curl then reject this certificate; replace the CA"
        )
    })
}

/// The identity to put into the certificate.
fn name(args: &IssueArgs, cluster: Option<String>) -> Result<Name, Failure> {
    let unknown =
        || Failure::usage(anyhow!("the CA doesn't say which cluster it is for; give --cluster NAME"));
    let cluster = args.cluster.clone().or(cluster).ok_or_else(unknown)?;
    let role = match args.role {
        IssuedRole::Node => Role::Node,
        IssuedRole::Edge => Role::Edge,
        IssuedRole::Admin => Role::Admin,
        IssuedRole::Observer => Role::Observer,
    };
    let domains = match (role, args.domains.as_slice()) {
        (Role::Edge, []) => {
            let text = "a sidecar's certificate needs its domains; name each with --domain, or use --domain '*' for all";
            return Err(Failure::usage(anyhow!(text)));
        }
        (Role::Edge, named) => Domains::of(named.iter().map(String::as_str))
            .map_err(|error| Failure::usage(anyhow!("--domain: {error}")))?,
        (Role::Node | Role::Admin | Role::Observer, []) => Domains::All,
        (Role::Node | Role::Admin | Role::Observer, _) => {
            return Err(Failure::usage(anyhow!("--domain: only the role edge is bound to domains")));
        }
    };
    Ok(Name { cluster, role, name: args.name.clone(), domains })
}

fn next_step(name: &Name, dir: &Path, certificate: &Path, key: &Path) -> String {
    let ca = dir.join(CA_CERTIFICATE);
    match name.role {
        Role::Node | Role::Edge => format!(
            "next: copy {}, {} and {} there, and put into its configuration:\n\n\
             tls:\n  ca: /etc/leasehold/{CA_CERTIFICATE}\n  certificate: /etc/leasehold/{}\n  key: /etc/leasehold/{}",
            ca.display(),
            certificate.display(),
            key.display(),
            file_name(certificate),
            file_name(key)
        ),
        Role::Admin | Role::Observer => format!(
            "next: export LEASEHOLD_CA={} LEASEHOLD_CERT={} LEASEHOLD_KEY={}\n      \
             leasehold status --admin https://NODE:7602",
            ca.display(),
            certificate.display(),
            key.display()
        ),
    }
}

fn file_name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

/// Writes a world-readable certificate and an owner-only key. Files that exist keep their permissions.
fn write(dir: &Path, files: [(&PathBuf, &String); 2], force: bool) -> Result<(), Failure> {
    let [(certificate, text), (key, secret)] = files;
    let files = [(certificate, text.as_str(), Mode::Public), (key, secret.as_str(), Mode::Secret)];
    write_new(dir, &files, force)
}

fn read(path: &Path) -> Result<String, Failure> {
    read_text(path, PEM_BYTES_MAX).with_context(|| format!("cannot read {}", path.display())).map_err(
        |error| {
            Failure::usage(error).with_next_step(
                "make a CA first: leasehold certs init --cluster NAME; or name its folder with --dir",
            )
        },
    )
}

fn report(format: Format, what: &str, files: &[PathBuf], next_step: &str) {
    match format {
        Format::Json => output::json(&json!({ "files": files })),
        Format::Table | Format::Svg => {
            output::line(what);
            files.iter().for_each(|file| output::line(format!("  {}", file.display())));
            output::line(next_step);
        }
    }
}

fn validity(days: u32) -> Validity {
    Validity { now: leasehold_node::clock::wall().epoch_seconds(), days }
}

fn parse_name(text: &str) -> Result<String, String> {
    if is_name(text) {
        return Ok(text.to_owned());
    }
    Err("use a letter or digit, then letters, digits, _ . or -, 64 at most".to_owned())
}
