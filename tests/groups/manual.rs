//! What the manual and the API description show, with real hosts and identity providers.

suite!(docs needs "base node go java nginx zsh" { ci: "--quick", gate: "", long: "" });
suite!(user_input needs "base" { ci: "--quick", gate: "--quick", long: "" });
suite!(cli_output needs "base" { ci: "--quick", gate: "--quick", long: "" });
suite!(openapi needs "base root" { gate: "--quick", long: "" });
suite!(programs needs "base root node java nginx programs" { gate: "--quick", long: "" });
suite!(identity needs "base root java node" { ci: "--without-keycloak", gate: "--quick", long: "" });
