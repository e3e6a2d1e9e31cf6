//! Formatters, linters and other static checks.

suite!(format needs "go" runs ".ci/lint format" { ci: "", gate: "" });
suite!(patches runs
    "git apply --check tests/meta/injected-bugs/*.patch"
    { ci: "", gate: "" });
suite!(dependencies needs "cargo-deny" runs
    "cargo deny --locked check bans licenses sources"
    { ci: "", gate: "" });
suite!(clippy runs ".ci/lint rust" { ci: "", gate: "" });
suite!(javascript needs "node" runs ".ci/lint javascript" { ci: "", gate: "" });
suite!(scripts needs "linters" runs ".ci/lint scripts" { ci: "", gate: "" });
suite!(site needs "node" runs "docs/site/build" { ci: "", gate: "" });
suite!(client_library runs
    "cargo clippy --package balsa-client --no-default-features --locked --target-dir ${CARGO_TARGET_DIR:-target}/lint -- -D warnings"
    { ci: "", gate: "" });
suite!(go_vet needs "go" runs
    "go -C tests/acceptance/etcd/go vet ./client ./holder ./migrate ./partition ./robust && go -C tests/acceptance/peers vet ."
    { gate: "" });
suite!(rustdoc runs
    "RUSTDOCFLAGS='-D warnings' cargo doc --workspace --features suites --no-deps --locked --target-dir ${CARGO_TARGET_DIR:-target}/lint --document-private-items"
    { gate: "" });
