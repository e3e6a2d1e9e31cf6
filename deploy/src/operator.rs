//! The `operator` command: a controller for [`BalsaCluster`] resources.
//!
//! Each reconciliation reads a snapshot, computes a pure plan from it, and executes the plan. The operator
//! keeps no state in memory, so it can stop at any point.
//!
//! - A new Pod template takes effect only after the settings check. Until then, all objects follow the
//!   *accepted* configuration, which is stored in the resource's status.
//! - A template that passes the check can still fail to run. The operator then returns to the previous one.
//! - The StatefulSet's update strategy is `OnDelete`, so only the operator restarts Pods, in the order of
//!   [`upgrade::next_restart`](crate::upgrade::next_restart).
//! - A compare-and-swap of the status precedes all other writes, and records the Pod to restart. Two
//!   operators therefore never choose different Pods, and need no leader election.

mod snapshot;

mod accepted;
mod candidate;
mod check;
mod plan;
mod record;
mod report;
mod rollout;

mod execute;
mod metrics;

use crate::context::{Context, failed};
use crate::objects::{INSTANCE, MANAGED_BY};
use crate::resource::BalsaCluster;
use crate::{Failure, Outcome};
use futures_util::StreamExt;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::api::PartialObjectMeta;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, Client, Resource, ResourceExt};
use metrics::Metrics;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The operator's name as a field manager, in labels and in Events.
pub(crate) const MANAGER: &str = "balsa-operator";
/// The interval between reconciliations. Only polling reveals a new leader or backup, or a changed Secret.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// The interval between reconciliations while the cluster is changing, or after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The delay that merges a burst of watch events into one reconciliation.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// The number of resources that one controller reconciles at a time.
const CONCURRENCY: u16 = 8;
/// The timeout for one reconciliation, which also limits the age of the snapshot that it acts on.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(30);

/// Options of the `operator` command.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Comma-separated namespaces to manage [default: the current namespace]
    #[arg(long, value_delimiter = ',', value_name = "NAMESPACES")]
    pub watch: Vec<String>,
    /// Manage all namespaces
    #[arg(long, conflicts_with = "watch")]
    pub all_namespaces: bool,
    /// Image for new clusters that do not name one. Existing clusters keep theirs
    #[arg(long, value_name = "IMAGE", default_value = concat!("balsa:", env!("CARGO_PKG_VERSION")))]
    pub default_image: String,
    /// Comma-separated image pull secrets for new clusters. They must exist in the cluster's namespace
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub default_pull_secrets: Vec<String>,
    /// Address for /metrics and /livez
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8080")]
    pub listen: SocketAddr,
}

struct Operator {
    context: Context,
    defaults: snapshot::Defaults,
    metrics: Metrics,
}

/// Runs the operator until it receives SIGTERM or SIGINT.
pub async fn run(context: Context, args: Args) -> Outcome<()> {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();

    // Each watched namespace gets its own controller. `None` stands for all namespaces.
    let namespaces = match &args.watch[..] {
        _ if args.all_namespaces => vec![None],
        [] => vec![Some(context.namespace.as_str())],
        names => names.iter().map(|name| Some(name.as_str())).collect(),
    };
    let controllers: Vec<_> =
        namespaces.into_iter().map(|namespace| controller(&context.client, namespace)).collect();

    let metrics = Metrics::new(controllers.iter().map(Controller::store).collect())
        .map_err(|error| failed("register the metrics", &error))?;
    let server = metrics.clone().serve(args.listen);

    let defaults = snapshot::Defaults { image: args.default_image, pull_secrets: args.default_pull_secrets };
    let operator = Arc::new(Operator { context, defaults, metrics });
    let results = controllers.into_iter().map(|controller| {
        controller.run(reconcile, |_, _, _| Action::requeue(RETRY_INTERVAL), operator.clone()).boxed()
    });
    let reconciling = futures_util::stream::select_all(results).for_each(async |result| match result {
        Ok(_) | Err(kube::runtime::controller::Error::ObjectNotFound(_)) => {}
        Err(error) => tracing::warn!(error = &error as &dyn std::error::Error, "will retry"),
    });

    tokio::select! {
        () = reconciling => Ok(()),
        served = server => served.map_err(|error| failed(&format!("listen on {}", args.listen), &error)),
    }
}

/// Creates a controller that reconciles a resource whenever it, its StatefulSet or one of its Pods changes.
fn controller(client: &Client, namespace: Option<&str>) -> Controller<BalsaCluster> {
    let labelled = |selector: &str| watcher::Config::default().labels(selector);
    let cluster_of = |pod: PartialObjectMeta<Pod>| {
        Some(ObjectRef::new(pod.labels().get(INSTANCE)?).within(&pod.namespace()?))
    };
    Controller::new(api(client, namespace), watcher::Config::default())
        .owns(
            api::<PartialObjectMeta<StatefulSet>>(client, namespace),
            labelled(&format!("{MANAGED_BY}={MANAGER}")),
        )
        .watches(api(client, namespace), labelled("app.kubernetes.io/name=balsa"), cluster_of)
        .with_config(Config::default().debounce(DEBOUNCE).concurrency(CONCURRENCY))
        .shutdown_on_signal()
}

fn api<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    namespace.map_or_else(|| Api::all(client.clone()), |namespace| Api::namespaced(client.clone(), namespace))
}

async fn reconcile(cluster: Arc<BalsaCluster>, operator: Arc<Operator>) -> Outcome<Action> {
    let _timer = operator.metrics.duration.start_timer();
    let mut context = operator.context.clone();
    context.namespace = cluster.namespace().unwrap_or_default();
    context.name = cluster.name_any();

    let work = async {
        let Some(snapshot) = snapshot::read(&mut context, &operator.defaults).await? else {
            return Ok(Action::await_change());
        };
        let state = execute::execute(&context, &snapshot, plan::plan(&snapshot)).await?;
        let is_settled = state.is_some_and(|state| {
            !state.reason.is_progress() && state.reason != report::Reason::MembersNotReady
        });
        Ok(Action::requeue(if is_settled { POLL_INTERVAL } else { RETRY_INTERVAL }))
    };

    let result = tokio::time::timeout(RECONCILE_TIMEOUT, work).await;
    let result = result.unwrap_or_else(|_| Err(Failure("the reconciliation timed out".into())));
    if let Err(failure) = &result {
        operator.metrics.errors.inc();
        // This fails too if the API server is down. The next attempt follows in either case.
        let _ = tokio::time::timeout(RECONCILE_TIMEOUT, execute::report_failure(&context, failure)).await;
    }
    result
}
