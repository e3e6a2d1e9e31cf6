//! The watch stream of a caller without valid credentials. As in etcd, the stream opens, and each watch is
//! canceled with the reason. Only that makes jetcd log in again; it closes its watchers for good if the
//! stream itself fails.

use super::NO_WATCH;
use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{WatchRequest, WatchResponse};
use crate::protocol::Messages;
use futures_util::{StreamExt, TryStreamExt, future, stream};

/// Rejects the watches of a stream. At the call's deadline, the stream ends in a way that makes clients
/// reconnect with a new token.
pub(crate) fn reject(
    call: &Call,
    requests: Messages<WatchRequest>,
    why: &EtcdError,
) -> Messages<WatchResponse> {
    let response = WatchResponse {
        // A caller without permissions learns nothing about the cluster.
        header: Some(Default::default()),
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason: format!("rpc error: code = {:?} desc = {}", why.code, why.message),
        ..WatchResponse::default()
    };

    let deadline = Box::pin(tokio::time::sleep_until(call.context.deadline().into()));
    let responses =
        requests.try_filter_map(move |request| future::ok(request.create_request.map(|_| response.clone())));
    let responses = responses.take_until(deadline);

    // `take_result` tells the deadline apart from the end of the requests, which is no error.
    Box::pin(stream::unfold(Some(responses), async |responses| {
        let mut responses = responses?;
        match responses.next().await {
            Some(response) => Some((response, Some(responses))),
            None => responses.take_result().map(|()| (Err(EtcdError::stopped()), None)),
        }
    }))
}
