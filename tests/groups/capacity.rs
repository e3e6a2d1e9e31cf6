//! Memory and disk use over time.

suite!(soak { gate: "--quick", long: "" });
suite!(disk_growth { gate: "--quick", long: "" });
suite!(year needs "base root loop-devices faketime" { gate: "--quick", long: "" });
suite!(kubernetes_load { gate: "--quick --only balsa", long: "--only balsa" });
