# The jobs `lint`, `workspace` and `other-suites` together run each suite of .ci/run once. They run it as root, because it installs
# packages, and the fault tests need network namespaces and loop devices.
#
# Each test step has a shorter time limit than its job, which leaves time to save the caches.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  TOOLCHAIN: "1.100"

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchains
      - run: rustup toolchain install "$TOOLCHAIN" --profile minimal --component clippy,rustfmt && rustup default "$TOOLCHAIN"
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - uses: mamba-org/setup-micromamba@v3 # installs cargo-nextest, mdBook and cargo-deny
        with:
          init-shell: none
      # .ci/provide installs cargo-deny into a directory that rust-cache does not keep.
      - uses: actions/cache/restore@v5
        id: cargo-deny
        with:
          path: target/cargo-deny
          key: cargo-deny-${{ hashFiles('.ci/provide') }}
      - name: Run the suites
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run lint
        timeout-minutes: 100
      - name: Make the caches readable
        if: always()
        run: sudo chown -R "$USER" . ~/.cargo
      - uses: actions/cache/save@v5
        if: always() && steps.cargo-deny.outputs.cache-hit != 'true' && hashFiles('target/cargo-deny/bin/cargo-deny') != ''
        with:
          path: target/cargo-deny
          key: ${{ steps.cargo-deny.outputs.cache-primary-key }}

  workspace:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchains
      - run: rustup toolchain install "$TOOLCHAIN" --profile minimal && rustup default "$TOOLCHAIN"
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - uses: mamba-org/setup-micromamba@v3 # installs cargo-nextest
        with:
          init-shell: none
      - name: Run the suites
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run workspace
        timeout-minutes: 100
      - name: Make the caches readable
        if: always()
        run: sudo chown -R "$USER" . ~/.cargo

  released-binaries:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the previous release is built from its commit
      - uses: actions/cache/restore@v5
        id: cache
        with:
          path: target/released
          key: released-${{ hashFiles('tests/released/previous', 'tests/released/*/commit') }}
      - name: Build the previous release
        if: steps.cache.outputs.cache-hit != 'true'
        run: |
          rustup toolchain install "$TOOLCHAIN" --profile minimal && rustup default "$TOOLCHAIN"
          tests/released/build
      - uses: actions/cache/save@v5
        if: steps.cache.outputs.cache-hit != 'true'
        with:
          path: target/released
          key: ${{ steps.cache.outputs.cache-primary-key }}
      - uses: actions/upload-artifact@v7
        with:
          name: released
          path: target/released
          if-no-files-found: error # .ci/run would skip the checks that need them, and pass
          retention-days: 7

  other-suites:
    needs: released-binaries
    if: ${{ !cancelled() }} # most suites need no released binaries
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # includes the previous release
      - uses: ./.github/actions/toolchains
      - run: rustup toolchain install "$TOOLCHAIN" --profile minimal --component clippy,rustfmt && rustup default "$TOOLCHAIN"
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - uses: mamba-org/setup-micromamba@v3 # installs cargo-nextest, and Traefik for config-flow
        with:
          init-shell: none
      - uses: actions/download-artifact@v8
        if: needs.released-binaries.result == 'success'
        with:
          name: released
          path: target/released
      - run: mkdir -p target/released && chmod -R +x target/released # artifacts lose their file modes
      - name: Run the suites
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run --exclude lint --exclude workspace
        timeout-minutes: 100
      - name: Make the caches readable
        if: always()
        run: sudo chown -R "$USER" . ~/.cargo

  other-platforms:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install "$TOOLCHAIN" --profile minimal && rustup default "$TOOLCHAIN"
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
          key: ${{ matrix.runner }}
      - run: cargo test --workspace --features suites --locked --no-fail-fast
        timeout-minutes: 100
