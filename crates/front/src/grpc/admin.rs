//! The gRPC service `leasehold.v1.Admin`: rules, status and cluster operations.
//!
//! Invalid rules are `INVALID_ARGUMENT` with every error in the details, and a version conflict is `ABORTED`. Read-only
//! rules, operations that the cluster refuses, and cluster operations on a standalone node (`Alone`) are
//! `FAILED_PRECONDITION`. A failed write is `INTERNAL`.

mod cluster;
pub(super) mod overrides;
mod usage;

use std::pin::Pin;
use std::sync::Arc;

use leasehold_limit::rules::RuleError;
use leasehold_model::{RulesVersion, ShardId};
use leasehold_task::run_blocking;
use leasehold_wire::duration;
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::proto::leasehold::v1::admin_server::AdminServer;
use leasehold_wire::status;
use tokio_stream::{Stream, StreamExt};
use tonic::{Response, Status};

use super::check_status;
use crate::access::caller::may_see_values;
use crate::leases::{LEASES_DEFAULT, LEASES_MAX};
use crate::top_keys::{TOP_KEYS_DEFAULT, TOP_KEYS_MAX, TopKeysQuery};
use crate::{Admin, AdminError, Readiness, bounds};

/// Serves an [`Admin`] over gRPC.
#[derive(Debug)]
pub struct AdminService<A> {
    admin: Arc<A>,
}

