//! Quotas and kept history, as the commands show them. `tests/run noisy-client` adds a second team and the
//! etcd API.

use super::values::Store;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;

#[tokio::test]
async fn a_kept_prefix_survives_a_clear_and_a_compaction_until_it_is_purged() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let script =
        "$balsa prefix put shop/ --keep-history 1MiB; $balsa put shop/a secret; $balsa put shop/a two
        $balsa put other 1; $balsa clear --yes; $balsa put other 2; $balsa compact 5; $balsa backup file";
    let (_, note) = store.sh(script, "").await?;
    assert!(note.contains("`shop/` keeps its earlier history"), "{note}");
    let (_, note) = store.sh("$balsa history --deletes", "").await?;
    assert!(note.contains("`shop/` keeps earlier changes"), "{note}");
    for read in [
        "get shop/a --at 1",
        "get shop/a --at $($balsa history --prefix shop/ | tail -1 | cut -f2)",
        "history shop/a",
        "export shop/ --at 1",
        "export shop/ --from file --at 1",
    ] {
        let (found, _) = store.sh(&format!("$balsa {read}"), "").await?;
        assert!(found.contains("secret"), "{read}: {found}");
    }
    store.sh("! $balsa get other --at 3 && ! $balsa export '' --at 3 --allow empty-prefix", "").await?;
    assert_eq!(
        store.sh("$balsa undo --revision 4 --prefix shop/ >&2 && $balsa get shop/a", "").await?.0,
        "\"two\"\n"
    );
    let (history, _) = store
        .sh("$balsa compact 2 --prefix shop/ && ! $balsa get shop/a --at 1 && $balsa history shop/a", "")
        .await?;
    assert!(history.contains("two") && !history.contains("secret"), "{history}");
    Ok(())
}

#[tokio::test]
async fn no_command_writes_a_part_of_what_exceeds_a_quota() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let script = "seq 12000 | sed 's/.*/k&=1/' >keys.env; $balsa import shop/ keys.env; $balsa prefix put '*/' --max-keys 11000";
    store.sh(script, "").await?;
    eventually("the count of the existing keys", WAIT_TIMEOUT, async || {
        Ok(store.sh("$balsa prefix list", "").await?.0.contains("12000 of 11000").then_some(()))
    })
    .await?;
    store.sh("! $balsa put shop/new 1 && $balsa put shop/k1 2 && $balsa delete-prefix shop/", "").await?;
    let revision = store.revision().await?;
    for command in ["import shop/ keys.env", "undo --prefix shop/ --to 3"] {
        let (_, error) = store.sh(&format!("! $balsa {command}"), "").await?;
        assert!(error.contains("`shop/`") && error.contains("11000 keys"), "{command}: {error}");
    }
    assert_eq!(store.revision().await?, revision);
    store.sh("$balsa prefix put shop/ --max-keys 12000 && $balsa undo --prefix shop/ --to 3", "").await?;
    let (status, _) = store.sh("$balsa status 2>&1", "").await?;
    assert!(status.contains("`shop/` uses 100% of its quota"), "{status}");
    Ok(())
}

#[tokio::test]
async fn changing_one_limit_of_a_folder_keeps_the_other_inherited_one() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let script = "$balsa prefix put '*/' --max-bytes 20 --max-keys 1 && $balsa put used/a 1 && $balsa prefix put kept/ --keep-history 1MiB";
    store.sh(script, "").await?;
    for folder in ["used/", "empty/", "kept/", "/etcd/"] {
        let script = format!(
            "$balsa prefix put {folder} --max-keys 9 && ! $balsa put {folder}b more-than-twenty-bytes"
        );
        let (_, error) = store.sh(&script, "").await?;
        assert!(error.contains("20 bytes"), "{folder}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn a_rule_that_cannot_work_is_rejected_with_its_cause() -> Outcome<()> {
    let store = Store::start(&["--quota-bytes", "64MiB"]).await?;
    store.sh("$balsa prefix put shop/ --keep-history 10MiB", "").await?;
    let mut quota = balsa_wire::prefixes::PrefixRule::default();
    quota.max_keys = Some(1);
    store.client.put_prefix_rule("shop/", &quota).await.unwrap();
    for (rule, cause) in [
        ("shop --max-keys 1", "end with a slash"),
        ("shop/web/ --keep-history 1MiB", "`shop/`"),
        ("blog/ --keep-history 7MiB", "a quarter of the store"),
    ] {
        let (_, error) = store.sh(&format!("! $balsa prefix put {rule}"), "").await?;
        assert!(error.contains(cause), "{rule}: {error}");
    }
    store
        .sh(
            "$balsa prefix put shop/ --keep-history none && $balsa prefix put shop/web/ --keep-history 7MiB",
            "",
        )
        .await?;
    Ok(())
}

#[tokio::test]
async fn each_command_that_loses_kept_history_says_so() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let script =
        "for team in a b c d; do $balsa prefix put $team/ --keep-history 2KiB; $balsa put $team/k 1; done
        $balsa compact 4; $balsa backup file";
    store.sh(script, "").await?;

    for (script, loses) in [
        ("$balsa prefix put a/ --max-keys 9", false),
        ("$balsa prefix put a/ --keep-history 3KiB", false),
        ("$balsa prefix put a/ --keep-history 1KiB", true),
        ("$balsa prefix put a/ --keep-history none", true),
        ("$balsa prefix delete a/", false),
        ("$balsa prefix delete b/", true),
        ("$balsa compact 4 --prefix c/", true),
        ("$balsa delete-prefix c/", false),
        ("seq 50 | sed 's/.*/k&=1/' >keys.env; $balsa import d/ keys.env", false),
        ("seq 50 | sed 's/.*/k&=2/' >keys.env; $balsa import d/ keys.env", true),
        ("$balsa delete-prefix d/k1 --allow open-prefix", true),
        ("$balsa clear --yes", true),
        ("$balsa restore file --data restored >&2", true),
    ] {
        let (_, notes) = store.sh(script, "").await?;
        assert_eq!(notes.contains("kept history") && notes.contains("discard"), loses, "{script}: {notes}");
    }
    Ok(())
}

#[tokio::test]
async fn each_form_of_undo_reverts_a_kept_change() -> Outcome<()> {
    for undo in [
        "$balsa undo shop/a",
        "$balsa undo shop/a --to 1",
        "$balsa undo --prefix shop/ --to 1",
        "$balsa undo --prefix shop/a --revision 2 --allow open-prefix",
        r#"eval "$balsa $($balsa undo --revision 2 2>&1 | sed -n 's/.*run: balsa //p')""#,
    ] {
        let store = Store::start(&[]).await?;
        let script = "$balsa prefix put shop/ --keep-history 1MiB; $balsa put shop/a 1; $balsa put shop/a 2
            $balsa put other 1; $balsa compact 3";
        store.sh(script, "").await?;

        store.sh(undo, "").await?;
        assert_eq!(store.sh("$balsa get shop/a", "").await?.0, "1\n", "{undo}");
    }
    Ok(())
}
