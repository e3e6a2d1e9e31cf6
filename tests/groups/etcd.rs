//! The etcd API, beside etcd and with its clients.

suite!(etcd_same needs "etcd" { gate: "--quick", long: "" });
suite!(etcd_robust needs "go" { gate: "--quick", long: "" });
suite!(etcd_partition needs "base root go" { gate: "--quick", long: "" });
suite!(etcd_migrate needs "base root go" { gate: "--quick", long: "" });
