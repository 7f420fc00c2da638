//! The gRPC service `leasehold.v1.Overrides`: sets, lists and removes the limits of single
//! customers.

use std::sync::Arc;

use leasehold_model::RulesVersion;
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::proto::leasehold::v1::overrides_server::{Overrides, OverridesServer};
use tonic::{Request, Response, Status};

use super::{AdminService, actor, admin_error_status, check_status};
use crate::{Admin, AdminError, bounds};

pub(in crate::grpc) fn overrides_server<A: Admin>(admin: Arc<A>) -> OverridesServer<AdminService<A>> {
    OverridesServer::new(AdminService { admin }).max_decoding_message_size(bounds::MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl<A: Admin> Overrides for AdminService<A> {
    async fn set_override(
        &self,
        request: Request<v1::SetOverrideRequest>,
    ) -> Result<Response<v1::OverrideResponse>, Status> {
        let actor = actor(&request);
        respond(self.admin.set_override(request.into_inner(), &actor).await)
    }

    async fn remove_override(
        &self,
        request: Request<v1::RemoveOverrideRequest>,
    ) -> Result<Response<v1::OverrideResponse>, Status> {
        let actor = actor(&request);
        respond(self.admin.remove_override(request.into_inner(), &actor).await)
    }

    async fn list_overrides(
        &self,
        request: Request<v1::ListOverridesRequest>,
    ) -> Result<Response<v1::ListOverridesResponse>, Status> {
        let overrides = self
            .admin
            .overrides(&request.get_ref().domain)
            .await
            .map_err(|error| admin_error_status(&error))?;
        Ok(Response::new(v1::ListOverridesResponse { overrides }))
    }
}

fn respond(result: Result<RulesVersion, AdminError>) -> Result<Response<v1::OverrideResponse>, Status> {
    let version = result.map_err(|error| {
        error.invalid_field().map_or_else(|| admin_error_status(&error), |invalid| check_status(&invalid))
    })?;
    Ok(Response::new(v1::OverrideResponse { rules_version: version.0 }))
}
