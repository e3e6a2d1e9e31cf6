//! The README's test command, and its variants.

suite!(build runs
    "cargo test --workspace --locked --no-run --quiet && tests/harness/build"
    { ci: "", gate: "" });
// Only --show-output reveals that a passing test has skipped its checks.
suite!(cargo_test needs "base" runs
    "cargo test --workspace --locked --no-fail-fast -- --quiet --show-output"
    { ci: "", gate: "" });
suite!(testdata needs "testdata" runs
    "cargo test --workspace --locked --test raft --test check -- --ignored"
    { ci: "", gate: "" });
suite!(acceptance_tests runs
    "cargo test --workspace --locked --quiet --features suites --bin acceptance"
    { ci: "", gate: "" });
suite!(portable runs
    "cargo test --locked -p balsa-sys -p balsa-log --features balsa-sys/portable"
    { gate: "" });
suite!(properties runs "tests/meta/properties" { gate: "1", long: "" });
suite!(store_model runs
    "BALSA_MODEL_CASES=25000 cargo test --workspace --locked --test store against_model"
    { long: "" });
