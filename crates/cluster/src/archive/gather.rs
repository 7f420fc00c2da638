//! Putting an archive together: each group's state from its leader, one after the other.
//!
//! Invariant: of each group the state is one leader's at one moment; the control group's is taken last, so that its rules
//! are at least as new as what any counter was charged under. Whoever reads slowly holds the gathering up, and memory holds
//! one state at its leader and a few pieces here.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::types::GroupId;
use leasehold_model::{NodeId, WallTime};
use leasehold_router::AttemptError;
use leasehold_wire::archive::{ARCHIVE_FORMAT, ArchiveHead, ArchivePart};
use leasehold_wire::peer::{Answered, ExportPiece, ExportRequest};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::export;
use super::file::{Encoder, Section, groups};
use crate::archive::export::Backups;
use crate::context::Context;
use crate::peers::calls;

/// How long a group's leader is looked for. An election takes under a second; one that is overloaded gets time.
const LEADER_WITHIN: Duration = Duration::from_secs(20);
/// How long a leader may take to encode its state, and how long one piece may take.
const PIECE_WITHIN: Duration = Duration::from_secs(20);
/// Pause before leaders are asked again.
const PAUSE: Duration = Duration::from_millis(100);
/// Pieces that wait for whoever reads the archive.
const WAITING_MAX: usize = 4;

/// The bytes of an archive as they are put together; ends after an error.
pub type ArchiveStream = mpsc::Receiver<Result<Bytes, SaveError>>;

/// Why an archive was not put together.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaveError {
    /// No leader answered for a group.
    #[error("{0} has no leader that answers; look at `leasehold shards`, then save again")]
    Leaderless(Section),
    /// A leader went away while it told its state.
    #[error("the leader of {0} became unreachable while it sent its state; save again")]
    BrokenOff(Section),
    /// The cluster isn't made yet.
    #[error("the cluster isn't made yet")]
    Forming,
    /// Another is being put together by this node.
    #[error("this node is saving another snapshot; try again when that is done")]
    Busy,
}

/// Puts an archive together, as fast as it is read.
pub(crate) fn start(backups: &Arc<Backups>, wall: WallTime) -> Result<ArchiveStream, SaveError> {
    let head = head(&backups.context, wall).ok_or(SaveError::Forming)?;
    let place = Arc::clone(&backups.saving).try_acquire_owned().map_err(|_| SaveError::Busy)?;
    let (to, stream) = mpsc::channel(WAITING_MAX);
    let backups = Arc::clone(backups);
    leasehold_task::spawn(async move {
        let _place = place;
        if let Err(error) = gather(&backups, &head, &to).await {
            tracing::warn!(%error, "a snapshot of the cluster was not saved");
            // Whoever reads may have gone.
            let _ = to.send(Err(error)).await;
        }
    });
    Ok(stream)
}

