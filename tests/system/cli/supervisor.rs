//! The commands that run under `balsa lock`: signals, orphans, and cron on several machines.

use super::values::Store;
use balsa_harness::failure::Outcome;
use balsa_harness::keys::KeyFiles;

/// Shell functions: `hold SCRIPT FLAG…` starts a service under the lock `l`, and `await COMMAND` waits until the
/// command succeeds.
pub(super) const PRELUDE: &str = r#"
    await() { until eval "$1" 2>/dev/null; do ((SECONDS < 90)) || { echo "never: $1" >&2; exit 1; }; sleep 0.02; done; }
    gone() { [ "$(ps -o stat= -p $(cat pid) | grep -cv Z)" = 0 ]; }
    hold() { rm -f pid; setsid $balsa lock l "${@:2}" -- bash -c "$1" & holder=$!; await '[ -s pid ]'; }
    idle='echo $$ >pid; while :; do sleep 0.05 & wait; done'
    ulimit -c 0"#;

/// Runs a script with the [`PRELUDE`] on a new cluster.
pub(super) async fn scenario(script: &str) -> Outcome<(String, String)> {
    Store::start(&[]).await?.sh(&format!("{PRELUDE}\n{script}"), "").await
}

#[tokio::test]
async fn every_signal_reaches_the_command_which_keeps_the_lock() -> Outcome<()> {
    let script = r#"signals='HUP USR1 USR2 ALRM WINCH TSTP'
        if [ $(uname) = Linux ]; then signals+=' RTMIN+3'; fi
        hold "for s in $signals; do trap \"echo \$s >>got\" \$s; done; $idle"
        for signal in $signals; do kill -s $signal $holder; await "grep -qF $signal got"; done
        $balsa lock l --busy-exit-code 9 -- true || echo $?
        kill $holder; wait $holder || echo $?"#;
    assert_eq!(scenario(script).await?.0, "9\n143\n");
    Ok(())
}

#[tokio::test]
async fn no_signal_leaves_a_descendant_beside_the_next_holder() -> Outcome<()> {
    let script = r#"for signal in TERM INT HUP QUIT USR1 KILL; do
            hold "bash -c 'trap \"\" TERM; $idle' & trap 'exit 1' QUIT; wait" --ttl 3s --kill-after 200ms
            kill -s $signal $holder
            export -f gone; $balsa lock l --wait 60s -- bash -c gone
        done"#;
    scenario(script).await.map(drop)
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn no_descendant_survives_on_a_terminal() -> Outcome<()> {
    let script = r#"echo "trap '' TERM HUP; $idle" >child
        for job in 'bash child; true' '(bash child &); sleep 100' 'timeout 1h bash child; true'; do
            for end in 'kill $(cat holder)' 'kill -9 $(cat holder)' '$balsa unlock l >&2'; do
                rm -f pid done
                on-terminal "$balsa lock l --ttl 3s --kill-after 200ms -- bash -c 'echo \$PPID >holder; $job'
                    until [ -e done ]; do sleep 0.05; done" >&2 &
                await '[ -s pid ]'; eval "$end"; await gone
                touch done; wait $!; $balsa lock l --wait 60s -- true
            done
        done"#;
    scenario(script).await.map(drop)
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_descendant_in_another_group_stops_too() -> Outcome<()> {
    let script = r#"export -f gone; echo "$idle" >child
        for job in 'timeout 1h' 'setsid --wait'; do
            hold "$job bash child; true" --kill-after 10m
            kill $holder; $balsa lock l --wait 60s -- bash -c gone
            hold "$job bash child; true"
            $balsa unlock l >&2; await gone
        done
        hold 'timeout 1h bash child; true' --ttl 3s
        kill -9 $holder; $balsa lock l --wait 60s -- bash -c gone"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn a_command_finishes_stopping_under_the_lock() -> Outcome<()> {
    let script = r#"hold "trap 'touch stopping; until [ -e go ]; do sleep 0.02; done; exit 7' QUIT; $idle"
        kill -QUIT $holder; await '[ -e stopping ]'
        $balsa lock l --busy-exit-code 0 -- echo beside
        touch go; wait $holder || echo $?
        hold "trap '' TERM; $idle" --kill-after 100ms
        kill $holder; wait $holder || echo $?"#;
    let (codes, said) = scenario(script).await?;
    assert_eq!(codes, "7\n137\n");
    assert_eq!(
        said,
        "balsa: the command did not stop in time, so it was killed; --kill-after gives it longer\n"
    );
    Ok(())
}

#[tokio::test]
async fn a_short_job_keeps_its_lock_for_the_minimum_time() -> Outcome<()> {
    let script = r#"hold 'echo $$ >pid; exit 4' --hold-at-least 10m; await gone
        $balsa lock l --busy-exit-code 0 -- echo again
        kill $holder; wait $holder || echo $?
        started=$SECONDS; $balsa lock l --hold-at-least 2s -- true; ((SECONDS - started >= 2)) || exit
        $balsa lock l -- sh -c 'sleep 100 >/dev/null 2>&1 & echo $! >pid'; kill $(cat pid)"#;
    assert_eq!(scenario(script).await?.0, "4\n");
    Ok(())
}

#[tokio::test]
async fn a_service_under_two_locks_ends_with_the_outer_one() -> Outcome<()> {
    let script = r#"hold "exec $balsa lock inner --ttl 10m -- bash -c 'trap \"\" TERM; $idle'" --kill-after 100ms
        kill $holder; wait $holder || true
        started=$SECONDS; await gone; ((SECONDS - started < 4))"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn a_waiter_gets_the_lock_although_its_token_was_rotated() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let script = r#"$balsa role put jobs --allow =lock,read --allow-prefix empty-prefix --member job >&2
        $balsa token new job >token; old=$($balsa token list | awk '$2 == "job" { print $1 }')
        $balsa lock l -- sh -c 'touch held; until [ -e go ]; do sleep 0.02; done' &
        until [ -e held ]; do sleep 0.02; done

        BALSA_TOKEN= BALSA_TOKEN_FILE=token $balsa lock l --wait 2m -- echo granted &
        until $balsa -o json locks | grep -Eq '"waiting": *1'; do sleep 0.02; done
        $balsa token new job >new; mv new token; $balsa token delete $old >&2
        touch go; wait $!"#;
    assert_eq!(Store::with_key(&keys).await?.sh(script, "").await?.0, "granted\n");
    Ok(())
}
