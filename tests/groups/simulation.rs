//! The core without real processes: the simulator, the model checker, fuzzing and injected bugs.

suite!(simulator_tests runs
    "cargo test --workspace --locked --features suites --test simulation --test search --quiet"
    { ci: "", gate: "" });
suite!(simulate { ci: "--hours 2 --twice", gate: "--hours 50", long: "--hours 1500" });
suite!(model_check { gate: "--quick", long: "" });
suite!(fuzz { gate: "--quick", long: "" });
suite!(log_torture { gate: "--quick", long: "" });
suite!(store_life { gate: "--quick", long: "" });
suite!(injected_bugs {
    gate: "--quick commit-rule late-completion torn-tail-kept previous-not-authorized",
    long: ""
});
