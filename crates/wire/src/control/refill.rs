//! Converts the control group's record of which region may use each region's part of a global
//! refill rate.
//!
//! A part is `Held` by its region or `Reassigned` to the others. In the two phases between, nobody has it.
//! [`PartError`] is unrelated: it names an invalid field of a message.

use leasehold_control::refill::Phase;

use crate::part::{PartError, required};
use crate::proto::leasehold::storage::v1::{RefillPhase, RegionRefill};

pub(super) fn to_proto(region: u8, phase: Phase) -> RegionRefill {
    let phase = match phase {
        Phase::Held => RefillPhase::Held,
        Phase::Expiring => RefillPhase::Expiring,
        Phase::Reassigned => RefillPhase::Reassigned,
        Phase::Returning => RefillPhase::Returning,
    };
    RegionRefill { region: region.into(), phase: phase.into() }
}

pub(super) fn from_proto(proto: RegionRefill) -> Result<(u8, Phase), PartError> {
    let phase = match proto.phase() {
        RefillPhase::Unspecified => None,
        RefillPhase::Held => Some(Phase::Held),
        RefillPhase::Expiring => Some(Phase::Expiring),
        RefillPhase::Reassigned => Some(Phase::Reassigned),
        RefillPhase::Returning => Some(Phase::Returning),
    };
    Ok((required(u8::try_from(proto.region).ok(), "region")?, required(phase, "phase")?))
}
