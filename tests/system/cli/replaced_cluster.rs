//! Synced files, caches and backup files belong to their first cluster, and follow only one that was restored
//! from it.

use super::supervisor::scenario;
use balsa_harness::binary;
use balsa_harness::cluster::free_address;
use balsa_harness::failure::Outcome;

/// Runs a script on a cluster with the key `app/a`, whose backup has 1 and which now has 2. `replace` puts an
/// empty cluster at the same address, and `restore` a restored one.
async fn with_replaceable_cluster(script: &str) -> Outcome<(String, String)> {
    let (node, address, peer) = (binary::node()?, free_address()?, free_address()?);
    let prelude = r#"export BALSA_ENDPOINTS=http://$address
        trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
        start() {
            "$node" serve --data data --listen $address --peer-listen $peer "$@" >>node.log 2>&1 & server=$!
            await 'curl -fs --noproxy "*" $address/readyz >/dev/null'
        }
        stop() { kill -9 $server; wait $server 2>/dev/null || true; rm -rf data; }
        create() { start --initial-peers 0=$peer --founding-wait-ms 0; }
        replace() { stop; create; }
        restore() { stop; "$node" restore all.backup --data data --yes --advertise $address --peer-advertise $peer >&2; start; }
        create; $balsa put app/a 1 >&2; $balsa backup all.backup >&2; $balsa put app/a 2 >&2"#;
    scenario(&format!("node='{}' address={address} peer={peer}\n{prelude}\n{script}", node.display())).await
}

#[tokio::test]
async fn running_commands_ignore_a_replacement_and_follow_a_restore() -> Outcome<()> {
    let script = r#"$balsa sync app/ directory/ 2>directory.log &
        $balsa sync app/ file.env --allow-empty 2>file.log &
        $balsa exec app/ --restart --splay 0s --allow-empty --cache cache -- sh -c 'echo $A >>seen; exec sleep 100' 2>exec.log &
        await 'grep -q 2 directory/a && grep -q 2 file.env && grep -q 2 seen'; cp cache old-cache

        replace; $balsa put app/b 3 >&2
        for log in directory file exec; do await "grep -q 'does not continue' $log.log"; done
        ls directory; cat file.env seen; cmp cache old-cache

        restore
        await 'grep -q 1 directory/a && grep -q 1 file.env && grep -q 1 seen'
        cat directory/..balsa/saved/*/a.* .file.env.[0-9a-f][0-9a-f][0-9a-f]*; cmp cache.[0-9a-f][0-9a-f][0-9a-f]* old-cache"#;
    assert_eq!(with_replaceable_cluster(script).await?.0, "a\na=2\n2\n2a=2\n");
    Ok(())
}

#[tokio::test]
async fn a_new_command_keeps_the_copy_and_says_how_to_move_on() -> Outcome<()> {
    let script = r#"commands=('sync app/ directory/ --once' 'sync app/ file.env --once' 'exec app/ --cache cache -- true')
        for command in "${commands[@]}"; do $balsa $command >&2; done
        replace; $balsa put app/b 3 >&2

        for command in "${commands[@]}"; do
            if $balsa $command 2>error; then echo "ran: $command"; fi
            wc -l <error | tr -d ' '; sed -n 's/.*to use the new cluster, move \([^; ]*\).*/\1/p' error >>records
        done
        ls directory; cat file.env

        rm $(cat records)
        for command in "${commands[@]}"; do $balsa $command >&2; done
        ls directory; cat file.env"#;
    assert_eq!(with_replaceable_cluster(script).await?.0, "1\n1\n1\na\na=2\nb\nb=3\n");
    Ok(())
}

#[tokio::test]
async fn a_command_that_started_from_its_cache_waits_for_the_restore() -> Outcome<()> {
    let script = r#"$balsa exec app/ --cache cache -- true; stop
        $balsa --timeout 1s exec app/ --restart --splay 0s --cache cache -- sh -c 'echo $A >>seen; exec sleep 100' 2>log &
        await '[ -s seen ]'
        create; $balsa put app/a 3 >&2; await "grep -q 'does not continue' log"
        restore; await 'grep -q 1 seen'; cat seen"#;
    assert_eq!(with_replaceable_cluster(script).await?.0, "2\n1\n");
    Ok(())
}

#[tokio::test]
async fn a_backup_replaces_only_one_of_its_own_cluster() -> Outcome<()> {
    let script = r#"$balsa backup nightly >&2; $balsa backup nightly >&2; cp nightly before; echo text >notes
        replace
        for file in nightly notes; do
            if $balsa backup $file 2>error; then echo "replaced: $file"; fi
            grep -c 'name another file' error
        done
        cmp nightly before; cat notes

        restore; $balsa backup nightly >&2
        cmp nightly.* before; cmp -s nightly before || echo followed"#;
    assert_eq!(with_replaceable_cluster(script).await?.0, "1\n1\ntext\nfollowed\n");
    Ok(())
}

#[tokio::test]
async fn no_empty_cluster_starts_beside_scheduled_backups() -> Outcome<()> {
    let script = r#"stop; export BALSA_BACKUP_TO=$PWD/backups BALSA_BACKUP_INTERVAL_MS=1s
        create; $balsa put app/a 1 >&2; await '$balsa backup --verify backups >&2'; stop

        "$node" serve --data data --listen $address --peer-listen $peer --initial-peers 0=$peer >log 2>&1 & server=$!
        await "grep -q 'backups of an earlier cluster' log"
        $balsa --timeout 1s put app/a 2 >&2 || echo waits; stop

        BALSA_RESTORE_ALLOW_EMPTY=true create; $balsa range app/ --count"#;
    assert_eq!(with_replaceable_cluster(script).await?.0, "waits\n0\n");
    Ok(())
}
