//! Checks new files with an nginx configuration that includes them by an absolute path, as Debian's does.

use super::Lab;
use super::certificates::shell;
use balsa_harness::failure::{Context, Outcome, ensure};

const CHECK: &str = "nginx -e nginx.log -p . -t -c includes.conf";

/// Verifies for a file and for a directory that a typo is rejected, and that its correction is accepted.
pub(super) async fn check(lab: &Lab<'_>) -> Outcome<()> {
    let config = "pid includes.pid; events {} include $PWD/single/*; include $PWD/whole/*;";
    shell(lab, &format!(r#"mkdir single && echo "{config}" >includes.conf"#)).await?;

    for (directive, expected) in [("evn A;", 1), ("env A;", 0), ("evn B;", 1), ("env B;", 0)] {
        lab.client.put("includes/site", &directive).await.context("put")?;

        for target in ["includes/site single/site --raw", "includes/ whole/"] {
            let (code, said) = lab.run(&format!("sync {target} --once --check-in-place '{CHECK}'")).await?;
            ensure(code == expected, || {
                format!("sync {target} exited with {code} for `{directive}`: {said}")
            })?;
            shell(lab, CHECK).await?;
        }
    }
    Ok(())
}
