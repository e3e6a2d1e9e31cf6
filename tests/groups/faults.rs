//! Real clusters under crashes, partitions, faulty disks and bad requests.

suite!(system_faults needs "base" runs
    "cargo test --workspace --locked --features suites --test system fault_injection:: -- --quiet --show-output"
    { ci: "", gate: "" });
suite!(nemesis needs "base root loop-devices" { ci: "--quick", gate: "--quick --minutes 6 --every-kind", long: "" });
suite!(degraded needs "base root loop-devices" { gate: "--quick", long: "" });
suite!(bad_input { ci: "--quick", gate: "--quick", long: "" });
suite!(noisy_client { ci: "--quick", gate: "--quick", long: "" });
suite!(undo { ci: "--quick --only-random", gate: "--quick", long: "" });
suite!(config_flow needs "base nginx watchers" { ci: "--quick", gate: "--quick", long: "" });
