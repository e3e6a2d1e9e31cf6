//! `GET /v1/top`: the heaviest callers and prefixes. It needs no quorum, so that it works in an overloaded
//! cluster.

use crate::error::HttpError;
use crate::extract::RequestHead;
use axum::Json;
use axum::http::Method;
use balsa_service::RequestContext;
use balsa_shell::http_call;
use balsa_store::access::ALL;
use balsa_store::command::Permission;
use balsa_tls::ClientTls;
use balsa_wire::usage::{NodeTraffic, TopAnswer, Traffic};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of callers, and of prefixes, in a response.
const ROWS_MAX: usize = 100;
/// How long another member may take to report its traffic.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the traffic that this node has served.
pub(crate) async fn local(
    context: RequestContext,
    head: RequestHead,
) -> Result<Json<NodeTraffic>, HttpError> {
    head.query(&[])?;
    context.authorize(Permission::Admin, ALL).await?;
    Ok(Json(context.service.traffic()))
}

/// Collects and ranks the traffic of all members.
pub(crate) async fn cluster(
    context: RequestContext,
    head: RequestHead,
) -> Result<Json<TopAnswer>, HttpError> {
    head.query(&[])?;
    context.authorize(Permission::Admin, ALL).await?;

    let status = context.status();
    let others: Vec<_> = status.members.iter().filter(|member| Some(member.id) != status.node).collect();
    let reports =
        join_all(others.iter().map(|member| fetch(&context, member.id.to_string(), &member.client_address)))
            .await;

    let mut rows = context.service.traffic().traffic;
    let mut missing = Vec::new();
    for (member, report) in others.iter().zip(reports) {
        match report {
            Ok(report) => rows.extend(report),
            Err(why) => missing.push(format!("the traffic of slot {} is missing: {why}", member.slot)),
        }
    }

    // A sum keeps the names of its first row. Ranking the pairs of caller and prefix first makes that each
    // caller's heaviest prefix, and each prefix's heaviest caller.
    let pairs = totals(&rows, usize::MAX, |row| (&row.caller, &row.address, &row.prefix));
    Ok(Json(TopAnswer {
        callers: totals(&pairs, ROWS_MAX, |row| (&row.caller, &row.address)),
        prefixes: totals(&pairs, ROWS_MAX, |row| &row.prefix),
        missing,
    }))
}

/// Fetches the traffic of the member `id`. The error is the reason that the response reports.
async fn fetch(context: &RequestContext, id: String, address: &str) -> Result<Vec<Traffic>, String> {
    let tls = context.service.tls().map(ClientTls::peers);
    let timeout = MEMBER_TIMEOUT.min(context.deadline() - context.trace.started);
    let response = http_call::call(tls, Method::GET, address, "/v1/top/local", Vec::new(), timeout).await;
    let (status, body) = response.map_err(|error| error.to_string())?;
    match serde_json::from_slice::<NodeTraffic>(&body) {
        Ok(report) if report.node == Some(id) => Ok(report.traffic),
        Ok(_) => Err(format!("another node responded at {address}")),
        Err(_) => Err(format!("{address} responded with {status}")),
    }
}

/// Adds up the rows of each group, and returns the heaviest sums. A sum keeps the names of its first row.
fn totals<'a, K: Ord>(rows: &'a [Traffic], limit: usize, group: impl Fn(&'a Traffic) -> K) -> Vec<Traffic> {
    let mut sums = BTreeMap::<K, Traffic>::new();
    for row in rows {
        sums.entry(group(row))
            .and_modify(|sum| sum.per_second.add(&row.per_second, 1.0))
            .or_insert_with(|| row.clone());
    }

    let mut sums: Vec<Traffic> = sums.into_values().collect();
    sums.sort_by(|one, other| other.per_second.weight().total_cmp(&one.per_second.weight()));
    sums.truncate(limit);
    sums
}
