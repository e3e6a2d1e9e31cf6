//! etcd's Cluster service.

use super::call::Call;
use super::error::EtcdError;
use super::messages::{Member, MemberListRequest, MemberListResponse};
use balsa_wire::address::host_and_port;
use std::sync::Arc;

/// Handles etcd's `MemberList`, which lists the cluster's members.
pub(super) async fn list(
    call: Arc<Call>,
    request: MemberListRequest,
) -> Result<MemberListResponse, EtcdError> {
    call.ensure_revision().await?;
    if request.linearizable {
        call.context.confirm_read().await?;
    }
    let status = call.context.status();
    let scheme = if call.context.trace.connection.is_encrypted { "https" } else { "http" };
    let members = status.members.iter().map(|member| Member {
        ID: member.id.0,
        name: format!("balsa-{}", member.slot),
        peerURLs: vec![format!("{scheme}://{}", member.peer_address)],
        clientURLs: vec![format!("{scheme}://{}", etcd_address(&member.client_address, call.port_offset))],
        isLearner: !member.voter,
    });
    Ok(MemberListResponse { members: members.collect(), header: call.header(call.context.view().revision()) })
}

/// Returns a member's etcd address, assuming that its etcd port has the same offset from its client port as on this
/// node.
fn etcd_address(client_address: &str, port_offset: i32) -> String {
    let Some((host, port)) = host_and_port(client_address) else { return client_address.to_owned() };
    let port = i32::from(port).saturating_add(port_offset).clamp(1, i32::from(u16::MAX));
    format!("{host}:{port}")
}