fn head(context: &Context, saved_at: WallTime) -> Option<ArchiveHead> {
    let control = context.control();
    let cluster = control.cluster()?;
    Some(ArchiveHead {
        format: ARCHIVE_FORMAT,
        cluster: cluster.id,
        name: context.name.clone(),
        saved_at,
        shards: cluster.shards,
        feature_level: control.feature_level(),
        program: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

type To = mpsc::Sender<Result<Bytes, SaveError>>;

async fn gather(backups: &Backups, head: &ArchiveHead, to: &To) -> Result<(), SaveError> {
    let mut encoder = Encoder::default();
    let begun = Instant::now();
    if !send(to, encoder.head(head)).await {
        return Ok(());
    }
    for group in groups(head.shards) {
        if !tell_group(backups, group, &mut encoder, to).await? {
            return Ok(());
        }
    }
    if send(to, encoder.end()).await {
        tracing::info!(seconds = begun.elapsed().as_secs(), "a snapshot of the cluster was sent");
    }
    Ok(())
}

/// Tells one group's state; whether anybody still reads.
async fn tell_group(
    backups: &Backups,
    group: GroupId,
    encoder: &mut Encoder,
    to: &To,
) -> Result<bool, SaveError> {
    let mut told = first_piece(backups, group).await?;
    let ExportPiece { node, applied, bytes, .. } = told;
    if !send(to, encoder.part(&ArchivePart { group: group.0, node, applied, bytes })).await {
        return Ok(false);
    }
    let mut offset = 0_u64;
    loop {
        offset = offset.saturating_add(u64::try_from(told.piece.len()).unwrap_or(u64::MAX));
        if !told.piece.is_empty() && !send(to, encoder.data(&told.piece)).await {
            return Ok(false);
        }
        if offset >= bytes {
            return Ok(send(to, encoder.hash()).await);
        }
        told = next_piece(backups, group, &told, offset).await?;
    }
}

/// One group's whole state, from its leader.
pub(crate) async fn state(backups: &Backups, group: GroupId) -> Result<Vec<u8>, SaveError> {
    let first = first_piece(backups, group).await?;
    let mut state = first.piece.to_vec();
    while let Some(offset) = u64::try_from(state.len()).ok().filter(|&offset| offset < first.bytes) {
        state.extend_from_slice(&next_piece(backups, group, &first, offset).await?.piece);
    }
    Ok(state)
}

/// The piece at `offset` of the export that `earlier` belongs to.
async fn next_piece(
    backups: &Backups,
    group: GroupId,
    earlier: &ExportPiece,
    offset: u64,
) -> Result<ExportPiece, SaveError> {
    let next =
        ask(backups, earlier.node, group, ExportRequest { export: Some(earlier.export), offset }).await.ok();
    next.filter(|next| !next.piece.is_empty() && next.bytes == earlier.bytes)
        .ok_or(SaveError::BrokenOff(Section::Group(group)))
}

async fn send(to: &To, bytes: Bytes) -> bool {
    to.send(Ok(bytes)).await.is_ok()
}

/// Looks for the group's leader and has it begin.
async fn first_piece(backups: &Backups, group: GroupId) -> Result<ExportPiece, SaveError> {
    let deadline = Instant::now() + LEADER_WITHIN;
    let request = ExportRequest { export: None, offset: 0 };
    while Instant::now() < deadline {
        for node in candidates(&backups.context, group) {
            match ask(backups, node, group, request).await {
                Ok(piece) => return Ok(piece),
                Err(AttemptError::NotLeader | AttemptError::Overloaded | AttemptError::Unknown) => {}
            }
        }
        sleep(PAUSE).await;
    }
    Err(SaveError::Leaderless(Section::Group(group)))
}

/// Those that may lead, the most probable first.
fn candidates(context: &Context, group: GroupId) -> Vec<NodeId> {
    let control = context.control();
    let mapped = group.shard().and_then(|shard| control.map().shards.get(usize::try_from(shard.0).ok()?));
    let named = context.runner.leader(group).into_iter().chain(mapped.and_then(|mapped| mapped.leader));
    let others = match (group.shard(), mapped) {
        (Some(_), mapped) => mapped.map(|mapped| mapped.replicas.clone()).unwrap_or_default(),
        (None, _) => control.nodes().keys().copied().collect(),
    };
    let mut candidates: Vec<NodeId> = Vec::new();
    for node in named.chain(others) {
        if context.connected(node) && !candidates.contains(&node) {
            candidates.push(node);
        }
    }
    candidates
}

async fn ask(
    backups: &Backups,
    node: NodeId,
    group: GroupId,
    request: ExportRequest,
) -> Result<ExportPiece, AttemptError> {
    if node == backups.context.node {
        return export::piece(backups, group, request).await;
    }
    let answer =
        backups.context.transport.call(node, calls::EXPORT, group, request.encode(), PIECE_WITHIN).await;
    match answer.ok().and_then(|answer| Answered::<ExportPiece>::decode(answer).ok()) {
        Some(Answered::Reply(piece)) => Ok(piece),
        Some(Answered::NotLeader { .. }) => Err(AttemptError::NotLeader),
        Some(Answered::Overloaded) => Err(AttemptError::Overloaded),
        Some(Answered::Unknown { .. }) | None => Err(AttemptError::Unknown),
    }
}
