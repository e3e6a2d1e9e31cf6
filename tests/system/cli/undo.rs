//! The commands that people run after an accident. `tests/run undo` adds faults and other clients.

use super::values::Store;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;

const IMPORT: &str = "seq -w 2560 | sed 's/.*/k&=1/' | $balsa import shop/ - --format env";

#[tokio::test]
async fn an_operation_reports_all_its_revisions_and_a_part_of_it_is_noticed() -> Outcome<()> {
    let mut store = Store::start(&["--log-filter", "info", "--feature-level", "5"]).await?;
    let (_, hint) = store.sh(IMPORT, "").await?;
    assert!(hint.contains("run: balsa undo --revision 1-20 --prefix 'shop/' --cluster "), "{hint}");
    let (_, hint) = store.sh("$balsa delete-prefix shop/", "").await?;
    assert!(hint.contains("run: balsa undo --revision 21-23 --prefix 'shop/' --cluster "), "{hint}");
    let (_, warning) = store.sh("$balsa put shop/k0001 later; $balsa undo --revision 23", "").await?;
    assert!(
        warning.contains("only a part") && warning.contains("run: balsa undo --revision 21-23 --cluster "),
        "{warning}"
    );
    let (totals, hint) = store.sh("$balsa undo --revision 21-22,23", "").await?;
    assert!(
        totals.contains("1999 put, 0 deleted; left alone: 1 changed since, 0 leased, 560 already"),
        "{totals}"
    );
    assert!(hint.contains("run: balsa undo --revision 30-45 --cluster "), "{hint}");

    let lines =
        [r#"change="import" revisions="20""#, r#"revisions="21-23""#, r#"change="undo" revisions="45""#];
    eventually("the audit log", WAIT_TIMEOUT, async || {
        Ok(lines.iter().all(|line| store.log().contains(line)).then_some(()))
    })
    .await
}

#[tokio::test]
async fn going_back_says_what_it_reverts_and_which_zone_it_uses() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    store.sh("for value in 1 2 3; do $balsa put shop/a $value; done", "").await?;
    let (_, advice) = store.sh("! $balsa undo shop/ && ! $balsa undo shop/ --to 1", "").await?;
    assert_eq!(advice.matches("balsa undo --prefix 'shop/'").count(), 2, "{advice}");
    let (_, note) = store.sh("$balsa undo --prefix shop/ --to 1 --dry-run", "").await?;
    assert!(note.contains("reverts 2 later writes") && !note.contains("prefix is empty"), "{note}");
    let (_, note) = store.sh("$balsa undo --prefix '' --to 1 --dry-run", "").await?;
    assert!(note.contains("warning: the prefix is empty, so it covers every key"), "{note}");
    // East of Greenwich, the same digits are a time before the history.
    let script = r#"time=$($balsa history --prefix shop/ | tail -1 | cut -f2); TZ=JST-9 $balsa undo shop/a --to "${time%$1}""#;
    assert!(store.sh(script, "Z").await?.1.contains("in the local zone"));
    assert!(!store.sh(script, "").await?.1.contains("zone"));
    assert_eq!(store.sh("$balsa get shop/a", "").await?.0, "1\n");
    Ok(())
}

#[tokio::test]
async fn no_signal_leaves_a_copy_of_a_backup_behind() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    store.sh(&format!("{IMPORT}; $balsa backup file; mkfifo pipe; mkdir scratch"), "").await?;
    // The pipe delivers the start of the backup and stays open, so the command waits with a temporary copy.
    let script = r#"set -m; exec 3<>pipe; head -c 9000 file >&3
        copies() { find scratch -name incoming.backup; }
        TMPDIR=scratch $balsa ${1#* } & until [ "$(copies)" ] && [ -s "$(copies)" ]; do kill -0 $!; sleep 0.01; done
        kill -${1%% *} -- -$!; ! wait $!
        while [ "$(copies)" ]; do ((SECONDS < 20)); sleep 0.01; done"#;
    for signal in ["INT", "TERM", "HUP", "QUIT", "KILL"] {
        store.sh(script, &format!("{signal} export shop/ --from pipe")).await?;
        if signal != "KILL" {
            store.sh(script, &format!("{signal} restore pipe --data scratch/data")).await?;
        }
    }
    Ok(())
}
