//! History in a store that is short of space. The engine's `storage` module tests the policy itself.

use super::values::Store;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;

const WARNING: &str = "an undo of this write will probably not fit";

/// Starts a store of 16 MiB, with the files `good.env` and `bad.env` of `keys` values of 500 kB.
async fn small_store(keys: u32) -> Outcome<Store> {
    let store = Store::start(&["--quota-bytes", "16MiB", "--overlay-bytes", "4MiB"]).await?;
    let script = r"for name in good bad; do
          for key in $(seq $1); do printf 'k%d=%s%0500000d\n' $key $name 0; done >$name.env
        done";
    store.sh(script, &keys.to_string()).await?;
    Ok(store)
}

#[tokio::test]
async fn a_bulk_write_warns_only_if_its_undo_will_not_fit() -> Outcome<()> {
    for (keys, command, warns) in [
        (7, "import shop/ bad.env", false),
        (14, "import shop/ bad.env", true),
        (14, "apply shop/ bad.env --allow batches --hide-values --dry-run", true),
        (14, "delete-prefix shop/", false),
        (18, "delete-prefix shop/", true),
        (18, "clear --yes", true),
    ] {
        let store = small_store(keys).await?;
        store.sh("$balsa import shop/ good.env", "").await?;
        let (_, notes) = store.sh(&format!("$balsa {command}"), "").await?;
        assert_eq!(notes.contains(WARNING), warns, "{keys} keys, {command}: {notes}");
    }
    Ok(())
}

#[tokio::test]
async fn keys_near_the_quota_are_announced_before_a_write_is_rejected() -> Outcome<()> {
    for (keys, is_announced) in [(24, false), (29, true)] {
        let store = small_store(keys).await?;
        store.sh("$balsa import shop/ good.env; $balsa put light 1", "").await?;
        eventually("the metric to count the keys", WAIT_TIMEOUT, async || {
            let percent = store.cluster.metric(0, "balsa_key_space_used_percent").await?;
            Ok((percent >= u64::from(keys) * 500_000 * 100 / (16 << 20)).then_some(()))
        })
        .await?;

        let (_, notes) = store.sh("$balsa status --check", "").await?;
        assert_eq!(notes.contains("% of `quota_bytes`, which you can raise"), is_announced, "{notes}");
    }
    Ok(())
}

#[tokio::test]
async fn deleted_values_make_room_for_later_writes() -> Outcome<()> {
    let store = small_store(20).await?;
    store.sh("$balsa import old/ good.env; $balsa delete-prefix old/; $balsa get old/k1 --at 1", "").await?;

    eventually("the deleted values to be dropped", WAIT_TIMEOUT, async || {
        let script = "$balsa import new/ bad.env; $balsa put light 1";
        store.sh(script, "").await?;
        Ok((!store.try_sh("$balsa get old/k1 --at 1", "").await?.status.success()).then_some(()))
    })
    .await
}

#[tokio::test]
async fn small_undos_do_not_cost_the_history_of_the_other_keys() -> Outcome<()> {
    undo_key_by_key("true").await
}

#[tokio::test]
async fn a_kept_history_that_is_too_small_does_not_weaken_the_check() -> Outcome<()> {
    undo_key_by_key("$balsa prefix put shop/ --keep-history 1MiB").await
}

async fn undo_key_by_key(setup: &str) -> Outcome<()> {
    let store = small_store(14).await?;
    store.sh(&format!("{setup}; $balsa import shop/ good.env"), "").await?;
    let good = store.revision().await?.to_string();
    store.sh("$balsa import shop/ bad.env", "").await?;

    let undos = store.try_sh("for key in $(seq 14); do $balsa undo shop/k$key; done", "").await?;
    let notes = String::from_utf8_lossy(&undos.stderr);
    assert!(notes.contains("without dropping the history") && notes.contains("balsa compact"), "{notes}");

    let script = "for key in $(seq 14); do $balsa get shop/k$key --at $1; done | grep -c good";
    assert_eq!(store.sh(script, &good).await?.0.trim(), "14");

    // The advised commands lose nothing either.
    let advised: Vec<&str> =
        notes.split('`').filter_map(|part| part.strip_prefix("balsa ")).take(3).collect();
    let [backup, compact, export] = advised[..] else { panic!("{notes}") };
    let export = export.replace("PREFIX", "shop/");
    let script =
        format!("$balsa {backup} >&2; $balsa {compact} >&2; $balsa {export} --format items | grep -c good");
    assert_eq!(store.sh(&script, &good).await?.0.trim(), "14");
    Ok(())
}
