//! The suites that judge a time or a rate. Each runs alone, and exits with 3 if only such a limit was missed.

suite!(histories needs "testdata" { gate: "--quick", long: "" });
suite!(cost needs "valgrind" { gate: "--quick", long: "" });
suite!(failover { ci: "--quick --only-kills", gate: "--quick", long: "" });
suite!(watch { gate: "--quick", long: "" });
suite!(leases { gate: "--quick", long: "" });
suite!(locks { gate: "--quick", long: "" });
suite!(overload { gate: "--quick", long: "" });
suite!(slow_follower { gate: "--quick", long: "" });
suite!(backup { gate: "--quick", long: "" });
suite!(million_keys { gate: "--quick", long: "" });
suite!(security needs "base root faketime" { gate: "--live", long: "" });
suite!(console needs "node chromium prometheus" { gate: "--quick", long: "" });
suite!(backup_objects needs "base root" { gate: "--quick", long: "" });
suite!(etcd_suites needs "base root go node java" { gate: "", long: "" });
