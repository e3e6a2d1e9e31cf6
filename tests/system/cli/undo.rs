//! The commands that people run after an accident. `tests/run undo` adds faults and other clients.

use super::values::Store;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;
use balsa_harness::keys::KeyFiles;
use balsa_harness::random::Random;
use std::collections::BTreeMap;

const IMPORT: &str = "seq -w 2560 | sed 's/.*/k&=1/' | $balsa import shop/ - --format env";

#[tokio::test]
async fn a_deletion_is_no_part_of_the_import_before_it() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let script = "seq -w 128 | sed 's/.*/k&=1/' | $balsa import shop/ - --format env
        $balsa delete-prefix shop/; $balsa undo --revision 2";
    let (_, said) = store.sh(script, "").await?;
    assert!(!said.contains("only a part"), "{said}");
    Ok(())
}

/// The history does not show whether the put was the import's last batch.
#[tokio::test]
async fn the_advice_about_a_possible_further_batch_changes_nothing() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let script = "seq -w 10000 | sed 's/.*/k&=1/' | $balsa import shop/ - --format env
        $balsa put shop/other kept; $balsa undo --revision 1";
    let (_, said) = store.sh(script, "").await?;
    let warning = said.lines().find(|line| line.contains("may be only a part")).expect(&said);
    let (_, arguments) = warning.split_once("run: balsa ").expect(warning);

    let (plan, _) = store.sh(&format!("$balsa {arguments}"), "").await?;
    assert!(plan.contains("shop/other"), "{plan}");
    let (value, _) = store.sh("$balsa get shop/other", "").await?;
    assert!(value.contains("kept"), "{value}");
    Ok(())
}

#[tokio::test]
async fn an_operation_reports_all_its_revisions_and_a_part_of_it_is_noticed() -> Outcome<()> {
    let mut store = Store::start(&["--log-filter", "info"]).await?;
    let (_, hint) = store.sh(&IMPORT.replace("2560", "12560"), "").await?;
    assert!(hint.contains("run: balsa undo --revision 1-2 --prefix 'shop/' --cluster "), "{hint}");
    let (_, hint) = store.sh("$balsa delete-prefix shop/", "").await?;
    assert!(hint.contains("run: balsa undo --revision 3-15 --prefix 'shop/' --cluster "), "{hint}");
    let (_, warning) = store.sh("$balsa put shop/k00001 later; $balsa undo --revision 15", "").await?;
    assert!(
        warning.contains("only a part") && warning.contains("run: balsa undo --revision 3-15 --cluster "),
        "{warning}"
    );
    let (totals, hint) = store.sh("$balsa undo --revision 3-14,15", "").await?;
    assert!(
        totals.contains("11999 put, 0 deleted; left alone: 1 changed since, 0 leased, 560 already"),
        "{totals}"
    );
    assert!(hint.contains("run: balsa undo --revision 18-19 --cluster "), "{hint}");

    let lines = [
        r#"change="import" revisions="2""#,
        r#"deleted=560 revision=15 revisions="15""#,
        r#"change="undo" revisions="19""#,
    ];
    eventually("the audit log", WAIT_TIMEOUT, async || {
        Ok(lines.iter().all(|line| store.log().contains(line)).then_some(()))
    })
    .await
}

#[tokio::test]
async fn going_back_says_what_it_reverts_and_needs_a_zone() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    store.sh("for value in 1 2 3; do $balsa put shop/a $value; done", "").await?;
    let (_, advice) = store.sh("! $balsa undo shop/ && ! $balsa undo shop/ --to 1", "").await?;
    assert_eq!(advice.matches("balsa undo --prefix 'shop/'").count(), 2, "{advice}");
    let (_, error) = store.sh("! $balsa undo --prefix shpo/ --to 1", "").await?;
    assert!(error.contains("has changed a key that starts with `shpo/`"), "{error}");
    let (_, note) = store.sh("$balsa undo --prefix shop/ --to 1 --dry-run", "").await?;
    assert!(note.contains("reverts 2 later writes"), "{note}");
    // East of Greenwich, the same digits are a time before the history.
    let script = r#"time=$($balsa history --prefix shop/ | tail -1 | cut -f2); TZ=JST-9 $balsa undo shop/a --to "${time%$1}""#;
    let rejected = store.try_sh(script, "Z").await?;
    assert!(
        !rejected.status.success() && String::from_utf8_lossy(&rejected.stderr).contains("in the local zone")
    );
    assert!(!store.sh(script, "").await?.1.contains("zone"));
    assert_eq!(store.sh("$balsa get shop/a", "").await?.0, "1\n");
    Ok(())
}

