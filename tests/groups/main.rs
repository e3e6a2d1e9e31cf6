//! The table of all suites, with one module for each group. `tests/run` has cargo-nextest select and schedule them,
//! as `.config/nextest.toml` says.

/// Registers a suite, as the test `GROUP::NAME::FORM` for each of its forms.
///
/// - `needs` names the tools and privileges that `.ci/provide` installs or checks first.
/// - `runs` is a shell command. The default is `tests/run NAME`, with dashes for underscores.
/// - The braces give the command's arguments in each form that includes the suite: `ci`, `gate` or `long`.
macro_rules! suite {
    ($name:ident $(needs $needs:literal)? $(runs $command:literal)? { $($form:ident: $arguments:literal),+ }) => {
        mod $name {
            const SUITE: crate::execution::Suite = crate::execution::Suite {
                path: module_path!(),
                needs: concat!($($needs)?),
                command: concat!($($command)?),
            };
            $(
                #[test]
                fn $form() {
                    SUITE.run(stringify!($form), $arguments);
                }
            )+
        }
    };
}

mod execution;

mod capacity;
mod etcd;
mod faults;
mod kubernetes;
mod libraries;
mod lint;
mod manual;
mod package;
mod simulation;
mod timing;
mod upgrade;
mod workspace;
