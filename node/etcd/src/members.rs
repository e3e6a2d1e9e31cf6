//! etcd's Cluster service.
//!
//! Clients replace their endpoints with the URLs in the member list, so a member gets no URL rather than a
//! wrong one.

use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{Member, MemberListRequest, MemberListResponse};
use balsa_engine::status::{EtcdAddress, MemberStatus};
use std::sync::Arc;

/// Handles etcd's `MemberList`, which lists the cluster's members.
pub(crate) async fn list(
    call: Arc<Call>,
    request: MemberListRequest,
) -> Result<MemberListResponse, EtcdError> {
    call.ensure_revision().await?;
    if request.linearizable {
        call.context.confirm_read().await?;
    }

    let status = call.context.status();
    let scheme = |is_encrypted| if is_encrypted { "https" } else { "http" };
    // The etcd port serves both schemes, so the client can keep the one that it uses.
    let client_scheme = scheme(call.context.trace.connection.is_encrypted);
    let peer_scheme = scheme(call.context.service.has_cluster_key());

    let members = status.members.iter().map(|member| {
        let address = etcd_address(member, &status.members, call.port_offset);
        Member {
            ID: member.id.0,
            name: format!("balsa-{}", member.slot),
            peerURLs: vec![format!("{peer_scheme}://{}", member.peer_address)],
            clientURLs: address.iter().map(|address| format!("{client_scheme}://{address}")).collect(),
            isLearner: !member.voter,
        }
    });
    Ok(MemberListResponse {
        members: members.collect(),
        header: call.header(call.context.service.revision()),
    })
}

/// Returns the address of a member's etcd API.
///
/// A member has not reported its address if it has been unreachable since this node
/// started. The address is then inferred from its client address, provided that this gives the right result
/// for all reported addresses.
fn etcd_address(member: &MemberStatus, members: &[MemberStatus], port_offset: i32) -> Option<String> {
    let inferred = |member: &MemberStatus| with_port_offset(&member.client_address, port_offset);
    let is_inferable = |member: &MemberStatus| match &member.etcd_address {
        EtcdAddress::At(address) => inferred(member).as_ref() == Some(address),
        EtcdAddress::Disabled | EtcdAddress::Unknown => true,
    };

    match &member.etcd_address {
        EtcdAddress::At(address) => Some(address.clone()),
        EtcdAddress::Disabled => None,
        EtcdAddress::Unknown => inferred(member).filter(|_| members.iter().all(is_inferable)),
    }
}

/// Adds `offset` to the port of `HOST:PORT`. Returns `None` if the result is not a valid port.
pub fn with_port_offset(address: &str, offset: i32) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let port = u16::try_from(i32::from(port.parse::<u16>().ok()?) + offset).ok()?;
    (port != 0).then(|| format!("{host}:{port}"))
}
