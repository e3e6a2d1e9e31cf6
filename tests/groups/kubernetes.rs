//! The chart, the plugin and the operator, on a real cluster.

suite!(k8s_chart needs "kubernetes" { gate: "--quick", long: "" });
suite!(k8s_account needs "kubernetes" { gate: "--quick", long: "" });
suite!(k8s_metrics needs "kubernetes prometheus" { gate: "--quick", long: "" });
suite!(k8s_deploy needs "kubernetes" { gate: "--quick", long: "" });
suite!(k8s_heal needs "kubernetes" { gate: "--quick", long: "" });
suite!(k8s_quorum_loss needs "kubernetes prometheus" { gate: "--quick", long: "" });
suite!(k8s_security needs "kubernetes" { gate: "--quick", long: "" });
suite!(k8s_backup needs "kubernetes prometheus" { gate: "--quick", long: "" });
suite!(k8s_operator needs "kubernetes docker lua" { gate: "--quick", long: "" });
suite!(k8s_on_balsa needs "base kubernetes etcd" { gate: "--quick", long: "" });
