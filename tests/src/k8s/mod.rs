//! Balsa on a real Kubernetes cluster, through the tools that its users have: kubectl, helm, the chart, the image.
//!
//! [`Lab`] is the cluster and its tools, [`Namespace`] a temporary namespace in it, [`Release`] an installed chart and
//! queries about it, [`Load`] a Pod with the client's steady load, [`Forward`] a port-forward, [`Prometheus`] a server that
//! scrapes the release, [`deploy`] the deploy tool, and [`process`] this machine's view of the containers. Nothing here
//! waits for a fixed time: it polls a condition until a deadline.

mod attached;
mod command;
mod forward;
mod lab;
mod load;
mod namespace;
mod pod_watch;
pub mod process;
mod prometheus;
mod release;
mod tool;

pub use attached::Attached;
pub use command::run as run_command;
pub use forward::Forward;
pub use lab::Lab;
pub use load::{Load, LoadReport, Pause, Steady};
pub use namespace::Namespace;
pub use pod_watch::{Disruptions, PodWatch};
pub use prometheus::Prometheus;
pub use release::{Pod, Release, chart, is_401, released_chart};
pub use tool::deploy;

/// Selects the node Pods of a release.
pub const NODE_PODS: &str = "app.kubernetes.io/component=node";
/// The name that the tests give their release, and so its StatefulSet.
pub const NAME: &str = "balsa";
