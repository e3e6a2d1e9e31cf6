# Development tasks. Run `just` (https://just.systems) to list them. Each recipe is a command that also works on its own.

set positional-arguments

[private]
default:
    @{{ just_executable() }} --list --unsorted

# Run a three-node cluster on this machine
[group('develop')]
dev *args:
    cargo run --release -- dev "$@"

# Test Raft, the log, the store and the engine
[group('develop')]
quick *args:
    cargo quick "$@"

# Run all tests
[group('develop')]
test *args:
    cargo test --workspace "$@"

# Format the Rust code
[group('develop')]
fmt:
    cargo fmt --all

# Check formatting, lints and dependencies (needs cargo-deny)
[group('develop')]
lint:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --features suites -- -D warnings
    cargo deny check bans licenses sources

# Build the API documentation, with warnings denied
[group('develop')]
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --document-private-items

# Build the manual as a site in target/site, and check its links
[group('develop')]
site:
    docs/site/build

# Regenerate the OpenAPI description, the CRD and the reference pages
[group('generate')]
reference:
    BALSA_BLESS=1 cargo test --workspace -- reference openapi

# Regenerate the chart's README
[group('generate')]
chart:
    python3 charts/readme.py

# Regenerate the crates' licence notices (needs `cargo install --locked --features cli cargo-about`)
[group('generate')]
licenses:
    cargo about generate --locked --workspace --fail --config deploy/licenses/about.toml deploy/licenses/crates.hbs | tr -d '\r' >deploy/licenses/crates.txt

# Run a group or a suite, or list them
[group('verify')]
suites *args:
    tests/run "$@"

# Simulate clusters under faults, for example with --hours 20
[group('verify')]
simulate *args:
    cargo run --release --package balsa-sim -- "$@"

# Run the property tests with fresh seeds
[group('verify')]
properties minutes="30":
    tests/meta/properties "$1"

# Run everything that must pass before a merge
[group('verify')]
ci:
    .ci/run

# Verify a commit with every suite
[group('verify')]
gate:
    tests/run all

# Compare the packaged build with etcd; try --help
[group('verify')]
benchmark *args:
    tests/benchmark "$@"

# Build the container image without Docker
[group('release')]
image *args:
    deploy/build-image "$@"

# Install Balsa on a local kind cluster
[group('release')]
kind-up *args:
    deploy/kind-up "$@"

# Build the release archives, the Debian package and the chart
[group('release')]
dist *args:
    deploy/dist "$@"