#[tokio::test]
async fn no_signal_leaves_a_copy_of_a_backup_behind() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    store.sh(&format!("{IMPORT}; $balsa backup file; mkfifo pipe; mkdir scratch"), "").await?;
    // The pipe delivers the start of the backup and stays open, so the command waits with a temporary copy.
    // `head` runs in the background, because a named pipe on macOS holds only 8 KiB.
    let script = r#"set -m; exec 3<>pipe; head -c 9000 file >&3 &
        copies() { find scratch -name incoming.backup; }
        TMPDIR=scratch $balsa ${1#* } & until [ "$(copies)" ] && [ -s "$(copies)" ]; do kill -0 $!; sleep 0.01; done
        kill -${1%% *} -- -$!; ! wait $!
        while [ "$(copies)" ]; do ((SECONDS < 20)) || exit; sleep 0.01; done"#;
    for signal in ["INT", "TERM", "HUP", "QUIT", "KILL"] {
        store.sh(script, &format!("{signal} export shop/ --from pipe")).await?;
        if signal != "KILL" {
            store.sh(script, &format!("{signal} restore pipe --data scratch/data")).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_undos_of_applies_pass_through_the_earlier_files_in_reverse() -> Outcome<()> {
    let mut random = Random::new(94);
    // With the large values, most applies and undos take several revisions.
    for (keys, value_bytes, steps) in [(4, 1, 40), (12, 900_000, 12)] {
        let store = Store::start(&[]).await?;
        let (mut file, mut stack) = (BTreeMap::new(), Vec::<(BTreeMap<String, String>, String)>::new());
        for step in 0..steps {
            if let Some((earlier, undo)) = stack.pop_if(|_| step >= steps * 3 / 4 || random.chance(400)) {
                store.sh(&format!("$balsa {undo}"), "").await?;
                file = earlier;
            } else {
                let values = (0..keys)
                    .map(|key| (format!("k{key}"), random.pick(&["", "a", "b"]).repeat(value_bytes)));
                let new: BTreeMap<String, String> = values.filter(|(_, value)| !value.is_empty()).collect();
                store.save(serde_json::to_vec(&new).unwrap())?;
                let apply = "$balsa apply shop/ file --hide-values --allow mass-delete,empty-file,batches";
                let (_, said) = store.sh(apply, "").await?;
                let earlier = std::mem::replace(&mut file, new);
                stack.extend(said.split_once("run: balsa ").map(|(_, undo)| (earlier, undo.to_owned())));
            }
            let stored: BTreeMap<String, String> =
                serde_json::from_str(&store.sh("$balsa export shop/", "").await?.0).unwrap();
            assert!(stored == file, "{keys} keys, step {step}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_undo_of_an_apply_reverts_all_keys_or_none() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let script = r#"hint=$(echo '{"a": 1, "b": 1}' | $balsa apply shop/ - 2>&1); $balsa put shop/b 2 >&2
        eval "$balsa ${hint##*run: balsa }" || echo $?
        curl -s $BALSA_ENDPOINTS/v1/undo -d '{"revisions": "1", "all_or_nothing": true}' -o /dev/null -w '%{http_code}\n'
        $balsa range shop/ --count; ! $balsa undo --revision 1 --prefix shpo/ >&2"#;
    let (printed, said) = store.sh(script, "").await?;
    assert_eq!(printed, "changed shop/b\n1\n412\n2\n");
    assert!(said.contains("none of these revisions has changed a key that starts with `shpo/`"), "{said}");
    Ok(())
}

#[tokio::test]
async fn a_reader_can_preview_an_undo_and_an_apply() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let store = Store::with_key(&keys).await?;
    store.sh("$balsa put shop/a secret; $balsa role put anonymous --allow shop/=read", "").await?;
    let (planned, said) =
        store.sh("BALSA_TOKEN= $balsa undo --revision 1 --prefix shop/ --dry-run", "").await?;
    assert!(planned == "delete shop/a\n" && said.contains("the real run would be denied"), "{said}");

    store.save(r#"{"a": "new secret"}"#)?;
    let (planned, said) =
        store.sh("BALSA_TOKEN= $balsa apply shop/ file --dry-run --hide-values=false", "").await?;
    assert_eq!(planned, "update shop/a\n- \"secret\"\n+ \"new secret\"\n");
    assert!(said.contains("the real run would be denied"), "{said}");

    for command in ["undo --revision 1 --prefix shop/", "apply shop/ file"] {
        let (said, _) = store.sh(&format!("BALSA_TOKEN= $balsa {command} 2>&1 || echo exit $?"), "").await?;
        assert!(
            said.contains("(credentials_required)") && said.ends_with("exit 1\n") && !said.contains("secret"),
            "{said}"
        );
    }
    Ok(())
}
