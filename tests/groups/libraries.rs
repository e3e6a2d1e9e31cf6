//! The Rust, Python and TypeScript clients.

suite!(clients needs "base node" { ci: "--quick", gate: "--quick", long: "" });
suite!(client_packages needs "base node" { ci: "--quick", gate: "", long: "" });
