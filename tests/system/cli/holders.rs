//! A name has one holder across both APIs, only the holder's writes are applied, and its key ends with it.

use super::supervisor::PRELUDE;
use super::values::Store;
use balsa_harness::failure::Outcome;

/// Runs a script at the newest feature level, and at the one before, where the store checks nothing. The script
/// can call the etcd API with `etcd METHOD BODY`.
async fn at_both_levels(script: &str, expected: &str) -> Outcome<()> {
    for settings in [&[][..], &["--feature-level", "9"]] {
        let store = Store::start(settings).await?;
        let etcd =
            format!(r#"etcd() {{ curl -s --noproxy '*' "{}/v3/$1" -d "$2"; }}"#, store.etcd_address()?);
        let (printed, notes) = store.sh(&format!("{PRELUDE}\n{etcd}\n{script}"), "").await?;
        assert_eq!(printed, expected, "{settings:?}: {notes}");
    }
    Ok(())
}

#[tokio::test]
async fn the_locks_of_both_apis_exclude_each_other() -> Outcome<()> {
    // In base64, `bA==` is `l`, and `bC9hYg==` is `l/ab`, the key of a contender with the lease 171.
    let script = r#"etcd lease/grant '{"TTL": 600, "ID": 171}' >&2
        hold "$idle"; trap 'kill $holder 2>/dev/null || true' EXIT
        for method in lock/lock election/campaign; do etcd $method '{"name": "bA==", "lease": 171}' | grep -c 'HTTP API'; done
        etcd kv/put '{"key": "bC94", "lease": 171}' | grep -c revision; $balsa delete l/x >&2
        kill $holder; wait $holder || true

        etcd lock/lock '{"name": "bA==", "lease": 171}' | grep -o 'bC9hYg=='
        for command in 'lock l' 'elect l --value 1 --wait 1s'; do
            ! $balsa $command -- echo beside 2>error; grep -c 'etcd API' error
        done
        $balsa lock l/ab -- echo unrelated
        $balsa lock l --wait 60s -- $balsa range l/ --count & etcd lease/revoke '{"ID": 171}' >&2; wait $!"#;
    at_both_levels(script, "1\n1\n1\nbC9hYg==\n1\n1\nunrelated\n0\n").await
}

#[tokio::test]
async fn every_write_of_a_former_holder_is_rejected() -> Outcome<()> {
    let script = r#"$balsa put a 1 >&2; echo B=1 >file.env
        fences=$($balsa lock l -- $balsa lock 'in ner' -- sh -c '$balsa put a 2 >&2 && echo "$BALSA_FENCES"')
        for write in 'put a 3' 'delete a' 'increment a' 'delete-prefix a/' 'import b/ file.env' 'undo a' 'clear --yes' \
            'txn {"then":[{"delete":{"key":"a"}}]}'; do
            if BALSA_FENCES=$fences $balsa $write 2>error; then echo "applied: $write"; fi
            grep -q lock_lost error || cat error
        done
        BALSA_FENCES=$fences $balsa get a
        BALSA_FENCES=0123456789abcdef:1:l $balsa increment a"#;
    at_both_levels(script, "2\n3\n").await
}

#[tokio::test]
async fn an_updated_key_ends_with_its_process() -> Outcome<()> {
    let script = r#"update='$balsa put k draining >&2 && $balsa get k'
        $balsa elect k --value ready -- sh -c "$update"; $balsa range k --count
        $balsa lock l --show k -- sh -c "$update"; $balsa range k --count
        $balsa register k ready -- sh -c "$update"
        $balsa range k --count"#;
    at_both_levels(script, &"\"draining\"\n0\n".repeat(3)).await
}

#[tokio::test]
async fn an_election_leaves_a_permanent_key_alone() -> Outcome<()> {
    let script = r#"$balsa put k mine >&2
        for command in 'elect k --value 1' 'lock l --show k'; do
            if $balsa $command -- true 2>error; then echo "ran: $command"; fi
            grep -c 'without a lease' error
        done
        $balsa get k"#;
    at_both_levels(script, "1\n1\n\"mine\"\n").await
}
