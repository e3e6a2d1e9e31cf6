//! Earlier releases' data and programs, and upgrades from them.

suite!(released needs "base releases" { ci: "--quick", gate: "--quick", long: "" });
suite!(released_guides needs "base node go java nginx releases" { gate: "--quick", long: "" });
suite!(anonymous needs "base root releases" { ci: "--quick", gate: "--quick", long: "" });
suite!(k8s_upgrade needs "kubernetes" { gate: "--quick", long: "" });
