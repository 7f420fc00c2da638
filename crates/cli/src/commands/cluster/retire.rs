//! `leasehold members retire-region`: says what giving up a region loses, and does it with `--yes`.

use leasehold_wire::proto::leasehold::v1 as pb;

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, plural};
use crate::remote::AdminServer;

/// A region that will not return.
#[derive(Debug, clap::Args)]
pub(crate) struct RetireArgs {
    /// The region's name.
    region: String,
    /// Retire it. Without this flag the command only says what would be lost.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    server: AdminServer,
}

pub(super) fn retire(args: &RetireArgs, format: Format) -> Result<Outcome, Failure> {
    let request = pb::RetireRegionRequest { region: args.region.clone(), confirm: args.yes };
    let lost = args.server.call(request, async |client, request| client.retire_region(request).await)?;
    if format == Format::Json {
        output::json(&serde_json::json!({
            "region": args.region, "nodes": lost.nodes, "lost_shards": lost.lost_shards, "done": args.yes,
        }));
        return Ok(Outcome::Done);
    }
    let region = output::visible(&args.region);
    let loss = format!(
        "{} ({}) can never rejoin with their data. {} of {} shards start again empty, which forgets this \
         region's regional counters and the usage that no other region has received.",
        plural(lost.nodes.len(), "node"),
        output::visible(&lost.nodes.join(", ")),
        lost.lost_shards.len(),
        lost.shards,
    );
    let next = match args.yes {
        true => format!(
            "Region {region} is retired. Run `leasehold health` to see when its shards have all their replicas."
        ),
        false => format!(
            "Nothing was changed. Make sure that no node of {region} is running, and repeat this with --yes."
        ),
    };
    output::line((output::wrapped("", &loss) + &output::wrapped("", &next)).trim_end());
    Ok(Outcome::Done)
}
