//! Submits commands to the control group.
//!
//! Invariant: a node confirms a command once its own replica has applied it, so its caller reads what it wrote. Only a
//! replica that stays behind for [`APPLY_WAIT_MAX`] is not waited for.

use std::time::Duration;

use leasehold_control::{Command, Control, NodeRecord, Refusal, Reply};
use leasehold_model::RulesVersion;
use leasehold_router::{ControlReply, RequestError};
use tokio::time::{Instant, timeout_at};

use super::Router;

/// Bounds the wait of a node that has removed itself, or whose change another caller has undone at once.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(3);

impl Router {
    /// Submits a command to the control group. An unknown outcome is retried, which is safe for every
    /// command.
    ///
    /// # Errors
    /// [`RequestError`] says whether the command may have been applied.
    pub async fn command(&self, command: Command, deadline: Instant) -> Result<Reply, RequestError> {
        let reply = match self.control_reply(command.clone(), deadline).await? {
            ControlReply { reply: Reply::Refused(Refusal::RulesConflict(version)), repeated: true } => {
                self.resolve_conflict(&command, version, deadline).await?
            }
            ControlReply { reply: Reply::Refused(Refusal::NoSuchNode(_)), repeated: true }
                if matches!(command, Command::Forget { .. }) =>
            {
                Reply::Done
            }
            ControlReply { reply, .. } => reply,
        };
        let mut control = self.leaders().control.clone();
        let applied = control.wait_for(|control| !is_behind(control, &command, reply));
        // The command has committed, so its reply stands whatever the local replica does.
        let _ = timeout_at(deadline.min(Instant::now() + APPLY_WAIT_MAX), applied).await;
        Ok(reply)
    }

    /// As [`Self::command`], without waiting for the local replica. It says whether a refusal may be due to the command's
    /// own earlier attempt.
    pub(crate) async fn control_reply(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<ControlReply, RequestError> {
        self.core.command(command, self.host().timer.time(deadline)).await
    }

    /// A conditional rule change that was retried can conflict with its own first attempt. It counts as
    /// successful if the active rules equal the proposed ones.
    pub(super) async fn resolve_conflict(
        &self,
        command: &Command,
        version: RulesVersion,
        deadline: Instant,
    ) -> Result<Reply, RequestError> {
        let conflict = Ok(Reply::Refused(Refusal::RulesConflict(version)));
        let Command::Rules(change) = command else { return conflict };
        let mut control = self.leaders().control.clone();
        let caught_up = control.wait_for(|control| control.rules_version() >= version);
        let Ok(Ok(control)) = timeout_at(deadline, caught_up).await else {
            return Err(RequestError::Deadline);
        };
        let in_force = control.rules().get(&change.domain).map(|rules| &rules.text);
        if in_force == change.text.as_ref() { Ok(Reply::Rules(control.rules_version())) } else { conflict }
    }
}

/// Whether `control` lacks the effect of a command that got this reply.
fn is_behind(control: &Control, command: &Command, reply: Reply) -> bool {
    // A node that is still joining has no replica to wait for.
    if control.cluster().is_none() {
        return false;
    }
    match (reply, command) {
        (Reply::Rules(version), _) => control.rules_version() < version,
        (Reply::Map(epoch), _) => control.epoch() < epoch,
        (Reply::Done, Command::SetStanding { node, standing, .. }) => {
            control.nodes().get(node).is_some_and(|record| record.standing != *standing)
        }
        (Reply::Done, Command::Forget { node, .. }) => control.nodes().contains_key(node),
        (Reply::Done, Command::Retire { region, .. }) => {
            !control.nodes().values().filter(|record| record.region == *region).all(NodeRecord::is_retired)
        }
        (Reply::Done, Command::RaiseLevel { level, .. }) => control.feature_level() < *level,
        // A node that registers may get its replica only afterwards, and the planner runs on the leader.
        (Reply::Done | Reply::Refused(_), _) => false,
    }
}