/// The tonic server, with its message size limit.
#[must_use]
pub fn admin_server<A: Admin>(admin: Arc<A>) -> AdminServer<AdminService<A>> {
    AdminServer::new(AdminService { admin }).max_decoding_message_size(bounds::ADMIN_MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl<A: Admin> v1::admin_server::Admin for AdminService<A> {
    async fn get_rules(
        &self,
        request: tonic::Request<v1::GetRulesRequest>,
    ) -> Result<Response<v1::GetRulesResponse>, Status> {
        let domain = request.into_inner().domain;
        bounds::native_or_ratelimit_domain(&domain).map_err(|error| check_status(&error))?;
        let found = self.admin.rules_get(&domain);
        let (text, version) =
            found.ok_or_else(|| Status::not_found("domain: no rules of that name are in force"))?;
        Ok(Response::new(v1::GetRulesResponse { text, version: version.0 }))
    }

    async fn put_rules(
        &self,
        request: tonic::Request<v1::PutRulesRequest>,
    ) -> Result<Response<v1::PutRulesResponse>, Status> {
        let actor = actor(&request);
        let message = request.into_inner();
        check_rules_size(&message.text)?;
        let expected = message.expected_version.map(RulesVersion);
        let put = self.admin.rules_put(&message.text, expected, &actor).await;
        let version = put.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::PutRulesResponse { version: version.0 }))
    }

    async fn remove_rules(
        &self,
        request: tonic::Request<v1::RemoveRulesRequest>,
    ) -> Result<Response<v1::RemoveRulesResponse>, Status> {
        let actor = actor(&request);
        let v1::RemoveRulesRequest { domain, expected_version } = request.into_inner();
        bounds::native_or_ratelimit_domain(&domain).map_err(|error| check_status(&error))?;
        let removed = self.admin.rules_remove(&domain, expected_version.map(RulesVersion), &actor).await;
        let version = removed.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::RemoveRulesResponse { version: version.0 }))
    }

    async fn leases(
        &self,
        request: tonic::Request<v1::LeasesRequest>,
    ) -> Result<Response<v1::LeasesResponse>, Status> {
        let v1::LeasesRequest { domain, limit } = request.into_inner();
        let domain = usage::domain(&domain)?;
        let limit = usage::limit(limit, LEASES_DEFAULT, LEASES_MAX)?;
        let result = self.admin.leases(domain, limit).await.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(usage::leases(result)))
    }

    async fn top_keys(
        &self,
        request: tonic::Request<v1::TopKeysRequest>,
    ) -> Result<Response<v1::TopKeysResponse>, Status> {
        let (_, extensions, message) = request.into_parts();
        let v1::TopKeysRequest { domain, limit, show_values, this_node } = message;
        if show_values {
            may_see_values(extensions.get()).map_err(|error| check_status(&error))?;
        }
        let domain = usage::domain(&domain)?;
        let limit = usage::limit(limit, TOP_KEYS_DEFAULT, TOP_KEYS_MAX)?;
        let result = self.admin.top_keys(TopKeysQuery { domain, most: limit, show_values, this_node }).await;
        Ok(Response::new(result.map_err(|error| admin_error_status(&error))?.into()))
    }

    async fn validate_rules(
        &self,
        request: tonic::Request<v1::ValidateRulesRequest>,
    ) -> Result<Response<v1::ValidateRulesResponse>, Status> {
        let text = request.into_inner().text;
        check_rules_size(&text)?;
        Ok(Response::new(match run_blocking(&self.admin, move |admin| admin.rules_validate(&text)).await {
            Ok(domain) => v1::ValidateRulesResponse { domain, errors: Vec::new() },
            Err(errors) => v1::ValidateRulesResponse { domain: String::new(), errors: rule_errors(&errors) },
        }))
    }

    async fn rules_status(
        &self,
        _request: tonic::Request<v1::RulesStatusRequest>,
    ) -> Result<Response<v1::RulesStatusResponse>, Status> {
        let status = self.admin.rules_status();
        let domains = status.domains.into_iter().map(|domain| v1::DomainStatus {
            name: domain.name,
            rules: saturating_u64(domain.rules),
            overrides: saturating_u64(domain.overrides),
        });
        Ok(Response::new(v1::RulesStatusResponse {
            version: status.version.0,
            source: status.source,
            domains: domains.collect(),
            errors: rule_errors(&status.errors),
            reloads_accepted: status.reloads_accepted,
            reloads_refused: status.reloads_refused,
        }))
    }

    async fn status(
        &self,
        _request: tonic::Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        let status = self.admin.status().await;
        let (ready, not_ready_reason) = match status.readiness {
            Readiness::Ready => (true, String::new()),
            Readiness::NotReady(reason) => (false, reason),
        };
        Ok(Response::new(v1::StatusResponse {
            version: status.version,
            ready,
            not_ready_reason,
            uptime: Some(duration::to_proto(status.uptime)),
            keys: status.keys,
            allowed: status.allowed,
            over_limit: status.over_limit,
            unavailable: status.unavailable,
            state_hash: status.state_hash.map(|hash| format!("{hash:032x}")).unwrap_or_default(),
        }))
    }

    async fn cluster(
        &self,
        request: tonic::Request<v1::ClusterRequest>,
    ) -> Result<Response<v1::ClusterResponse>, Status> {
        let status = self
            .admin
            .cluster(request.into_inner().hashes)
            .await
            .map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(cluster::response(status)))
    }

    async fn audit(
        &self,
        _request: tonic::Request<v1::AuditRequest>,
    ) -> Result<Response<v1::AuditResponse>, Status> {
        let entries = self.admin.audit().map_err(|error| admin_error_status(&error))?;
        let entries = entries.into_iter().map(cluster::audit_entry).collect();
        Ok(Response::new(v1::AuditResponse { entries }))
    }

    async fn move_leader(
        &self,
        request: tonic::Request<v1::MoveLeaderRequest>,
    ) -> Result<Response<v1::MoveLeaderResponse>, Status> {
        let v1::MoveLeaderRequest { shard, to } = request.into_inner();
        let moved = self.admin.move_leader(ShardId(shard), &to).await;
        moved.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::MoveLeaderResponse {}))
    }

    async fn set_standing(
        &self,
        request: tonic::Request<v1::SetStandingRequest>,
    ) -> Result<Response<v1::SetStandingResponse>, Status> {
        let actor = actor(&request);
        let message = request.into_inner();
        let standing = cluster::standing(message.standing())
            .ok_or_else(|| status::invalid("standing", "name active, draining, leaving or dead"))?;
        let set = self.admin.set_standing(&message.member, standing, &actor).await;
        set.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::SetStandingResponse {}))
    }

    /// Declares a node dead even if that leaves shards without a quorum.
    async fn force_dead(
        &self,
        request: tonic::Request<v1::ForceDeadRequest>,
    ) -> Result<Response<v1::ForceDeadResponse>, Status> {
        let actor = actor(&request);
        let declared = self.admin.force_dead(&request.into_inner().member, &actor).await;
        declared.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::ForceDeadResponse {}))
    }

    /// Removes a node that holds no replicas from the member list.
    async fn forget(
        &self,
        request: tonic::Request<v1::ForgetRequest>,
    ) -> Result<Response<v1::ForgetResponse>, Status> {
        let actor = actor(&request);
        let forgotten = self.admin.forget(&request.into_inner().member, &actor).await;
        forgotten.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::ForgetResponse {}))
    }

    /// Declares all nodes of a lost region permanently dead. Without `confirm` this is a dry run.
    async fn retire_region(
        &self,
        request: tonic::Request<v1::RetireRegionRequest>,
    ) -> Result<Response<v1::RetireRegionResponse>, Status> {
        let (actor, message) = (actor(&request), request.into_inner());
        let retired = self.admin.retire_region(&message.region, message.confirm.then_some(&*actor)).await;
        let retired = retired.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::RetireRegionResponse {
            nodes: retired.nodes.iter().map(ToString::to_string).collect(),
            lost_shards: retired.lost_shards.iter().map(|shard| shard.0).collect(),
            shards: u32::try_from(retired.shards).unwrap_or(u32::MAX),
        }))
    }

    async fn raise_feature_level(
        &self,
        request: tonic::Request<v1::RaiseFeatureLevelRequest>,
    ) -> Result<Response<v1::RaiseFeatureLevelResponse>, Status> {
        let actor = actor(&request);
        let level = request.into_inner().level;
        let raised = self.admin.raise_feature_level((level != 0).then_some(level), &actor).await;
        let level = raised.map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::RaiseFeatureLevelResponse { level }))
    }

    type SaveSnapshotStream = Pin<Box<dyn Stream<Item = Result<v1::SaveSnapshotResponse, Status>> + Send>>;

    async fn save_snapshot(
        &self,
        _request: tonic::Request<v1::SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        let stream = self.admin.save_snapshot().map_err(|error| admin_error_status(&error))?;
        let result = stream.map(|result| match result {
            Ok(data) => Ok(v1::SaveSnapshotResponse { data }),
            Err(error) => Err(admin_error_status(&error)),
        });
        Ok(Response::new(Box::pin(result)))
    }
}

/// The caller's name for the audit log.
fn actor<T>(request: &tonic::Request<T>) -> String {
    crate::http::actor(request.extensions())
}

fn check_rules_size(text: &str) -> Result<(), Status> {
    bounds::at_most("text", text.len(), bounds::RULES_BYTES_MAX, "bytes")
        .map_err(|error| check_status(&error))
}

fn admin_error_status(error: &AdminError) -> Status {
    match error {
        AdminError::Invalid(errors) => status::invalid_rules(errors),
        AdminError::Conflict { .. } => Status::aborted(format!("expected_version: {error}")),
        AdminError::ReadOnly(_) | AdminError::Alone | AdminError::Refused(_) => {
            Status::failed_precondition(error.to_string())
        }
        AdminError::Failed(_) => Status::internal(error.to_string()),
        AdminError::NotFound(_) => Status::not_found(error.to_string()),
        AdminError::Unavailable(_) => Status::unavailable(error.to_string()),
    }
}

fn rule_errors(errors: &[RuleError]) -> Vec<v1::RuleError> {
    errors.iter().map(v1::RuleError::from).collect()
}

fn saturating_u64(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
