//! `balsa exec --rollout` and `balsa rollout`. `tests/run config-flow` runs ten instances behind nginx.

use super::supervisor::PRELUDE;
use super::values::Store;
use balsa_harness::failure::Outcome;
use balsa_harness::keys::KeyFiles;

/// Shell functions: `start NAME FLAG…` starts an instance, whose program appends its value of X to the file NAME. It
/// fails with `bad`, never gets ready with `hang`, and crashes with `late` once the file `crash` exists. `settled`
/// waits for the end of the rollout, and prints its status.
const FLEET: &str = r#"
    exec 3>&1 >&2; trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
    program='echo $X >>$NAME; [ $X != bad ] || exit 7; [ $X = hang ] || touch $NAME.$X.ready
        until [ $X = late -a -e crash ]; do sleep 0.05; done; exit 8'
    start() {
        NAME=$1 $balsa exec s/ --rollout r/ --check '[ -e $NAME.$X.ready ]' --probation ${probation:-6s} "${@:2}" \
            -- sh -c "$program" 2>>$1.log &
        await "[ -s $1 ]"
    }
    settled() { $balsa rollout r/ --wait 60s | sed 's/ instances have.*settings//; s/; [^ ]*:/;/' >&3 || true; }
    count() { cat a b c | grep -cx $1 >&3 || true; }
    $balsa put s/x one"#;

async fn run(store: &Store, script: &str) -> Outcome<String> {
    Ok(store.sh(&format!("{PRELUDE}\n{FLEET}\n{script}"), "").await?.0)
}

#[tokio::test]
async fn a_bad_change_reaches_one_instance_and_its_undo_restarts_none() -> Outcome<()> {
    let script = r#"start a; start b; $balsa put s/x two; settled
        $balsa put s/x bad; settled; $balsa rollout r/ || echo $? >&3
        await 'grep -q "has stopped" a.log && grep -q "has stopped" b.log'
        start c; cat c >&3; count bad; count two
        $balsa undo s/x; settled; count two"#;
    let expected =
        "complete: 2 of 2\nstopped: 0 of 2; the command exited with 7\n1\ntwo\n1\n4\ncomplete: 3 of 3\n4\n";
    assert_eq!(run(&Store::start(&[]).await?, script).await?, expected);
    Ok(())
}

#[tokio::test]
async fn a_failed_check_and_unusable_keys_stop_the_rollout() -> Outcome<()> {
    let script = r#"start a; settled
        $balsa put s/x hang; settled; await '[ $(tail -1 a) = one ]'
        start b; cat b >&3
        $balsa put s/path /tmp; $balsa rollout r/ --wait 60s | grep -c allow-variable >&3 || true"#;
    let printed = run(&Store::start(&[]).await?, script).await?;
    let lines = Vec::from_iter(printed.lines());
    assert!(
        lines[1].starts_with("stopped: 0 of 1; the command did not pass within --probation"),
        "{printed}"
    );
    assert_eq!(lines[2..], ["one", "1"]);
    Ok(())
}

#[tokio::test]
async fn a_crash_after_a_passed_check_reaches_one_instance_despite_heartbeats() -> Outcome<()> {
    let script = r#"probation=5m; $balsa put s/beat 1 --ttl 1h; start a; start b; touch c
        $balsa put s/x late; await 'ls *.late.ready'; $balsa rollout r/ --wait 2s || echo $? >&3
        touch crash; settled
        $balsa put s/beat 1 --ttl 1h; settled; count late

        $balsa undo s/x; settled; $balsa delete-prefix r/instances/; await '$balsa rollout r/ | grep "2 of 2"'"#;
    let stopped = "stopped: 0 of 2; the command exited with 8\n".repeat(2);
    assert_eq!(run(&Store::start(&[]).await?, script).await?, format!("3\n{stopped}1\ncomplete: 2 of 2\n"));
    Ok(())
}

#[tokio::test]
async fn an_instance_that_dies_in_its_turn_stops_the_rollout() -> Outcome<()> {
    let script = r#"probation=5m; start a; a=$!; start b; b=$!; touch c
        $balsa put s/x hang; await 'grep -q hang a b'
        $balsa rollout r/ --wait 0s || echo $? >&3
        if grep -q hang a; then kill -9 $a; else kill -9 $b; fi
        settled; count hang; $balsa undo s/x; settled"#;
    let expected =
        "3\nstopped: 0 of 1; it has ended or lost contact during its restart\n1\ncomplete: 1 of 1\n";
    assert_eq!(run(&Store::start(&[]).await?, script).await?, expected);
    Ok(())
}

#[tokio::test]
async fn the_good_settings_outlast_their_revision_and_an_outage() -> Outcome<()> {
    let mut store = Store::start(&[]).await?;
    let script = r#"start a --cache cache; settled; $balsa compact $($balsa put other 1 | cut -d' ' -f2)
        $balsa put s/x bad; settled; start b; cat b >&3"#;
    assert!(run(&store, script).await?.ends_with("with 7\none\n"));

    store.cluster.kill(0)?;
    let script = "$balsa --timeout 200ms exec s/ --rollout r/ --cache cache -- printenv X";
    assert_eq!(store.sh(script, "").await?.0, "one\n");
    Ok(())
}

#[tokio::test]
async fn missing_rights_and_wrong_folders_fail_at_the_start() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let store = Store::with_key(&keys).await?;
    let script = r#"export BALSA_TOKEN=$1; $balsa put s/x 1 >&2; $balsa put t/x 1 >&2; $balsa put used/state 1 >&2
        fails() { said=$($balsa exec "${@:2}" -- touch started 2>&1) || true; [[ ! -e started && $said == *"$1"* ]] || echo "$said"; }
        $balsa exec s/ --rollout r/ -- true
        fails 'another folder' t/ --rollout r/
        fails 'outside the settings' s/ --rollout s/r/
        fails 'folder of its own' s/ --rollout used/
        fails 'no key starts' typo/ --rollout new/; $balsa range new/ --keys
        $balsa role delete anonymous >&2
        for rule in t/=read r/instances/=write; do
            $balsa role put web --allow s/=read --allow r/=read --allow $rule --member web >&2
            BALSA_TOKEN=$($balsa token new web) fails 's/=read r/=read,write' s/ --rollout r/
        done"#;
    assert_eq!(store.sh(script, &keys.admin_token()?).await?.0, "");
    Ok(())
}

#[tokio::test]
async fn a_new_instance_without_a_fallback_is_on_probation_too() -> Outcome<()> {
    let script = r#"probation=5m; start a; settled; kill $!; wait $! || true
        $balsa compact $($balsa put s/x late | cut -d' ' -f2)
        start b; await 'ls b.late.ready'; $balsa rollout r/ --wait 2s || echo $? >&3"#;
    assert_eq!(run(&Store::start(&[]).await?, script).await?, "complete: 1 of 1\n3\n");
    Ok(())
}
