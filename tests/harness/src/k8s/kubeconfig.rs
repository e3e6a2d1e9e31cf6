//! Kubeconfig validation.
//!
//! Without a usable kubeconfig, kubectl and helm connect to `localhost:8080` or to the cluster that they run
//! in. The harness checks the kubeconfig before each command, because it disappears when a local cluster is
//! shut down.

use crate::failure::{Context, Failure, Outcome, ensure};
use serde_json::Value;
use std::ffi::OsStr;

/// Returns the API server of the current context. `paths` is a value of `KUBECONFIG`; as in kubectl, the
/// first file that defines something takes precedence.
pub fn server(paths: &OsStr) -> Outcome<String> {
    let mut files: Vec<Value> = Vec::new();
    for path in std::env::split_paths(paths).filter(|path| !path.as_os_str().is_empty()) {
        let what = format!("read the kubeconfig {}", path.display());
        files.push(serde_yaml::from_slice(&std::fs::read(&path).context(&what)?).context(&what)?);
    }
    ensure(!files.is_empty(), || "KUBECONFIG names no file".to_owned())?;
    let lacks = |what: &str| Failure(format!("the kubeconfig {} has no {what}", paths.display()));
    let field = |kind: &str, name: &str, field: &str| {
        let mut entries = files.iter().filter_map(|file| file[format!("{kind}s")].as_array()).flatten();
        let found = entries.find(|entry| entry["name"] == name).and_then(|entry| text(&entry[kind][field]));
        found.ok_or_else(|| lacks(&format!("{field} for the {kind} `{name}`")))
    };
    let context = files.iter().find_map(|file| text(&file["current-context"]));
    let cluster = field("context", context.ok_or_else(|| lacks("current context"))?, "cluster")?;
    Ok(field("cluster", cluster, "server")?.to_owned())
}

fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}
