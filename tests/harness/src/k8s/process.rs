//! Inspects the processes of containers from the host. Needs root, and a Kubernetes cluster whose nodes run
//! on this machine, as with kind or the `KUBELAB` script.

use crate::failure::{Context, Failure, Outcome};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The data directory of the chart's nodes, as seen in the container.
const DATA: &str = "var/lib/balsa/data";

/// Returns the process of the node in this container (`containerd://ID`).
pub fn of_container(container: &str) -> Outcome<u32> {
    find(container, is_node)
}

/// Returns the peak resident memory of a container's only process, in MiB.
pub fn peak_memory_mib(container: &str) -> Outcome<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", find(container, lives)?))
        .context("read the process status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    Ok(peak.unwrap_or_default().trim().parse::<u64>().context("parse VmHWM")?.div_ceil(1024))
}

fn find(container: &str, matches: fn(u32) -> bool) -> Outcome<u32> {
    let id = container.rsplit('/').next().unwrap_or(container);
    let belongs = |pid: &u32| {
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        groups.contains(id)
    };
    let found = processes()?.into_iter().find(|pid| belongs(pid) && matches(*pid));
    found.ok_or_else(|| Failure(format!("this machine has no process of container {container}")))
}

/// Returns whether the process is running, and not a zombie.
pub fn lives(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("State:") && !line.contains('Z'))
}

/// Returns the node processes that have log files open, as (directory, process). A directory is identified by
/// device and inode.
pub fn writers() -> Outcome<BTreeSet<((u64, u64), u32)>> {
    let writer = |pid: u32| {
        let folder = fs::metadata(format!("/proc/{pid}/root/{DATA}")).ok()?;
        has_log_open(pid).then_some(((folder.dev(), folder.ino()), pid))
    };
    Ok(processes()?.into_iter().filter(|pid| is_node(*pid)).filter_map(writer).collect())
}

/// Returns the pairs of node processes that write to the same data directory.
pub fn shared_folders() -> Outcome<Vec<(u32, u32)>> {
    let writers: Vec<_> = writers()?.into_iter().collect();
    let pairs = writers.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    Ok(pairs.map(|pair| (pair[0].1, pair[1].1)).collect())
}

fn has_log_open(pid: u32) -> bool {
    let Ok(open) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let log = Path::new("/").join(DATA).join("log");
    open.flatten().any(|fd| fs::read_link(fd.path()).is_ok_and(|file| file.starts_with(&log)))
}

fn is_node(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "balsa-node")
}

fn processes() -> Outcome<Vec<u32>> {
    let all = fs::read_dir("/proc").context("list the processes of this machine")?;
    Ok(all.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}
