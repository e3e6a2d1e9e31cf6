//! A harness for testing Balsa on a real Kubernetes cluster with kubectl, helm, the chart and the image.
//!
//! [`Lab`] is the Kubernetes cluster and its tools, and [`Namespace`] is a temporary namespace in it.
//! [`Release`] is an installed chart, [`Load`] is a Pod that generates steady load, and [`Forward`] is a
//! port-forward. [`Prometheus`] scrapes the release, [`S3Store`] stores its backups, [`deploy`] runs
//! `balsa-deploy`, and [`process`] inspects container processes from the host. All waits poll a condition
//! until a deadline.

mod attached;
mod command;
mod forward;
pub mod kubeconfig;
mod lab;
mod load;
mod namespace;
mod pod_watch;
pub mod process;
mod prometheus;
mod proxy;
mod release;
mod s3;
mod tool;

pub use attached::Attached;
pub use command::run as run_command;
pub use forward::Forward;
pub use lab::Lab;
pub use load::{Load, LoadReport, Pause, Steady};
pub use namespace::Namespace;
pub use pod_watch::{Disruptions, PodWatch};
pub use prometheus::Prometheus;
pub use proxy::Proxy;
pub use release::{Pod, Release, chart, is_401, released_chart};
pub use s3::S3Store;
pub use tool::{advised, deploy, deploy_with, documented, paste};

/// Selects the node Pods of a release.
pub const NODE_PODS: &str = "app.kubernetes.io/component=node";
/// The name of the Helm release in the tests, which is also the name of its StatefulSet.
pub const NAME: &str = "balsa";
